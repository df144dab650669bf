"""What the dashboard shows for the cluster's objects."""

from typing import Any

import pytest

from kubeforge import vault_values
from kubeforge.dashboard import events, rows

NOW = rows.to_unix_time("2026-12-21T08:00:00Z")


def pod(status: dict[str, Any], *, age: int = 600, **spec: Any) -> rows.Row:
    created = rows.to_datetime(NOW - age).isoformat()
    metadata = {"uid": "u", "name": "web", "namespace": "shop", "creationTimestamp": created}
    containers = [
        {"name": "c", "image": "web:1", "resources": {"requests": {"cpu": "250m", "memory": "1Gi"}}}
    ]
    return rows.pod_row(
        {"metadata": metadata, "spec": {"containers": containers, **spec}, "status": status}, None, NOW
    )


def container(ready: bool = False, **state: Any) -> dict[str, Any]:
    state = state or {"running": {}}
    return {"containerStatuses": [{"name": "c", "ready": ready, "restartCount": 2, "state": state}]}


@pytest.mark.parametrize(
    ("status", "spec", "state", "tone"),
    [
        pytest.param(
            {"phase": "Running", **container(ready=True)}, {"nodeName": "w1"}, "Running", "ok", id="well"
        ),
        pytest.param(
            {"phase": "Running", **container()}, {"nodeName": "w1"}, "Running", "warn", id="not-ready"
        ),
        pytest.param({"phase": "Pending"}, {}, "Pending", "warn", id="no-node"),
        pytest.param({"phase": "Pending"}, {"age": 5}, "Pending", "busy", id="young"),
        pytest.param(
            {"phase": "Succeeded", **container(terminated={"reason": "Completed"})},
            {"nodeName": "w1"},
            "Completed",
            "done",
            id="completed",
        ),
        pytest.param(
            {"phase": "Running", **container(waiting={"reason": "CrashLoopBackOff"})},
            {"nodeName": "w1"},
            "CrashLoopBackOff",
            "bad",
            id="crashes",
        ),
        pytest.param(
            {"phase": "Failed", "reason": "Evicted", "message": "no memory"},
            {},
            "Evicted",
            "bad",
            id="evicted",
        ),
        pytest.param(
            {"phase": "Pending", **container(waiting={"reason": "ContainerCreating"})},
            {"nodeName": "w1", "age": 5},
            "ContainerCreating",
            "busy",
            id="starts",
        ),
        pytest.param(
            {
                "phase": "Running",
                "conditions": [{"type": "Ready", "status": "False"}],
                **container(ready=True),
            },
            {"nodeName": "w1"},
            "Running",
            "warn",
            id="readiness-gate",
        ),
        pytest.param(
            {"phase": "Pending", "initContainerStatuses": [{"name": "i", "state": {"running": {}}}]},
            {"nodeName": "w1", "age": 5, "initContainers": [{"name": "i"}]},
            "Init:0/1",
            "busy",
            id="initializes",
        ),
    ],
)
def test_pod_state_matches_kubectl_status_column(
    status: dict[str, Any], spec: dict[str, Any], state: str, tone: str
) -> None:
    row = pod(status, **spec)
    assert (row["state"], row["tone"], row["asks"]) == (state, tone, [0.25, 1024.0**3])


def test_pod_requests_account_for_init_containers() -> None:
    def container_with_cpu(cpu: str, **extra: str) -> dict[str, Any]:
        return {"resources": {"requests": {"cpu": cpu}}, **extra}

    spec = {
        "containers": [container_with_cpu("1"), container_with_cpu("500m")],
        "initContainers": [container_with_cpu("250m", restartPolicy="Always"), container_with_cpu("2")],
        "overhead": {"cpu": "100m"},
    }
    assert rows.pod_requests({"spec": spec}) == (pytest.approx(2.35), 0.0)


