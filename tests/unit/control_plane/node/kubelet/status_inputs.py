"""The facts from which a Node's status is computed."""

from datetime import UTC, datetime
from typing import Any

from control_plane.node.kubelet import machine
from control_plane.node.kubelet.node import status

NOW = datetime(2026, 1, 1, tzinfo=UTC)
MACHINE = machine.Machine(
    cpus=2,
    memory=4 * 2**30,
    swap=0,
    architecture="amd64",
    kernel="6",
    os_image="Debian",
    machine_id="m",
    system_uuid="s",
    boot_id="b",
)


def status_input(**overrides: Any) -> status.NodeStatusInput:
    defaults: dict[str, Any] = {
        "name": "n",
        "addresses": ("192.0.2.1",),
        "hostname": "n",
        "machine": MACHINE,
        "max_pods": 110,
        "ephemeral_storage": 10 * 2**30,
        "reserved": {"memory": "100Mi", "cpu": "100m", "ephemeral-storage": str(2**30)},
        "runtime_version": "containerd://1",
        "kubelet_version": "v1",
        "port": 10250,
        "images": (),
        "pressure": {},
        "ready_problems": (),
        "now": NOW,
        "old_conditions": (),
    }
    return status.NodeStatusInput(**{**defaults, **overrides})
