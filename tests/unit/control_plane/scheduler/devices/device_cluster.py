"""Devices, their requests, and a cluster that allocates and binds them."""

import asyncio
from collections.abc import Sequence
from typing import Any

from control_plane.controller_manager.context import ControllerContext
from control_plane.scheduler.devices.binder import DeviceBinder
from control_plane.scheduler.devices.claims import Devices
from control_plane.scheduler.devices.slices import Slices
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugin_arguments import DynamicResourcesArgs
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import PodInfo, parse, slim_pod


class BinderHarness:
    def __init__(self, context: ControllerContext) -> None:
        self.moves: list[Any] = []
        self.binder = DeviceBinder(context.client, context.informers, context.clock, self.moves.append)

    async def run(self) -> None:
        await asyncio.Event().wait()


type Object = dict[str, Any]
DRIVER = "gpu.io"
ARGS = DynamicResourcesArgs()


def device(name: str, **fields: Any) -> Object:
    return {"name": name, **fields}


def resource_slice(
    pool: str, *devices: Object, count: int = 1, generation: int = 1, **placement: Any
) -> Object:
    name = f"{pool}-{generation}-{devices[0]['name'] if devices else 'counters'}"
    node_selection = placement or {"nodeName": pool}
    pool_ = {"name": pool, "generation": generation, "resourceSliceCount": count}
    meta = {"name": name, "uid": name, "resourceVersion": "1"}
    return {
        "metadata": meta,
        "spec": {"driver": DRIVER, "pool": pool_, "devices": list(devices), **node_selection},
    }


def device_request(name: str = "r", **exactly: Any) -> Object:
    return {"name": name, "exactly": {"deviceClassName": "gpu", **exactly}}


def cel_selector(expression: str) -> Object:
    return {"selectors": [{"cel": {"expression": expression}}]}


class DeviceCluster:
    """Nodes a and b, labeled with their zone, and one ResourceClaim for each list of requests."""

    def __init__(self, slices: Sequence[Object], *, rules: Sequence[Object] = (), **class_spec: Any) -> None:
        self.table = NodeTable()
        for name in "ab":
            status = {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "9"}}
            self.table.set_node({"metadata": {"name": name, "labels": {"zone": name}}, "status": status})
        self.claims: dict[str, Object] = {}
        gpu = {"metadata": {"name": "gpu"}, "spec": class_spec}
        self.devices = Devices(
            claim=lambda name, _: self.claims.get(name),
            device_class=lambda name: gpu if name == "gpu" else None,
            slices=Slices(lambda: slices, lambda: rules),
            timer=lambda: 0.0,
        )

    def claim(self, name: str, *requests: Object, **devices: Any) -> None:
        spec = {"devices": {"requests": list(requests), **devices}}
        self.claims[name] = {"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec}

    def pod(self, *claims: str) -> PodInfo:
        entries = [{"name": name, "resourceClaimName": name} for name in claims or self.claims]
        spec = {"containers": [{"name": "c"}], "resourceClaims": entries}
        return parse(slim_pod({"metadata": {"name": "p", "namespace": "ns", "uid": "p"}, "spec": spec}))

    def rejection_reasons(self, *claims: str) -> dict[str, int]:
        view = View(self.table, lambda _: {}, None, None, self.devices)
        return run_filters(view, self.pod(*claims), FILTERS).reasons

    def allocate(self, node: str, *claims: str) -> dict[str, Object]:
        """Returns what the scheduler would write, and marks the devices as allocated."""
        plan = self.devices.plan_allocations(
            self.pod(*claims), self.table, self.table.row_by_node_name[node], ARGS
        )
        result = {}
        for claim, allocation in plan.claims:
            if allocation is not None:
                name = claim["metadata"]["name"]
                result[name] = allocation
                self.claims[name] = {**claim, "status": {"allocation": allocation}}
                self.devices.allocated_devices.put(name, allocation)
        return result

    def allocated_devices(self, node: str, *claims: str) -> dict[str, str]:
        """Devices by request."""
        return {
            result["request"]: result["device"]
            for allocation in self.allocate(node, *claims).values()
            for result in allocation["devices"]["results"]
        }
