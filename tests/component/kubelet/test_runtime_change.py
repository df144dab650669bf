"""Before the kubelet starts with another container runtime, the pods of the previous one stop."""

import asyncio

from control_plane.node.kubelet import leave_runtime
from tests.component.kubelet.node_machine import Containerd, Node
from tests.component.kubelet.pods import SLEEP


def test_pods_stop_unless_the_new_endpoint_is_the_same_socket(node: Node, containerd: Containerd, tmp_path):
    def tasks_after_change_to(socket):
        assert asyncio.run(leave_runtime.leave(f"unix://{containerd.socket}", f"unix://{socket}")) is None
        return containerd.ctr("tasks", "list", "--quiet").stdout.split()

    node.create("database", {"containers": [{"name": "main", "command": SLEEP}]})
    node.wait_ready("database")
    node.stop()
    try:
        (tmp_path / "link.sock").symlink_to(containerd.socket)
        assert tasks_after_change_to(tmp_path / "link.sock")
        assert not tasks_after_change_to(tmp_path / "crio.sock")
    finally:
        node.start()
        node.delete_all_pods()


def test_kubelet_does_not_start_beside_the_pods_of_a_stopped_runtime(tmp_path):
    def leave():
        return asyncio.run(leave_runtime.leave(f"unix://{tmp_path}/old", f"unix://{tmp_path}/new", tmp_path))

    (processes := tmp_path / "kubepods/pod1/cgroup.procs").parent.mkdir(parents=True)
    processes.write_text("4711\n")
    assert "start that runtime again, or reboot" in leave()
    processes.write_text("")
    assert leave() is None
