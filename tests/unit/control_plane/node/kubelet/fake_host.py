"""A host and pods for assembling a kubelet."""

from pathlib import Path
from typing import Any

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import config, machine, options, startup
from control_plane.node.kubelet.assembly import base
from control_plane.node.kubelet.cri.client import RuntimeClient
from tests.support import builders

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


def pod(name: str, priority: int, cpu: str) -> dict[str, Any]:
    return builders.pod(name, "d", name, priority=priority, requests={"cpu": cpu})
