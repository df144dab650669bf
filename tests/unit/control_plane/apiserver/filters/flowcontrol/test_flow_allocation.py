"""How seats are shared and lent, and which FlowSchema a request matches."""

from typing import Any

import pytest

from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import flow_control, flow_control_objects
from control_plane.apiserver.filters.flowcontrol import allocation, schemas
from control_plane.apiserver.filters.flowcontrol.retry_after import DroppedRequests
from control_plane.apiserver.registry.validation import flow_control as validation
from control_plane.apiserver.request import RequestInfo, UserInfo

_SCHEMAS = schemas.sort_by_precedence(schemas.FlowSchema(obj) for obj in flow_control_objects.SCHEMAS)


def _request_info(verb: str = "get", resource: str = "pods", **fields: Any) -> RequestInfo:
    return RequestInfo(
        is_resource_request=True, path="", verb=verb, resource=resource, version="v1", **fields
    )


def _user(name: str, *groups: str) -> UserInfo:
    return UserInfo(name, groups=(*groups, "system:authenticated"))


@pytest.mark.parametrize(
    ("user", "info", "expected"),
    [
        pytest.param(_user("admin", "system:masters"), _request_info(), "exempt", id="masters"),
        pytest.param(
            _user("system:node:a", "system:nodes"), _request_info(namespace="a"), "system-nodes", id="node"
        ),
        pytest.param(
            _user("system:node:a", "system:nodes"),
            _request_info("patch", "nodes", subresource="status"),
            "system-node-high",
            id="node-status",
        ),
        pytest.param(
            _user("system:kube-scheduler"),
            _request_info("update", "leases", group="coordination.k8s.io", namespace="kube-system"),
            "system-leader-election",
            id="scheduler-lease",
        ),
        pytest.param(_user("system:kube-scheduler"), _request_info("list"), "kube-scheduler", id="scheduler"),
        pytest.param(
            _user("system:serviceaccount:kube-system:x", "system:serviceaccounts"),
            _request_info(namespace="a"),
            "kube-system-service-accounts",
            id="system-account",
        ),
        pytest.param(
            _user("system:serviceaccount:a:x", "system:serviceaccounts"),
            _request_info(namespace="a"),
            "service-accounts",
            id="account",
        ),
        pytest.param(_user("alice"), _request_info(), "global-default", id="anybody"),
        pytest.param(
            UserInfo("system:anonymous", groups=("system:unauthenticated",)),
            RequestInfo(is_resource_request=False, path="/livez", verb="get"),
            "probes",
            id="probe",
        ),
    ],
)
def test_requests_match_upstream_default_flow_schemas(
    user: UserInfo, info: RequestInfo, expected: str
) -> None:
    assert next(schema.name for schema in _SCHEMAS if schema.matches(user, info)) == expected


def test_apf_seats_are_allocated_by_demand_within_bounds() -> None:
    claims = [
        allocation.SeatClaim(lowest=5, highest=100, target=90),
        allocation.SeatClaim(lowest=5, highest=100, target=10),
        allocation.SeatClaim(lowest=30, highest=40, target=30),
    ]
    shares, _ = allocation.allocate_seats(100, claims)
    assert sum(shares) == pytest.approx(100)
    assert shares[2] == 30
    assert shares[0] / shares[1] == pytest.approx(9)


def test_apf_seat_lower_bounds_hold_when_total_is_insufficient() -> None:
    claims = [allocation.SeatClaim(lowest=60, highest=100, target=60)] * 2
    assert allocation.allocate_seats(100, claims) == ([60, 60], 0.0)


def test_apf_seat_limits_follow_shares_and_lending_percentages() -> None:
    assert allocation.seat_limits(600, 30, 245, 33, None) == allocation.Limits(74, 50, 674)
    assert allocation.seat_limits(600, 30, 245, 0, 100) == allocation.Limits(74, 74, 148)


def test_apf_seat_demand_is_time_weighted() -> None:
    demand = allocation.SeatDemand(0.0)
    demand.add(4, 5.0)
    demand.add(-2, 7.5)
    statistics = demand.end_period(10.0)
    assert (statistics.high, statistics.average) == (4, 1.5)
    assert statistics.deviation == pytest.approx(1.6583, abs=1e-3)
    assert demand.peak_seats == 2


def test_retry_after_grows_while_many_requests_are_rejected() -> None:
    dropped = DroppedRequests()
    delays = [
        dropped.record_rejection(1 + second + part / 100) for second in range(10) for part in range(100)
    ]
    assert delays[0] == 1 and delays[-1] >= 4
    assert dropped.record_rejection(1000.0) < delays[-1]


@pytest.mark.parametrize("table", [flow_control_objects.SCHEMAS, flow_control_objects.LEVELS])
def test_bootstrap_flow_schemas_and_priority_levels_are_valid(table: tuple[Object, ...]) -> None:
    check = (
        validation.validate_flow_schema
        if table is flow_control_objects.SCHEMAS
        else validation.validate_priority_level
    )
    assert [problem for obj in table for problem in check(obj)] == []


def test_invalid_flow_schema_reports_each_field() -> None:
    obj = {
        "metadata": {"name": "x"},
        "spec": {
            "matchingPrecedence": 1,
            "priorityLevelConfiguration": {"name": "y"},
            "rules": [{"subjects": [{"kind": "User", "group": {"name": "g"}}]}],
        },
    }
    assert [problem.field for problem in validation.validate_flow_schema(obj)] == [
        "spec.matchingPrecedence",
        "spec.rules[0].subjects[0].group",
        "spec.rules[0].subjects[0].user",
        "spec.rules[0]",
    ]


def test_mandatory_apf_objects_are_restored_and_suggested_follow_annotation() -> None:
    desired = flow_control_objects.SUGGESTED_LEVELS[0]
    customized = {**desired, "spec": {"type": "Limited"}, "metadata": {"name": "system", "generation": 2}}
    result = flow_control.reconcile_suggested(customized, desired)
    assert result is not None
    assert result["spec"] == {"type": "Limited"}
    assert result["metadata"]["annotations"] == {flow_control_objects.AUTOUPDATE: "false"}
    untouched = {**customized, "metadata": {"name": "system", "generation": 1}}
    followed = flow_control.reconcile_suggested(untouched, desired)
    assert followed is not None and followed["spec"] == desired["spec"]
    mandatory = flow_control_objects.MANDATORY_LEVELS[1]
    changed = flow_control.reconcile_mandatory({**mandatory, "spec": {"type": "Limited"}}, mandatory)
    assert changed is not None and changed["spec"] == mandatory["spec"]


def test_half_a_lendable_seat_is_rounded_up() -> None:
    assert allocation.seat_limits(5, 1, 1, 50, 50) == allocation.Limits(5, 2, 8)


def test_retry_after_falls_by_a_second_with_each_rare_rejection() -> None:
    dropped = DroppedRequests()
    for tick in range(10_000):
        delay = dropped.record_rejection(1 + tick / 100)
    assert delay == 32
    assert [dropped.record_rejection(1000.0 + second) for second in range(3)] == [31, 30, 29]
