"""A cluster whose extended resources come from devices."""

from typing import Any

from control_plane.scheduler.devices.claims import Devices
from control_plane.scheduler.devices.slices import Slices
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import PodInfo, parse, slim_pod
from tests.unit.control_plane.scheduler.devices.device_cluster import device, resource_slice

type Object = dict[str, Any]
GPU = {"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "test/gpu"}}


def container(name: str, count: int = 0, **extra: Any) -> Object:
    requests = {"cpu": "1", **({"test/gpu": str(count)} if count else {})}
    return {"name": name, "resources": {"requests": requests}, **extra}


def pod(*containers: Object, inits: tuple[Object, ...] = (), **spec: Any) -> Object:
    spec |= {"containers": list(containers), "initContainers": list(inits)}
    return {"metadata": {"name": "p", "namespace": "ns", "uid": "p"}, "spec": spec}


class Cluster:
    """Node ``plain`` has two of the resource itself, ``claims`` a device of the class, ``none`` neither."""

    def __init__(self, *left_over: Object) -> None:
        self.table = NodeTable()
        for name in ("plain", "claims", "none"):
            allocatable = {
                "cpu": "9",
                "memory": "1Gi",
                "pods": "9",
                **({"test/gpu": "2"} if name == "plain" else {}),
            }
            self.table.set_node({"metadata": {"name": name}, "status": {"allocatable": allocatable}})
        slices = [resource_slice("claims", device("x"))]
        self.devices = Devices(
            device_class=lambda name: GPU if name == "gpu" else None,
            classes=lambda: [GPU],
            left_over=lambda _: list(left_over),
            slices=Slices(lambda: slices),
        )
        self.view = View(self.table, lambda _: {}, None, None, self.devices)

    def info(self, count: int) -> PodInfo:
        return parse(slim_pod(pod(container("a", count))))

    def fits(self, count: int) -> tuple[set[str], dict[str, int]]:
        result = run_filters(self.view, self.info(count), FILTERS)
        return {name for name, row in self.table.row_by_node_name.items() if result.fits[row]}, result.reasons
