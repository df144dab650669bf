"""Combined resource placement for a pod, on a two-NUMA-node machine simulated in a directory."""

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import config, options, resource_manager_setup
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.cri.state import ContainerStatus, PodRuntimeStatus, State
from control_plane.node.kubelet.devices.manager import DeviceManager
from control_plane.node.kubelet.managers import device_hints
from control_plane.node.kubelet.managers.placement import ManagedPlacement
from tests.unit.control_plane.node.kubelet.managers.machines import container, pod, write

RESERVED = {"cpu": "500m", "memory": "1Mi"}
HEAD = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration"}


class RuntimeAndCache:
    """A fake runtime that also acts as the runtime cache."""

    def __init__(self) -> None:
        self.running: dict[str, str] = {}
        self.moved: dict[str, str] = {}

    def get(self, uid: str) -> PodRuntimeStatus:
        statuses = [
            ContainerStatus(id=f"{uid}-{name}", name=name, sandbox_id="s", state=State.RUNNING)
            for pod_uid, name in self.running.items()
            if pod_uid == uid
        ]
        return PodRuntimeStatus(uid=uid, containers=tuple(statuses))

    async def update_container_resources(self, container_id: str, linux: cri.LinuxContainerResources) -> None:
        self.moved[container_id] = linux.cpuset_cpus


