"""Features that need special runtime or machine support work, or report a one-line error."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.software.bundle import images
from tests.component.kubelet.node_machine import NODE, Node
from tests.component.kubelet.pods import SLEEP
from tests.support.waiting import eventually

PAGES = Path("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages")


@pytest.fixture
def old_runtime(node: Node) -> Node:
    info = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"]["nodeInfo"]
    if not info["containerRuntimeVersion"].startswith("containerd://1."):
        pytest.skip("containerd 2 has user namespaces and checkpoints")
    return node


def test_user_namespace_pod_reports_missing_runtime_support(old_runtime: Node) -> None:
    node = old_runtime
    node.create("alone", {"hostUsers": False, "containers": [{"name": "c", "command": SLEEP}]})
    path = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name=alone"
    text = "can't set `spec.hostUsers: false`, runtime does not support user namespaces"
    eventually(lambda: text in str(node.object(path)), "an event says so")
    node.delete("alone")
    node.wait_until_deleted("alone")


def test_checkpoint_is_rejected_when_runtime_lacks_support(old_runtime: Node) -> None:
    node = old_runtime
    node.create("frozen", {"containers": [{"name": "c", "command": SLEEP}]})
    node.wait_ready("frozen")

    def request_checkpoint(target: str) -> tuple[int, str]:
        response = node.server.admin.post(f"/api/v1/nodes/{NODE}/proxy/checkpoint/default/{target}", {})
        return response.status, str(response.body)

    status, text = request_checkpoint("frozen/c")
    assert status == 500
    assert "checkpointing of default/frozen/c failed (the container runtime does not support" in text
    assert request_checkpoint("frozen/d")[0] == request_checkpoint("other/c")[0] == 404
    assert "cannot parse value of timeout" in request_checkpoint("frozen/c?timeout=soon")[1]
    node.delete("frozen")
    node.wait_until_deleted("frozen")


@pytest.fixture
def new_runtime(node: Node) -> Node:
    handlers = (node.object(f"/api/v1/nodes/{NODE}") or {})["status"].get("runtimeHandlers") or ()
    if not any(handler["features"]["userNamespaces"] for handler in handlers):
        pytest.skip("needs containerd 2 and runc 1.2")
    return node


def test_user_namespace_maps_root_to_an_unprivileged_host_user(new_runtime: Node) -> None:
    """Files that it writes to a volume are owned by root both inside and outside the pod."""
    node = new_runtime
    script = (
        "read first outside count < /proc/self/uid_map; [ $first$count = 065536 ] && [ $outside != 0 ] && "
        "touch /data/mine && ls -ln /data/mine | grep -q ' 0 *0 ' && exec sleep 1000"
    )
    mount = {"name": "data", "mountPath": "/data"}
    container = {"name": "c", "command": ["sh", "-c", script], "volumeMounts": [mount]}
    node.create(
        "alone",
        {"hostUsers": False, "containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]},
    )
    node.wait_ready("alone")
    directory = node.folder / "kubelet/pods" / node.pod("alone")["metadata"]["uid"]
    assert (directory / "volumes/kubernetes.io~empty-dir/data/mine").stat().st_uid == 0
    assert json.loads((directory / "userns").read_text())["uidMappings"][0]["hostId"] >= 65536
    node.delete("alone")
    node.wait_until_deleted("alone")


def test_checkpoint_creates_root_only_archive_or_reports_missing_criu(new_runtime: Node) -> None:
    node = new_runtime
    node.create("frozen", {"containers": [{"name": "c", "command": SLEEP}]})
    node.wait_ready("frozen")
    response = node.server.admin.post(f"/api/v1/nodes/{NODE}/proxy/checkpoint/default/frozen/c", {})
    if shutil.which("criu"):
        [path] = response.json["items"]
        assert (Path(path).stat().st_size > 0, Path(path).parent.stat().st_mode & 0o77) == (True, 0)
    else:
        assert (response.status, "needs the program criu" in str(response.body)) == (500, True), response.body
    node.delete("frozen")
    node.wait_until_deleted("frozen")


def test_image_volume_is_mounted_read_only(new_runtime: Node) -> None:
    node = new_runtime
    script = "[ -x /whole/bin/busybox -a -x /part/busybox ] && ! touch /whole/new && exec sleep 1000"
    mounts = [{"name": "v", "mountPath": "/whole"}, {"name": "v", "mountPath": "/part", "subPath": "bin"}]
    container = {"name": "c", "command": ["sh", "-c", script], "volumeMounts": mounts}
    container["readinessProbe"] = {"exec": {"command": ["pidof", "sleep"]}, "periodSeconds": 1}
    volume = {"name": "v", "image": {"reference": images.BUSYBOX, "pullPolicy": "Never"}}
    node.create("reader", {"containers": [container], "volumes": [volume]})
    node.wait_ready("reader")
    node.delete("reader")
    node.wait_until_deleted("reader")


@pytest.fixture
def node_with_huge_pages(node: Node) -> Iterator[Node]:
    """Four huge pages of 2 MiB."""
    before = PAGES.read_text()
    PAGES.write_text("4")
    if int(PAGES.read_text()) < 4:
        PAGES.write_text(before)
        pytest.skip("the kernel has no room for huge pages")
    node.stop()
    node.start()
    yield node
    node.delete_all_pods()
    PAGES.write_text(before)
    node.stop()
    node.start()


def test_huge_pages_empty_dir_is_mounted(node_with_huge_pages: Node) -> None:
    resources = {"limits": {"hugepages-2Mi": "4Mi", "memory": "32Mi", "cpu": "100m"}}
    mount = {"name": "pages", "mountPath": "/pages"}
    test = "grep -q '/pages hugetlbfs .*pagesize=2M' /proc/mounts && exec sleep 1000"
    container = {"name": "c", "command": ["sh", "-c", test], "resources": resources, "volumeMounts": [mount]}
    volume = {"name": "pages", "emptyDir": {"medium": "HugePages-2Mi"}}
    eventually(
        lambda: (
            (node_with_huge_pages.object(f"/api/v1/nodes/{NODE}") or {})["status"]["allocatable"][
                "hugepages-2Mi"
            ]
            == "8Mi"
        ),
        "the node has them",
    )
    node_with_huge_pages.create("large", {"containers": [container], "volumes": [volume]})
    node_with_huge_pages.wait_ready("large")
    node_with_huge_pages.delete("large")
    node_with_huge_pages.wait_until_deleted("large")
