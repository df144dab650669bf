"""Graceful node shutdown on a real containerd: pods terminate in order, then shutdown proceeds."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP
from tests.support.login_manager import FakeLogind
from tests.support.waiting import eventually


@pytest.fixture
def logind(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeLogind]:
    before = dict(node.config)
    node.stop()
    with FakeLogind(str(tmp_path / "bus")) as bus, monkeypatch.context() as patched:
        patched.setenv("DBUS_SYSTEM_BUS_ADDRESS", f"unix:path={tmp_path}/bus")
        node.config |= {"shutdownGracePeriod": "40s", "shutdownGracePeriodCriticalPods": "20s"}
        node.start()
        eventually(lambda: bus.is_inhibited, "the kubelet holds up shutdowns")
        yield bus
        node.stop()
    node.config = before
    node.start()
    node.delete_all_pods()


def node_ready_condition(node: Node) -> dict[str, Any]:
    conditions = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]["conditions"]
    return next(condition for condition in conditions if condition["type"] == "Ready")


def test_graceful_node_shutdown_waits_for_pods_to_terminate(node: Node, logind: FakeLogind) -> None:
    eventually(lambda: node_ready_condition(node)["status"] == "True", "the node is ready")
    interrupted = ["sh", "-c", "trap 'exit 1' TERM; while :; do sleep 0.2; done"]
    for name, command in (("web", interrupted), ("clean", SLEEP)):
        node.create(name, {"containers": [{"name": "c", "command": command}]})
        node.wait_ready(name)

    logind.signal_shutdown(True)
    status = node.wait("web", lambda pod: pod["status"]["phase"] == "Failed", "ends")["status"]
    assert (status["reason"], status["message"]) == (
        "Terminated",
        "Pod was terminated in response to imminent node shutdown.",
    )
    assert any(entry["type"] == "DisruptionTarget" for entry in status["conditions"])
    node.wait("clean", lambda pod: pod["status"]["phase"] == "Succeeded", "succeeds")
    eventually(lambda: not logind.is_inhibited, "the machine may go down")
    not_ready = eventually(
        lambda: (entry := node_ready_condition(node))["status"] == "False" and entry, "the node is not ready"
    )
    assert (not_ready["reason"], not_ready["message"]) == ("KubeletNotReady", "node is shutting down")

    node.create("late", {"containers": [{"name": "c", "command": SLEEP}]})
    rejected = node.wait("late", lambda pod: pod["status"]["phase"] == "Failed", "is refused")["status"]
    assert (rejected["reason"], rejected["message"]) == (
        "NodeShutdown",
        "Pod was rejected: Pod was rejected as the node is shutting down.",
    )
    logind.signal_shutdown(False)
    eventually(
        lambda: logind.is_inhibited and node_ready_condition(node)["status"] == "True",
        "the machine stays, and is held again",
    )
