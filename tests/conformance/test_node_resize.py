"""In-place resize of running containers. Source: test/e2e/common/node/pod_resize.go."""

import pytest

from tests.conformance.api import ApiError
from tests.conformance.conftest import Namespace, shell, unique_name
from tests.e2e.cluster import Object, eventually, pod

conformance = pytest.mark.conformance
_RESIZE = "[sig-node] Pod InPlace Resize Container"
_CGROUP = "cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/memory.max 2>/dev/null || cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/memory/memory.limit_in_bytes"
type Sizes = dict[str, Object]


def _resource_requirements(
    cpu: str = "", memory: str = "", cpu_limit: str = "", memory_limit: str = ""
) -> Object:
    requests = {name: value for name, value in (("cpu", cpu), ("memory", memory)) if value}
    limits = {name: value for name, value in (("cpu", cpu_limit), ("memory", memory_limit)) if value}
    return {field: values for field, values in (("requests", requests), ("limits", limits)) if values}


def _start_pod(namespace: Namespace, sizes: Sizes, **container: object) -> str:
    name = unique_name("resize")
    containers = [
        shell("exec sleep 600", container_name, resources=resources, **container)
        for container_name, resources in sizes.items()
    ]
    namespace.run(pod(name, *containers))
    return name


def _resize_patch(sizes: Sizes) -> Object:
    return {
        "spec": {"containers": [{"name": name, "resources": resources} for name, resources in sizes.items()]}
    }


def _wait_for_resize(namespace: Namespace, name: str, sizes: Sizes, restarts: int = 0) -> Object:
    """Waits until the containers have these resources and the resize is complete."""
    generation = namespace.pod(name)["metadata"]["generation"]

    def is_resized(obj: Object) -> bool:
        status = obj["status"]
        resizing = [entry for entry in status["conditions"] if entry["type"].startswith("PodResize")]
        actual = {
            container_status["name"]: container_status.get("resources")
            for container_status in status["containerStatuses"]
        }
        return actual == sizes and not resizing and status["observedGeneration"] == generation

    live_pod = eventually(lambda: namespace.pod(name), is_resized, what=f"resources {sizes}")
    for status in live_pod["status"]["containerStatuses"]:
        assert status["allocatedResources"] == sizes[status["name"]]["requests"]
        assert status["restartCount"] == restarts
    return live_pod


@conformance(
    f"{_RESIZE} burstable pods - extended 6 containers - various operations performed (including adding limits and requests)"
)
def test_containers_are_resized_in_place(shared: Namespace) -> None:
    before = {
        "c1": _resource_requirements(cpu="20m"),
        "c2": _resource_requirements(memory="20Mi"),
        "c3": _resource_requirements(cpu="20m", memory="20Mi"),
        "c4": _resource_requirements(cpu="20m"),
        "c5": _resource_requirements(memory="20Mi"),
        "c6": _resource_requirements("20m", "20Mi", "30m", "30Mi"),
    }
    after = {
        "c1": _resource_requirements(cpu="25m", cpu_limit="35m"),
        "c2": _resource_requirements(memory="25Mi", memory_limit="35Mi"),
        "c3": _resource_requirements(cpu="20m", memory="15Mi"),
        "c4": _resource_requirements(cpu="15m", memory="20Mi"),
        "c5": _resource_requirements(cpu="20m", memory="25Mi"),
        "c6": _resource_requirements("15m", "25Mi", "25m", "35Mi"),
    }
    name = _start_pod(shared, before)
    _wait_for_resize(shared, name, before)
    patched = shared.api.patch(shared.path("v1", "pods", name, "resize"), _resize_patch(after), "strategic")
    assert {item["name"]: item["resources"] for item in patched["spec"]["containers"]} == after
    _wait_for_resize(shared, name, after)
    text = shared.execute(name, "sh", "-c", _CGROUP, container="c6")
    quota, memory = text.split()[0], text.split()[-1]
    assert (int(quota), int(memory)) == (2500, 35 * 2**20)


@conformance(f"{_RESIZE} burstable pods - extended resize with equivalents")
def test_resize_between_cgroup_equivalent_cpu_values_completes(shared: Namespace) -> None:
    before, after = (
        {"c1": _resource_requirements(cpu="2m", cpu_limit="10m")},
        {"c1": _resource_requirements(cpu="1m", cpu_limit="5m")},
    )
    name = _start_pod(shared, before)
    shared.api.patch(shared.path("v1", "pods", name, "resize"), _resize_patch(after), "strategic")
    _wait_for_resize(shared, name, after)


@conformance(f"{_RESIZE} resize pod via the replace endpoint")
def test_resize_via_put_restarts_container_per_resize_policy(shared: Namespace) -> None:
    before = {"c1": _resource_requirements("10m", "20Mi", "20m", "30Mi")}
    after = {"c1": _resource_requirements("20m", "30Mi", "30m", "40Mi")}
    policy = [
        {"resourceName": "cpu", "restartPolicy": "NotRequired"},
        {"resourceName": "memory", "restartPolicy": "RestartContainer"},
    ]
    name = _start_pod(shared, before, resizePolicy=policy)
    path = shared.path("v1", "pods", name, "resize")
    shared.api.update_with_retry(path, lambda obj: obj["spec"]["containers"][0].update(resources=after["c1"]))
    live_pod = _wait_for_resize(shared, name, after, restarts=1)
    assert shared.api.get(path)["spec"] == live_pod["spec"]
    # More than the node has is refused, and nothing changes.
    with pytest.raises(ApiError, match="node didn't have enough allocatable resources: cpu"):
        shared.api.patch(
            path, _resize_patch({"c1": _resource_requirements("9999", "30Mi", "9999", "40Mi")}), "strategic"
        )
    assert shared.pod(name)["spec"] == live_pod["spec"]
