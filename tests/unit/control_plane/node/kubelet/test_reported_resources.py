"""What the kubelet reports about the node's memory and a pod's resources."""

from __future__ import annotations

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
def test_kernel_caches_are_available_and_huge_pages_are_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, text: str, huge: int
) -> None:
    (tmp_path / "memory").mkdir()
    (tmp_path / file).write_text(text)
    known = {"MemTotal": 4000} if text else MEMINFO
    monkeypatch.setattr(machine, "meminfo", lambda: {**known, "Hugetlb": huge})
    found = machine.memory(str(tmp_path))
    assert (found.usage, found.working_set, found.rss, found.available) == (1200, 800, 500, 3200 - huge)


def pod(cpu: str = "100m", **spec: Any) -> dict[str, Any]:
    first = {"requests": {"cpu": cpu, "memory": "32Mi"}, "limits": {"cpu": "1", "memory": "64Mi"}}
    second = {"requests": {"cpu": "150m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}
    containers = [{"name": "a", "resources": first}, {"name": "b", "resources": second}]
    return {"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": containers, **spec}}


def status_of(given: dict[str, Any], **more: Any) -> dict[str, Any]:
    return generate.pod_status(
        facts.Input(
            pod=given,
            runtime=state.PodRuntimeStatus(uid="u"),
            old={},
            probes=facts.Probes({}, {}),
            waiting={},
            host_ips=(),
            now=datetime(2026, 1, 1, tzinfo=UTC),
            **more,
        )
    )


def test_allocated_resources_of_the_pod_are_sent() -> None:
    patch = manager.difference({}, status_of(pod(overhead={"cpu": "50m"})))
    assert patch["allocatedResources"] == {"cpu": "300m", "memory": "64Mi"}
    own = {"requests": {"cpu": "2"}, "limits": {"cpu": "3"}}
    assert status_of(pod(resources=own))["allocatedResources"] == {"cpu": "2", "memory": "64Mi"}


def test_running_pod_shows_what_its_cgroup_enforces_until_a_resize_is_done() -> None:
    assert pod_resources.of(pod("850m"), pod(), running=True) == {
        "allocatedResources": {"cpu": "1", "memory": "64Mi"},
        "resources": {"requests": {"cpu": "250m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
    }


def test_limit_that_is_gone_is_removed_from_the_status() -> None:
    before, after = ({"resources": {"limits": dict.fromkeys(names, "1")}} for names in ("ab", "a"))
    assert manager.difference(before, after) == {"resources": {"limits": {"a": "1", "b": None}}}


@pytest.mark.parametrize(("supported", "shown"), [(True, "Enabled"), (False, "Disabled")])
def test_recursive_read_only_if_possible_is_resolved(supported: bool, shown: str) -> None:
    given = pod()
    mount = {"name": "v", "mountPath": "/v", "readOnly": True, "recursiveReadOnly": "IfPossible"}
    given["spec"]["containers"][0]["volumeMounts"] = [mount]
    status = status_of(given, recursive_read_only=supported)["containerStatuses"][0]
    assert status["volumeMounts"] == [{**mount, "recursiveReadOnly": shown}]


def test_pods_cgroup_has_the_configured_cfs_period() -> None:
    given = pod(resources={"limits": {"cpu": "2"}})
    found = resource_conversion.pod_cgroup_limits(given, enforce_cpu=True, period=10_000)
    assert (found.cpu_quota, resource_conversion.max_limits(found, found).cpu_period) == (20_000, 10_000)
