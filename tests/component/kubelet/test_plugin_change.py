"""The runtime's part of a change of the CNI plugin, with a real kubelet and containerd."""

import subprocess
import sys

from kubeforge import resources
from kubeforge.software.bundle import images
from tests.component.kubelet.node_machine import Containerd, Node, is_ready
from tests.component.kubelet.pods import SLEEP


def _call(containerd: Containerd, *arguments: str) -> subprocess.CompletedProcess[str]:
    program = resources.path("roles/cni/files/migration_pods.py").read_text()
    command = [sys.executable, "-c", program, f"unix://{containerd.socket}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def _restarts(pod: dict) -> int:
    return pod["status"]["containerStatuses"][0]["restartCount"]


def test_pods_and_the_old_agent_are_stopped_and_the_kubelet_restarts_them(
    node: Node, containerd: Containerd
) -> None:
    uses_host_network = {"on-pod-network": False, "agent-abcde": True, "agent-of-others-abcde": True}
    for name, is_host in uses_host_network.items():
        node.create(name, {"hostNetwork": is_host, "containers": [{"name": "main", "command": SLEEP}]})
    pods = {name: node.wait_ready(name) for name in uses_host_network}
    old_address = pods["on-pod-network"]["status"]["podIP"]
    node.stop()
    try:
        result = _call(containerd, "stop", "default/agent")
        assert result.returncode == 0, result.stderr
        assert not list((containerd.folder / "ipam").glob(f"*/{old_address}"))
    finally:
        node.start()
    for name in ("on-pod-network", "agent-abcde"):
        node.wait(name, lambda pod: is_ready(pod) and _restarts(pod) == 1, "restarted")
    assert node.pod("on-pod-network")["status"]["podIP"] != old_address
    assert _restarts(node.pod("agent-of-others-abcde")) == 0
    node.delete_all_pods()


def test_only_missing_images_are_pulled_and_a_failure_names_the_image(
    node: Node, containerd: Containerd
) -> None:
    missing = f"127.0.0.1:{node.registry_port}/missing:1"
    assert _call(containerd, "pull", images.BUSYBOX).returncode == 0
    result = _call(containerd, "pull", images.BUSYBOX, missing)
    assert result.returncode and result.stdout.split() == [missing]
