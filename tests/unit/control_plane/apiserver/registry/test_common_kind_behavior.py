"""Validation common to built-in kinds: names, finalizers, status and tolerated existing errors."""

from typing import Any

import pytest

from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.validation import kinds
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object
from tests.unit.control_plane.apiserver.registry.pod_objects import error_strings


def strategy_with_shared_checks(name: str) -> Strategy:
    resource, _, group = name.partition(".")
    return kinds.with_shared_validation((group, resource), strategy_of(name))


@pytest.mark.parametrize(
    ("kind", "name", "refused"),
    [
        ("services", "3scale", False),
        ("services", "a.b", True),
        ("poddisruptionbudgets.policy", "Front_End", False),
        ("poddisruptionbudgets.policy", "a/b", True),
        ("configmaps", "Front", True),
    ],
)
def test_object_names_are_validated_per_kind(kind: str, name: str, refused: bool) -> None:
    assert bool(strategy_with_shared_checks(kind).check_name(name, False)) is refused


@pytest.mark.parametrize(
    ("kind", "prefix", "refused"),
    [
        ("pods", "Bad_Name!", True),
        ("deployments.apps", "Bad_Name!", False),
        ("deployments.apps", "a/b", True),
        ("configmaps", "Bad_Name!", True),
        ("persistentvolumes", "a/b", True),
    ],
)
def test_generate_name_is_revalidated_on_update_per_kind(kind: str, prefix: str, refused: bool) -> None:
    check = strategy_with_shared_checks(kind).check_name_again
    assert check is not None
    assert bool(check(prefix, True)) is refused


_UNQUALIFIED = "name is neither a standard finalizer name nor is it fully qualified"


@pytest.mark.parametrize(
    ("kind", "finalizers", "wanted"),
    [
        ("configmaps", ["orphan", "kubernetes", "example.com/a"], []),
        ("configmaps", ["mine"], [f'metadata.finalizers[0]: Invalid value: "mine": {_UNQUALIFIED}']),
        ("deployments.apps", ["a/b", "x"], [f'metadata.finalizers[1]: Invalid value: "x": {_UNQUALIFIED}']),
        ("leases.coordination.k8s.io", ["mine"], []),
        ("poddisruptionbudgets.policy", ["mine"], []),
    ],
)
def test_finalizers_must_be_domain_qualified(kind: str, finalizers: list[str], wanted: list[str]) -> None:
    strategy, obj = strategy_with_shared_checks(kind), valid_object(kind, {"metadata.finalizers": finalizers})
    # A strategy that was completed before says the same twice.
    assert list(dict.fromkeys(error_strings(strategy.validate(obj)))) == wanted
    assert list(dict.fromkeys(error_strings(strategy.validate_update(obj, valid_object(kind))))) == wanted
    assert error_strings(strategy.validate_update(obj, obj)) == []


#: Kind, what was stored wrong, what is wrong anew, what is said of that.
OLD_FAULTS: list[tuple[str, dict[str, Any], dict[str, Any], list[str]]] = [
    (
        "networkpolicies.networking.k8s.io",
        {"spec.ingress": [{"from": [{"ipBlock": {"cidr": "10.1.2.3/8"}}]}]},
        {"spec.egress": [{"to": [{"ipBlock": {"cidr": "10.1.2.4/8"}}]}]},
        ['spec.egress[0].to[0].ipBlock.cidr: Invalid value: "10.1.2.4/8": must not have bits set beyond'],
    ),
    (
        "endpoints",
        {"subsets": [{"addresses": [{"ip": "010.0.0.1"}]}]},
        {"subsets": [{"addresses": [{"ip": "010.0.0.1"}]}, {"addresses": [{"ip": "x"}]}]},
        ['subsets[1].addresses[0].ip: Invalid value: "x": must be a valid IP address'],
    ),
    (
        "limitranges",
        {"spec.limits": [{"type": "Odd"}]},
        {"spec.limits": [{"type": "Other"}]},
        ["spec.limits[0].type: Invalid value: "],
    ),
]


@pytest.mark.parametrize(
    ("kind", "old", "new", "wanted"), [pytest.param(*row, id=row[0]) for row in OLD_FAULTS]
)
def test_update_tolerates_errors_already_in_stored_object(
    kind: str, old: dict[str, Any], new: dict[str, Any], wanted: list[str]
) -> None:
    strategy, stored = strategy_with_shared_checks(kind), valid_object(kind, old)
    assert error_strings(strategy.validate(stored)) != []
    assert (
        error_strings(strategy.validate_update({**stored, "metadata": {"labels": {"a": "b"}}}, stored)) == []
    )
    messages = error_strings(strategy.validate_update(valid_object(kind, {**old, **new}), stored))
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=False)] == wanted


@pytest.mark.parametrize(
    ("kind", "status", "wanted"),
    [
        (
            "horizontalpodautoscalers.autoscaling",
            {"currentReplicas": -1},
            ["status.currentReplicas: Invalid value: -1: must be greater than or equal to 0"],
        ),
        (
            "poddisruptionbudgets.policy",
            {"expectedPods": -1, "conditions": [{"type": "A", "status": "Yes", "reason": "1"}]},
            [
                'status.conditions[0].status: Unsupported value: "Yes": supported values: "False", "True"',
                "status.conditions[0].lastTransitionTime: Required value",
                'status.conditions[0].reason: Invalid value: "1": a condition reason must start with',
                "status.expectedPods: Invalid value: -1: must be greater than or equal to 0",
            ],
        ),
    ],
)
def test_status_is_validated_per_kind(kind: str, status: dict[str, Any], wanted: list[str]) -> None:
    messages = error_strings(
        strategy_with_shared_checks(kind).validate_status(
            valid_object(kind, {"status": status}), valid_object(kind)
        )
    )
    assert [text[: len(start)] for text, start in zip(messages, wanted, strict=True)] == wanted
