"""A host and a container runtime for assembling a kubelet."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import config, machine, options, startup
from control_plane.node.kubelet.assembly import base
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient

PLAIN = {
    "apiVersion": config.API_VERSION,
    "kind": "KubeletConfiguration",
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
}


def make_host(directory: Path, **fields: object) -> base.Host:
    return base.Host(
        options=options.Options(
            config=config.decode({**PLAIN, **fields}, "c"),
            node_name="n",
            root_dir=str(directory),
        ),
        clock=FakeClock(),
        machine=machine.discover_machine(),
        addresses=("192.0.2.1",),
        runtime=RuntimeClient(f"unix://{directory}/none.sock"),
        identity=startup.RuntimeIdentity("containerd", "containerd://2.1.0"),
        cgroup_driver="cgroupfs",
        image_fs=str(directory),
    )


class Runtime:
    """A fake runtime that is empty and creates nothing."""

    def __init__(self) -> None:
        self.call_count = 0
        self.fault: Exception | None = None

    async def list_pod_sandboxes(self, _: object = None) -> list[object]:
        self.call_count += 1
        if self.fault is not None:
            raise self.fault
        return []

    list_containers = list_pod_sandboxes

    async def run_pod_sandbox(self, *_: object) -> str:
        raise RuntimeCallError("RunPodSandbox", "UNAVAILABLE", "not today")


def pod(name: str, priority: int, cpu: str) -> dict[str, Any]:
    container = {"name": "c", "resources": {"requests": {"cpu": cpu}}}
    metadata = {"name": name, "namespace": "d", "uid": name}
    return {"metadata": metadata, "spec": {"priority": priority, "containers": [container]}}
