"""In-place resize on a real container runtime."""

from tests.component.kubelet.node_machine import Node
from tests.component.kubelet.pods import pod_condition


def test_pod_memory_limit_is_not_lowered_below_the_usage(node: Node) -> None:
    # The memory belongs to a finished init container, so only the pod's cgroup accounts for it.
    mounts = [{"name": "memory", "mountPath": "/memory"}]
    fill = ["dd", "if=/dev/zero", "of=/memory/file", "bs=1M", "count=48"]
    spec = {
        "resources": {"requests": {"memory": "16Mi"}, "limits": {"memory": "128Mi"}},
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
        "initContainers": [{"name": "fill", "command": fill, "volumeMounts": mounts}],
        "containers": [{"name": "main", "command": ["sleep", "600"]}],
    }
    node.create("shrinking", spec)
    node.wait_ready("shrinking")

    def resize(limit: str) -> None:
        patch = {"spec": {"resources": {"limits": {"memory": limit}}}}
        response = node.server.admin.merge_patch("/api/v1/namespaces/default/pods/shrinking/resize", patch)
        assert response.status == 200, response.body

    resize("32Mi")
    pod = node.wait(
        "shrinking", lambda pod: pod_condition(pod, "PodResizeInProgress").get("reason"), "an error"
    )
    assert pod_condition(pod, "PodResizeInProgress")["message"].startswith(
        f"cannot decrease memory limits: attempting to set pod memory limit ({32 << 20}) below current usage"
    )
    assert pod["status"]["resources"]["limits"]["memory"] == "128Mi"
    resize("96Mi")
    pod = node.wait("shrinking", lambda pod: pod["status"]["resources"]["limits"]["memory"] == "96Mi", "96Mi")
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0
    node.delete("shrinking")
    node.wait_until_deleted("shrinking")
