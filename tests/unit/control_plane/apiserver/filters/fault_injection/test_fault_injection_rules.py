from typing import Any

import msgspec
import pytest

from control_plane.apiserver.filters.fault_injection import rules
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base.flags import UsageError


def _request(user: str = "alice", agent: str = "kopf/1", **info: Any) -> rules.Request:
    fields = {"verb": "update", "resource": "deployments", "group": "apps", "namespace": "shop", **info}
    return rules.Request(RequestInfo(is_resource_request=True, path="/", **fields), UserInfo(user), agent)


def _rules(*specs: dict[str, Any], seed: int = 1) -> list[rules.ActiveRule]:
    document = msgspec.json.encode({"rules": [{"refuse": 500, **rule} for rule in specs], "seed": seed})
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
def test_fault_rule_matches_requests_by_its_filters(rule: dict[str, Any], matches: bool) -> None:
    assert _rules(rule)[0].matches_request(_request()) is matches


def test_fault_rules_skip_system_components_unless_named() -> None:
    generic, explicit = _rules({}, {"users": ["system:kube-*"]})
    scheduler = _request("system:kube-scheduler")
    assert (generic.matches_request(scheduler), explicit.matches_request(scheduler)) == (False, True)


def test_fault_rule_honors_after_and_count_fields() -> None:
    (rule,) = _rules({"after": 1, "count": 2})
    assert [rule.should_inject(_request()) for _ in range(5)] == [False, True, True, False, False]
    assert (rule.matched_count, rule.injected_count) == (5, 2)


def test_fault_rule_probability_is_independent_of_other_rules() -> None:
    single = _rules({"probability": 0.5})[0]
    combined = _rules({"probability": 0.5}, {"probability": 0.1})[0]
    assert [single.should_inject(_request()) for _ in range(50)] == [
        combined.should_inject(_request()) for _ in range(50)
    ]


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
def test_invalid_fault_rule_is_rejected(text: str, message: str) -> None:
    with pytest.raises(UsageError) as raised:
        rules.parse(text.encode(), "x")
    assert message in str(raised.value)
