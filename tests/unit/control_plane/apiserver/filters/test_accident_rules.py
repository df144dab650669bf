from __future__ import annotations

from typing import Any

import msgspec
import pytest

from control_plane.apiserver.filters.fault_injection import rules
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base.flags import UsageError


def _request(user: str = "alice", agent: str = "kopf/1", **info: Any) -> rules.Request:
    given = {"verb": "update", "resource": "deployments", "group": "apps", "namespace": "shop", **info}
    return rules.Request(RequestInfo(is_resource_request=True, path="/", **given), UserInfo(user), agent)


def _rules(*given: dict[str, Any], seed: int = 1) -> list[rules.ActiveRule]:
    document = msgspec.json.encode({"rules": [{"refuse": 500, **rule} for rule in given], "seed": seed})
    return rules.RuleSet(rules.parse(document, "test")).rules


@pytest.mark.parametrize(
    ("rule", "matches"),
    [
        ({}, True),
        ({"verbs": ["get", "update"]}, True),
        ({"verbs": ["get"]}, False),
        ({"resources": ["deployments"]}, True),
        ({"resources": ["deployments.apps"]}, True),
        ({"resources": ["deployments.example.com", "deployments/status"]}, False),
        ({"namespaces": ["sh*"]}, True),
        ({"namespaces": ["default"]}, False),
        ({"users": ["alice"], "userAgents": ["kopf*"]}, True),
        ({"users": ["bob"]}, False),
        ({"userAgents": ["kubectl*"]}, False),
    ],
)
def test_a_rule_matches_all_that_it_does_not_exclude(rule: dict[str, Any], matches: bool) -> None:
    assert _rules(rule)[0].concerns(_request()) is matches


def test_the_clusters_own_components_are_spared_unless_they_are_named() -> None:
    plain, named = _rules({}, {"users": ["system:kube-*"]})
    scheduler = _request("system:kube-scheduler")
    assert (plain.concerns(scheduler), named.concerns(scheduler)) == (False, True)


def test_after_and_count_bound_when_it_happens() -> None:
    (rule,) = _rules({"after": 1, "count": 2})
    assert [rule.happens(_request()) for _ in range(5)] == [False, True, True, False, False]
    assert (rule.matched, rule.happened) == (5, 2)


def test_other_rules_do_not_change_a_rules_chances() -> None:
    alone = _rules({"probability": 0.5})[0]
    beside = _rules({"probability": 0.5}, {"probability": 0.1})[0]
    assert [alone.happens(_request()) for _ in range(50)] == [beside.happens(_request()) for _ in range(50)]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("rules: [{refuse: 429, resource: pods}]", "x: unknown field 'rules[0].resource'"),
        (
            "rules: [{refuse: 418}]",
            "x: refuse must be one of 409, 429, 500, 503, 504, not 418 - at `rules[0]`",
        ),
        ("rules: [{verbs: [get]}]", "the rule injects no fault"),
        ("rules: [{refuse: 429, loseAnswer: true}]", "one fault, not refuse and loseAnswer"),
        ("rules: [{delay: 1 s}]", "invalid duration"),
        ("rules: [{delay: 1s, cutWatches: 1s}]", "delay and cutWatches cannot be combined"),
    ],
)
def test_a_wrong_rule_is_refused(text: str, message: str) -> None:
    with pytest.raises(UsageError) as refused:
        rules.parse(text.encode(), "x")
    assert message in str(refused.value)
