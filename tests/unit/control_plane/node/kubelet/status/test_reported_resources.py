"""What the kubelet reports about the node's memory and a pod's resources."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import machine, resource_conversion
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.status import facts, generate, manager, pod_resources

MEMINFO = {
    "MemTotal": 4000,
    "MemFree": 1000,
    "AnonPages": 500,
    "Cached": 650,
    "Buffers": 50,
    "Inactive(file)": 400,
}


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("memory.stat", "anon 500\nfile 700\nslab_reclaimable 1800\ninactive_file 400\n"),
        (
            "memory/memory.stat",
            "rss 1\ninactive_file 1\ntotal_rss 500\ntotal_cache 700\ntotal_inactive_file 400\n",
        ),
        ("neither", ""),
    ],
    ids=["v2", "v1", "old-kernel"],
)
@pytest.mark.parametrize("huge", [0, 200])
def test_available_memory_includes_caches_and_excludes_huge_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, text: str, huge: int
) -> None:
    (tmp_path / "memory").mkdir()
    (tmp_path / file).write_text(text)
    meminfo = {"MemTotal": 4000} if text else MEMINFO
    monkeypatch.setattr(machine, "meminfo", lambda: {**meminfo, "Hugetlb": huge})
    memory = machine.memory_stats(str(tmp_path))
    assert (memory.usage, memory.working_set, memory.rss, memory.available) == (1200, 800, 500, 3200 - huge)


@pytest.mark.parametrize(
    ("file", "text"),
    [("cpu.stat", "usage_usec 7\nuser_usec 4\nsystem_usec 3\n"), ("cpuacct/cpuacct.usage", "7000\n")],
    ids=["v2", "v1"],
)
def test_node_cpu_time_is_that_of_its_root_cgroup_and_not_the_hosts(
    tmp_path: Path, file: str, text: str
) -> None:
    (tmp_path / "cpuacct").mkdir()
    time_of_host = machine.cpu_nanoseconds(str(tmp_path))
    (tmp_path / file).write_text(text)
    assert machine.cpu_nanoseconds(str(tmp_path)) == 7000 < time_of_host


def pod(cpu: str = "100m", **spec: Any) -> dict[str, Any]:
    first = {"requests": {"cpu": cpu, "memory": "32Mi"}, "limits": {"cpu": "1", "memory": "64Mi"}}
    second = {"requests": {"cpu": "150m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
    containers = [{"name": "a", "resources": first}, {"name": "b", "resources": second}]
    return {"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": containers, **spec}}


def status_of(pod_object: dict[str, Any], **overrides: Any) -> dict[str, Any]:
    return generate.pod_status(
        facts.StatusInputs(
            pod=pod_object,
            runtime=state.PodRuntimeStatus(uid="u"),
            old={},
            probes=facts.Probes({}, {}),
            waiting={},
            host_ips=(),
            now=datetime(2026, 1, 1, tzinfo=UTC),
            **overrides,
        )
    )


def test_pod_status_reports_pod_level_allocated_resources() -> None:
    patch = manager.build_status_patch({}, status_of(pod(overhead={"cpu": "50m"})))
    assert patch["allocatedResources"] == {"cpu": "300m", "memory": "64Mi"}
    pod_level = {"requests": {"cpu": "2"}, "limits": {"cpu": "3"}}
    assert status_of(pod(resources=pod_level))["allocatedResources"] == {"cpu": "2", "memory": "64Mi"}


def test_pod_status_reports_actuated_resources_until_resize_completes() -> None:
    assert pod_resources.pod_resource_status(pod("850m"), pod(), running=True) == {
        "allocatedResources": {"cpu": "1", "memory": "64Mi"},
        "resources": {"requests": {"cpu": "250m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
    }


def test_removed_limit_is_deleted_from_status() -> None:
    before, after = ({"resources": {"limits": dict.fromkeys(names, "1")}} for names in ("ab", "a"))
    assert manager.build_status_patch(before, after) == {"resources": {"limits": {"a": "1", "b": None}}}


@pytest.mark.parametrize(("supported", "shown"), [(True, "Enabled"), (False, "Disabled")])
def test_recursive_read_only_if_possible_is_resolved(supported: bool, shown: str) -> None:
    pod_object = pod()
    mount = {"name": "v", "mountPath": "/v", "readOnly": True, "recursiveReadOnly": "IfPossible"}
    pod_object["spec"]["containers"][0]["volumeMounts"] = [mount]
    status = status_of(pod_object, recursive_read_only=supported)["containerStatuses"][0]
    assert status["volumeMounts"] == [{**mount, "recursiveReadOnly": shown}]


def test_pods_cgroup_has_the_configured_cfs_period() -> None:
    pod_object = pod(resources={"limits": {"cpu": "2"}})
    limits = resource_conversion.pod_cgroup_limits(pod_object, enforce_cpu=True, period=10_000)
    assert (limits.cpu_quota, resource_conversion.max_limits(limits, limits).cpu_period) == (20_000, 10_000)