def test_node_row_shows_usage_requests_and_capacity() -> None:
    node = {
        "metadata": {"name": "w1", "labels": {"node-role.kubernetes.io/control-plane": ""}},
        "spec": {"unschedulable": True, "taints": [{"key": "a", "value": "b", "effect": "NoSchedule"}]},
        "status": {
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}],
        },
    }
    running = pod({"phase": "Running", **container(ready=True)}, nodeName="w1")
    row = rows.node_row(node, [running, pod({"phase": "Succeeded"})], (1.5, 2.0))
    assert (row["has"], row["asked"], row["uses"]) == (
        [4.0, 8.0 * 1024**3],
        [0.25, 1024.0**3],
        [1.5, 2.0],
    )
    assert (row["roles"], row["taints"], row["tone"]) == (["control-plane"], ["a=b:NoSchedule"], "warn")
    assert (row["why"], row["pods"], row["room"], row["cordoned"]) == ("DiskPressure", 1, 110, True)


def test_events_of_both_api_styles_are_sorted_newest_first() -> None:
    old = {"metadata": {"name": "a"}, "lastTimestamp": "2026-12-21T07:00:00Z", "message": "old", "count": 3}
    new = {
        "metadata": {"name": "b"},
        "eventTime": "2026-12-21T07:30:00.000000Z",
        "series": {"count": 7, "lastObservedTime": "2026-12-21T07:59:00.000000Z"},
        "regarding": {"kind": "Pod", "name": "web"},
        "note": "new",
        "type": "Warning",
    }
    first, second = events.to_rows([old, new])
    assert (first["text"], first["count"], first["name"]) == ("new", 7, "web")
    assert (second["text"], second["count"]) == ("old", 3)


def test_failed_pods_do_not_count_towards_a_nodes_requests() -> None:
    crashing = pod({"phase": "Running", **container(waiting={"reason": "CrashLoopBackOff"})})
    evicted = pod({"phase": "Failed", "reason": "Evicted"})
    row = rows.node_row({"metadata": {"name": "w1"}, "spec": {}}, [crashing, evicted], None)
    assert (row["pods"], row["asked"]) == (1, [0.25, 1024.0**3])


@pytest.mark.parametrize("state", [{"waiting": {"reason": "CrashLoopBackOff"}}, {"running": {}}])
def test_a_crash_shows_that_it_was_an_oom_kill(state: dict[str, Any]) -> None:
    status = {"phase": "Running", **container(**state)}
    status["containerStatuses"][0]["lastState"] = {"terminated": {"reason": "OOMKilled", "exitCode": 137}}
    row = pod(status, nodeName="w1", containers=[{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}])
    assert row["why"] == "container c ran out of memory (OOMKilled); its limit is 64Mi"


def test_an_old_pod_that_is_deleted_is_not_flagged_within_its_grace_period() -> None:
    metadata = {"uid": "u", "name": "web", "namespace": "shop", "creationTimestamp": "2026-01-01T00:00:00Z"}
    deleted = {"metadata": metadata | {"deletionTimestamp": "2026-12-21T08:00:20Z"}, "spec": {}}
    assert [rows.pod_row(deleted, None, now)["tone"] for now in (NOW, NOW + 60)] == ["busy", "warn"]


def test_event_filter_cannot_guess_a_value_from_a_vault() -> None:
    vault_values.add(["hunter2-secret"])
    try:
        found = events.to_rows([{"metadata": {"name": "e"}, "message": "bad password hunter2-secret"}])
    finally:
        vault_values.forget()
    counts = [events.select(found, events.Query(filter=text))["matching"] for text in ("password", "hunter")]
    assert counts == [1, 0]


def test_row_of_a_healthy_pod_is_computed_once_for_each_version(monkeypatch) -> None:
    computed, pod_row, cache = [], rows.pod_row, rows.PodRowCache()
    monkeypatch.setattr(rows, "pod_row", lambda *it: computed.append(it) or pod_row(*it))
    metadata = {"uid": "u", "name": "web", "namespace": "shop", "creationTimestamp": "2026-12-21T08:00:00Z"}
    starting = {"metadata": metadata, "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Pending"}}
    assert [cache.pod_row(starting, None, NOW + age)["tone"] for age in (0, 600)] == ["busy", "warn"]
    running = starting | {"status": {"phase": "Running", **container(ready=True)}}
    assert [cache.pod_row(running, (cpu, 1), NOW)["uses"] for cpu in (1, 2)] == [[1, 1], [2, 1]]
    assert len(computed) == 3 and cache.pod_row(starting, None, NOW)["tone"] == "busy"
