"""The toleration operators Gt and Lt belong to a disabled feature, but stored objects keep working."""

from typing import Any

import pytest

from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object

TEMPLATE = "spec.template.spec"
KINDS = {
    "pods": "spec",
    "podtemplates": "template.spec",
    "replicationcontrollers": TEMPLATE,
    "deployments.apps": TEMPLATE,
    "replicasets.apps": TEMPLATE,
    "statefulsets.apps": TEMPLATE,
    "daemonsets.apps": TEMPLATE,
    "jobs.batch": TEMPLATE,
    "cronjobs.batch": f"spec.jobTemplate.{TEMPLATE}",
    "runtimeclasses.node.k8s.io": "scheduling",
}


def _with_toleration_operators(kind: str, *operators: str) -> dict[str, Any]:
    obj = holder = valid_object(kind)
    for field in KINDS[kind].split("."):
        holder = holder.setdefault(field, {})
    holder["tolerations"] = [{"key": "tier", "operator": operator, "value": "4"} for operator in operators]
    strategy_of(kind).default(obj)
    return obj


def _operator_errors(errors: list[Any]) -> list[str]:
    return [f"{error.field} {error.reason}" for error in errors if error.field.endswith(".operator")]


@pytest.mark.parametrize("kind", KINDS)
def test_toleration_gt_lt_operators_are_rejected_unless_already_stored(kind: str) -> None:
    strategy, new = strategy_of(kind), _with_toleration_operators(kind, "Equal", "Gt")
    rejected = [f"{KINDS[kind]}.tolerations[1].operator FieldValueNotSupported"]
    assert _operator_errors(strategy.validate(new)) == rejected
    assert (
        _operator_errors(strategy.validate_update(new, _with_toleration_operators(kind, "Equal"))) == rejected
    )
    assert (
        _operator_errors(strategy.validate_update(new, _with_toleration_operators(kind, "Equal", "Lt"))) == []
    )


@pytest.mark.parametrize(("api_version", "errors"), [("apps/v1", 0), ("example.com/v1", 1)])
def test_stored_workload_with_gt_lt_tolerations_can_still_create_pods(api_version: str, errors: int) -> None:
    pod = _with_toleration_operators("pods", "Gt")
    owner = {"apiVersion": api_version, "kind": "ReplicaSet", "name": "web", "uid": "1", "controller": True}
    pod["metadata"]["ownerReferences"] = [owner]
    assert len(_operator_errors(strategy_of("pods").validate(pod))) == errors
