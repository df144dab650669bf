"""Each check accepts a correct history and rejects a broken one."""

from pathlib import Path

import pytest

from tests.chaos import checks, objects
from tests.chaos.history import ControllerWrite, Event, Fault, History, Operation, Stream


def make_operation(
    start: float, verb: str, outcome: str, value: str = "", expected: int = 0, version: int = 0
) -> Operation:
    """An operation that takes one second."""
    return Operation(
        resource="/configmaps", key="register-0", verb=verb, start=start, end=start + 1, outcome=outcome,
        value=value, expected=expected, version=version,
    )  # fmt: skip


CREATED = make_operation(0, "create", "ok", "a", version=1)
UPDATED = make_operation(2, "update", "ok", "b", 1, 2)
UNKNOWN = make_operation(2, "update", "unknown", "b", 1)
OLD, NEW = ("get", "ok", "a", 0, 1), ("get", "ok", "b", 0, 2)


@pytest.mark.parametrize(
    ("operations", "is_legal"),
    [
        pytest.param(
            [UPDATED, make_operation(2, "update", "conflict", "b", 1), make_operation(4, *NEW)],
            True,
            id="one-winner",
        ),
        pytest.param([UPDATED, make_operation(2.5, *OLD)], True, id="concurrent-read"),
        pytest.param([UNKNOWN, make_operation(4, *OLD)], True, id="unknown-write-is-lost"),
        pytest.param(
            [UNKNOWN, make_operation(4, *OLD), make_operation(6, *NEW)], True, id="unknown-write-arrives-late"
        ),
        pytest.param(
            [make_operation(2, "delete", "ok", expected=1), make_operation(4, "get", "not-found")],
            True,
            id="deleted",
        ),
        pytest.param([UPDATED, UPDATED], False, id="two-winners"),
        pytest.param([make_operation(0, "create", "ok", "a", version=1)], False, id="created-twice"),
        pytest.param([make_operation(2, "delete", "ok", expected=1)] * 2, False, id="deleted-twice"),
        pytest.param([UPDATED, make_operation(4, *OLD)], False, id="stale-read"),
        pytest.param(
            [UNKNOWN, make_operation(4, *NEW), make_operation(6, *OLD)], False, id="write-is-undone"
        ),
        pytest.param([make_operation(2, "update", "conflict", "b", 1)], False, id="conflict-without-a-cause"),
        pytest.param(
            [make_operation(2, "update", "rejected", "b", 1), make_operation(4, *NEW)],
            False,
            id="rejected-but-applied",
        ),
        pytest.param([make_operation(2, "get", "not-found")], False, id="object-is-lost"),
    ],
)
def test_linearizability_check_accepts_only_legal_histories(
    operations: list[Operation], is_legal: bool, tmp_path: Path
) -> None:
    violations = list(checks.check_linearizability(History(operations=[CREATED, *operations]), tmp_path))
    assert (not violations, not (tmp_path / "register-0.html").exists()) == (is_legal, is_legal)


@pytest.mark.parametrize(
    ("events", "end", "violation"),
    [
        pytest.param([("ADDED", 1), ("MODIFIED", 2), ("BOOKMARK", 2)], 500, "", id="complete"),
        pytest.param([("ADDED", 1)], 30, "", id="ends-early"),
        pytest.param([("MODIFIED", 2)], 30, "skipped version 1", id="gap"),
        pytest.param([("ADDED", 1), ("BOOKMARK", 3)], 30, "skipped version 2", id="bookmark-is-ahead"),
        pytest.param([("MODIFIED", 2), ("ADDED", 1)], 30, "delivered 1 after 2", id="reordered"),
        pytest.param([("ADDED", 1), ("ADDED", 1)], 30, "delivered 1 after 1", id="repeated"),
        pytest.param([("ADDED", 1)], 100, "stayed open for 97 s", id="silent"),
    ],
)
def test_watch_check_reports_delivery_violations(
    events: list[tuple[str, int]], end: float, violation: str
) -> None:
    delivered = [Event(kind, "register-0", version, time=3) for kind, version in events]
    stream = Stream(resource="/configmaps", version=0, end=end, events=delivered)
    violations = list(
        checks.check_watch_delivery(History(operations=[CREATED, UPDATED], watchers=[[stream]]))
    )
    assert [violation in text for text in violations] == ([True] if violation else [])


def history_with_watch(resource: str, *changes: tuple[str, str, dict]) -> History:
    events = [Event(kind, name, version, fields) for version, (kind, name, fields) in enumerate(changes, 1)]
    return History(watchers=[[Stream(resource=f"/{resource}", version=0, listed=[], events=events)]])


