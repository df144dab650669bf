"""Exclusive CPUs and memory on a real containerd. Two CPUs suffice: one reserved, one for a pod."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet.devices.proto import pod_resources_pb2 as api
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP, call_pod_resources_api, pod_condition
from tests.support.waiting import eventually

ALONE = {"cpu": "1", "memory": "32Mi"}
LAST = str((os.cpu_count() or 1) - 1)


def container_cpuset(node: Node, name: str, container: str = "c") -> str:
    """The CPUs in a running container's cgroup."""
    statuses = node.pod(name)["status"].get("containerStatuses", ())
    container_id = next(
        status["containerID"] for status in statuses if status["name"] == container
    ).partition("://")[2]
    for line in Path("/proc").glob("[0-9]*/cgroup"):
        try:
            text = line.read_text()
        except OSError:
            continue
        if container_id in text:
            for entry in text.splitlines():
                _, controllers, path = entry.split(":", 2)
                if "cpuset" in controllers.split(",") or not controllers:
                    root = Path("/sys/fs/cgroup", "cpuset" if controllers else "")
                    return Path(f"{root}{path}", "cpuset.cpus").read_text().strip()
    return ""


@pytest.fixture(scope="module")
def node_with_reserved_cpus(node: Node) -> Iterator[Node]:
    """A node with all CPUs except the last reserved for the system."""
    before = dict(node.config)
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        pytest.skip("needs two processors")
    node.stop()
    node.config |= {
        "cpuManagerPolicy": "static",
        "reservedSystemCPUs": ",".join(map(str, cpus[:-1])),
        "memoryManagerPolicy": "Static",
        "reservedMemory": [{"numaNode": 0, "limits": {"memory": "1Mi"}}],
        "topologyManagerPolicy": "restricted",
    }
    node.start()
    yield node
    node.delete_all_pods()
    node.stop()
    node.config = before
    for name in ("cpu_manager_state", "memory_manager_state"):
        (node.folder / "kubelet" / name).unlink()
    node.start()


def test_exclusive_cpu_assignment_survives_kubelet_restart(node_with_reserved_cpus: Node) -> None:
    node = node_with_reserved_cpus
    node.create("shared", {"containers": [{"name": "c", "command": SLEEP}]})
    node.wait_ready("shared")
    all_cpus = container_cpuset(node, "shared")
    guaranteed: dict[str, Any] = {"name": "c", "command": SLEEP, "resources": {"limits": ALONE}}
    node.create("alone", {"containers": [guaranteed]})
    node.wait_ready("alone")
    assert container_cpuset(node, "alone") == LAST
    shared_cpus = eventually(
        lambda: (cpuset := container_cpuset(node, "shared")) != all_cpus and cpuset, "others move"
    )
    assert LAST not in shared_cpus.replace("-", ",").split(",")
    status = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]
    assert status["allocatable"]["cpu"] == "1"

    node.stop()
    node.start()
    node.create("later", {"containers": [{"name": "c", "command": SLEEP}]})
    node.wait_ready("later")
    assert [container_cpuset(node, name) for name in ("alone", "shared", "later")] == [
        LAST,
        shared_cpus,
        shared_cpus,
    ]
    request = api.GetPodResourcesRequest(pod_name="alone", pod_namespace="default")
    pod_resources = call_pod_resources_api(node, "Get", request, api.GetPodResourcesResponse)
    container = pod_resources.pod_resources.containers[0]
    assert list(container.cpu_ids) == [int(LAST)]
    assert [(block.memory_type, block.size) for block in container.memory] == [("memory", 32 << 20)]
    state = json.loads((node.folder / "kubelet" / "cpu_manager_state").read_text())
    assert list(state["entries"].values()) == [{"c": LAST}]

    containers = node.pod("alone")["spec"]["containers"]
    containers[0]["resources"] = {key: {**ALONE, "memory": "48Mi"} for key in ("limits", "requests")}
    path = "/api/v1/namespaces/default/pods/alone/resize"
    response = node.server.admin.merge_patch(path, {"spec": {"containers": containers}})
    assert response.status == 200, response.body
    pending = node.wait("alone", lambda pod: pod_condition(pod, "PodResizePending"), "its resize is refused")
    resize_condition = pod_condition(pending, "PodResizePending")
    assert resize_condition["reason"] == "Infeasible"
    assert (
        resize_condition["message"]
        == 'Resize is infeasible for Guaranteed Pods alongside Memory Manager policy "Static"'
    )

    node.delete("alone")
    node.wait_until_deleted("alone")
    eventually(lambda: container_cpuset(node, "shared") == all_cpus, "the processor is everybody's again")


def test_cpu_manager_policy_change_requires_drained_node(node_with_reserved_cpus: Node) -> None:
    node = node_with_reserved_cpus
    node.stop()
    node.config["cpuManagerPolicy"] = "none"
    node.start()
    assert node.process is not None
    assert node.process.wait(30) == 1
    assert 'configured policy "none" differs from state checkpoint policy "static", please drain' in node.log
    node.config["cpuManagerPolicy"] = "static"
    node.start()