class Bench:
    """Two NUMA nodes, with CPUs 0-3 and 4-7 and 4 MiB of memory each."""

    def __init__(self, directory: Path, reserved: Mapping[str, str] = RESERVED, **fields: Any) -> None:
        root = directory / "system"
        files = {"cpu/online": "0-7"}
        for cpu in range(8):
            files[f"cpu/cpu{cpu}/topology/physical_package_id"] = str(cpu // 4)
        for node in range(2):
            files[f"node/node{node}/cpulist"] = ("0-3", "4-7")[node]
            files[f"node/node{node}/meminfo"] = f"Node {node} MemTotal: 4096 kB"
        write(root, files)
        self.directory, self.runtime = directory, RuntimeAndCache()
        kubelet_options = options.Options(
            config=config.decode({**HEAD, **fields}, "c"), node_name="n", root_dir=str(directory)
        )
        devices = DeviceManager(
            str(directory),
            FakeClock(),
            present=self.running_pod_uids,
            changed=lambda: None,
            touched=lambda _: None,
        )
        fake: Any = self.runtime
        self.placement = ManagedPlacement(
            kubelet_options, devices, fake, fake, FakeClock(), self.running_pod_uids, reserved, str(root)
        )

    def running_pod_uids(self) -> set[str]:
        return set(self.runtime.running)

    async def admit(self, pod_object: dict[str, Any]) -> tuple[str, str] | None:
        rejection = await self.placement.admit(pod_object)
        if rejection is None:
            self.runtime.running[pod_object["metadata"]["uid"]] = pod_object["spec"]["containers"][0]["name"]
        return rejection


STATIC = {"cpuManagerPolicy": "static"}
MEMORY = {"memoryManagerPolicy": "Static", "reservedMemory": [{"numaNode": 0, "limits": {"memory": "1Mi"}}]}


def cpu_option(name: str, value: str = "true") -> dict[str, Any]:
    return {**STATIC, "cpuManagerPolicyOptions": {name: value}}


async def test_single_numa_node_policy_admits_pod_only_if_it_fits_one_node(tmp_path: Path) -> None:
    bench = Bench(tmp_path, **STATIC, **MEMORY, topologyManagerPolicy="single-numa-node")
    assert await bench.admit(pod("a", container("c", "3", "1Mi"))) is None
    assert await bench.admit(pod("b", container("c", "3", "1Mi"))) is None
    assert (bench.placement.cpus_of("a", "c"), bench.placement.cpus_of("b", "c")) == ({1, 2, 3}, {4, 5, 6})
    assert [block.nodes for block in bench.placement.memory_of("b", "c")] == [[1]]
    assert await bench.admit(pod("c", container("c", "2", "1Mi"))) == (
        "TopologyAffinityError",
        "Resources cannot be allocated with Topology locality",
    )
    assert await bench.admit(pod("d", container("c", "1", "1Mi"))) is None


async def test_topology_manager_pod_scope_puts_all_containers_on_one_numa_node(tmp_path: Path) -> None:
    pair = container("c", "2", "1Mi"), container("d", "2", "1Mi")
    for scope, expected in (("container", ({1, 2}, {4, 5})), ("pod", ({4, 5}, {6, 7}))):
        bench = Bench(
            tmp_path / scope, **STATIC, topologyManagerPolicy="restricted", topologyManagerScope=scope
        )
        assert await bench.admit(pod("a", *pair)) is None
        assert tuple(bench.placement.cpus_of("a", name) for name in "cd") == expected


async def test_container_gets_cpuset_and_exclusive_pod_cannot_be_resized(tmp_path: Path) -> None:
    bench = Bench(tmp_path, **STATIC, **MEMORY)
    exclusive, shared = pod("a", container("c", "2", "1Mi")), pod("b", container("c"))
    assert await bench.admit(exclusive) is await bench.admit(shared) is None
    linux = cri.LinuxContainerResources(cpu_quota=200_000)
    bench.placement.apply_pinning(exclusive, "c", linux)
    assert (linux.cpuset_cpus, linux.cpuset_mems, linux.cpu_quota) == ("1-2", "0", -1)
    linux = cri.LinuxContainerResources(cpu_quota=200_000)
    bench.placement.apply_pinning(shared, "c", linux)
    assert (linux.cpuset_cpus, linux.cpuset_mems, linux.cpu_quota) == ("0,3-7", "", 200_000)
    assert [bench.placement.has_exclusive_cpus(candidate) for candidate in (exclusive, shared)] == [
        True,
        False,
    ]
    text = 'Resize is infeasible for Guaranteed Pods alongside CPU Manager policy "static"'
    assert [bench.placement.resize_rejection_reason(candidate) for candidate in (exclusive, shared)] == [
        text,
        "",
    ]


async def test_shared_pool_containers_shrink_and_grow_back_after_restart(tmp_path: Path) -> None:
    bench = Bench(tmp_path, **STATIC)
    await bench.admit(pod("shared", container("c")))
    await bench.admit(pod("alone", container("c", "2", "1Mi")))
    await bench.placement._reconcile_cpusets()
    assert bench.runtime.moved == {"shared-c": "0,3-7", "alone-c": "1-2"}
    bench.runtime.moved.clear()
    await bench.placement._reconcile_cpusets()
    assert not bench.runtime.moved
    restarted = Bench(tmp_path, **STATIC)
    assert restarted.placement.cpus_of("alone", "c") == {1, 2}
    restarted.runtime.running = {"shared": "c"}
    restarted.placement._remove_stale_allocations()
    await restarted.placement._reconcile_cpusets()
    assert restarted.runtime.moved == {"shared-c": "0-7"}


async def test_failed_cpu_allocation_is_rolled_back(tmp_path: Path) -> None:
    bench = Bench(tmp_path, **STATIC)
    rejection = await bench.admit(pod("a", container("c", "4", "1Mi"), container("d", "4", "1Mi")))
    text = "not enough cpus available to satisfy request: requested=4, available=3"
    assert rejection == ("UnexpectedAdmissionError", f"Allocate failed due to {text}, which is unexpected")
    assert await bench.admit(pod("b", container("c", "7", "1Mi"))) is None


@pytest.mark.parametrize(
    ("fields", "reserved", "why"),
    [
        (STATIC, {}, "start cpu manager error: the static policy requires systemreserved.cpu + kubereserved"),
        (cpu_option("align-by-socket"), RESERVED, "Alpha-level Options not enabled"),
        (cpu_option("x"), RESERVED, 'unknown CPU Manager Policy option: "x"'),
        (cpu_option("full-pcpus-only", "maybe"), RESERVED, 'bad value for option "full-pcpus-only"'),
        (MEMORY, {"memory": "2Mi"}, 'amount "1Mi" of type "memory" is not equal to the value "2Mi"'),
        ({**MEMORY, "reservedMemory": [{"numaNode": 7, "limits": {"memory": "1Mi"}}]}, {}, "NUMA node 7"),
        ({"topologyManagerPolicy": "restricted", "topologyManagerPolicyOptions": {"x": "1"}}, {}, "unknown"),
    ],
)  # fmt: skip
def test_invalid_resource_manager_config_fails_kubelet_startup(
    tmp_path: Path, fields: dict[str, Any], reserved: dict[str, str], why: str
) -> None:
    with pytest.raises(UsageError) as raised:
        Bench(tmp_path, reserved, **fields)
    assert why in str(raised.value)


def test_changing_cpu_manager_policy_requires_drain_and_checkpoint_removal(tmp_path: Path) -> None:
    Bench(tmp_path, **STATIC)
    file = tmp_path / "cpu_manager_state"
    default_options = options.Options(
        config=config.KubeletConfiguration(), node_name="n", root_dir=str(tmp_path)
    )
    fake: Any = None

    def start() -> None:
        resource_manager_setup.build_placement(default_options, fake, fake, fake, FakeClock(), set, RESERVED)

    with pytest.raises(
        UsageError, match='"none" differs from state checkpoint policy "static", please drain'
    ):
        start()
    with pytest.raises(UsageError, match=f"not all reserved cpus.*delete {file} before"):
        file.write_text(json.dumps({"policyName": "static", "defaultCpuSet": "1-7"}))
        Bench(tmp_path, **STATIC)
    file.unlink()
    start()


def test_resource_managers_are_not_imported_without_policies() -> None:
    script = (
        "import sys, control_plane.node.kubelet.kubelet; "
        "print('control_plane.node.kubelet.managers' in sys.modules)"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert result.stdout == "False\n"


@pytest.mark.parametrize(("init", "total"), [(1, 3), (4, 5)])
def test_topology_pod_scope_counts_sidecar_device_requests(init: int, total: int) -> None:
    def gpu_container(count: int, **fields: str) -> dict[str, Any]:
        return {"resources": {"limits": {"example.com/gpu": count}}, **fields}

    devices: Any = SimpleNamespace(wanted=lambda container_spec: container_spec["resources"]["limits"])
    spec: Any = {
        "initContainers": [gpu_container(1, restartPolicy="Always"), gpu_container(init)],
        "containers": [gpu_container(2)],
    }
    assert device_hints.pod_device_requests(devices, {"spec": spec}) == {"example.com/gpu": total}


def test_static_cpu_policy_allows_resizing_the_memory_of_a_guaranteed_pod(tmp_path: Path) -> None:
    placement = Bench(tmp_path, cpuManagerPolicy="static", reservedSystemCPUs="0").placement
    before = pod("p", container("c", "2", "1Mi"))
    assert placement.resize_rejection_reason(pod("p", container("c", "2", "2Mi")), before) == ""
    assert "CPU Manager" in placement.resize_rejection_reason(pod("p", container("c", "3", "1Mi")), before)