def test_quota_check_counts_concurrent_secrets() -> None:
    full = [("ADDED", str(number), {}) for number in range(objects.QUOTA)]
    added, deleted = ("ADDED", "more", {}), ("DELETED", "0", {})
    assert not list(checks.check_quota(history_with_watch("secrets", *full, deleted, added)))
    assert list(checks.check_quota(history_with_watch("secrets", *full, added, deleted)))


@pytest.mark.parametrize(
    ("resource", "first", "second"),
    [
        ("services", {"clusterIP": "10.96.0.5", "nodePort": 1}, {"clusterIP": "10.96.0.5", "nodePort": 2}),
        ("services", {"clusterIP": "10.96.0.5", "nodePort": 1}, {"clusterIP": "10.96.0.6", "nodePort": 1}),
        ("nodes", {"podCIDR": "10.244.0.0/24"}, {"podCIDR": "10.244.0.0/24"}),
    ],
)
def test_allocation_check_rejects_reuse_before_owner_is_deleted(
    resource: str, first: dict, second: dict
) -> None:
    added, deleted, reused = ("ADDED", "a", first), ("DELETED", "a", first), ("ADDED", "b", second)
    assert not list(checks.check_unique_allocations(history_with_watch(resource, added, deleted, reused)))
    assert list(checks.check_unique_allocations(history_with_watch(resource, added, reused, deleted)))


def pod_event(uid: str, phase: str, *, job: bool = False, node: str = "n", kind: str = "MODIFIED") -> tuple:
    return kind, uid, {"uid": uid, "identity": "x", "job": job, "node": node, "phase": phase}


@pytest.mark.parametrize(
    ("changes", "violation"),
    [
        (
            [
                pod_event("a", "Running"),
                pod_event("a", "Succeeded"),
                pod_event("b", "Running"),
                pod_event("b", "Succeeded"),
            ],
            "",
        ),
        ([pod_event("a", "Failed", job=True), pod_event("b", "Succeeded", job=True)], ""),
        ([pod_event("a", "Running", job=True), pod_event("b", "Running", job=True)], "runs twice"),
        (
            [pod_event("a", "Running"), pod_event("a", "Running", kind="DELETED"), pod_event("b", "Running")],
            "runs twice",
        ),
        ([pod_event("a", "Succeeded", job=True), pod_event("b", "Succeeded", job=True)], "succeeded twice"),
        ([pod_event("a", "Pending"), pod_event("a", "Pending", node="other")], "moved from n to other"),
    ],
)
def test_pods_run_once_check_reports_duplicate_runs(changes: list[tuple], violation: str) -> None:
    violations = list(checks.check_pods_run_once(history_with_watch("pods", *changes)))
    assert [violation in text for text in violations] == ([True] if violation else [])


def test_single_leader_check_requires_lease_change_between_writers() -> None:
    turns = [(0, "a"), (30, "b"), (60, "a"), (90, "b")]
    writes = [ControllerWrite(time + 1, "system:kube-scheduler", holder) for time, holder in turns]
    events = [Event("MODIFIED", "kube-scheduler", 0, {"holder": holder}, time) for time, holder in turns]
    elections = [[Stream(resource=objects.LEASES, version=0, events=events)]]
    assert not list(checks.check_single_leader(History(controller_writes=writes, watchers=elections)))
    assert list(checks.check_single_leader(History(controller_writes=writes)))


def test_write_outage_is_measured_only_while_majority_is_healthy() -> None:
    probes = [
        Operation(resource="", key="probe", verb="patch", start=time, end=time, outcome=outcome)
        for time, outcome in ((1, "ok"), (20, "unknown"), (31, "ok"), (99, "ok"))
    ]
    faults = [
        Fault(name="partition", start=2, end=30),
        Fault(name="kill", start=40, end=90, keeps_majority=False),
    ]
    history = History(operations=probes, faults=faults, start=0, end=100)
    assert [seconds for seconds, _ in checks.write_gaps(history)] == [30, 1, 1]
    assert (
        len(list(checks.check_availability(history, 25))),
        len(list(checks.check_availability(history, 35))),
    ) == (
        1,
        0,
    )


def test_chaos_checks_report_missing_recovery_and_empty_history(tmp_path: Path) -> None:
    assert checks.find_violations(History(unrecovered=["a Job hangs"]), tmp_path) == [
        "after the last fault, a Job hangs"
    ]
    assert "a watch of pods" in checks.missing_coverage(History())
