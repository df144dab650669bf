"""Validation of StorageVersionMigrations, and of the statuses of DeviceTaintRules and PodGroups."""

from typing import Any

import pytest

from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object

MIGRATIONS = "storageversionmigrations.storagemigration.k8s.io"
TAINT_RULES = "devicetaintrules.resource.k8s.io"


def _conditions(*types: str) -> dict[str, Any]:
    common = {"status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"}
    return {"conditions": [{"type": name, **common} for name in types]}


def _status_errors(name: str, new: dict[str, Any], old: dict[str, Any]) -> list[str]:
    objects = ({"metadata": {"name": "a"}, "status": status} for status in (new, old))
    return [str(error) for error in strategy_of(name).validate_status(*objects)]


@pytest.mark.parametrize("name", [MIGRATIONS, TAINT_RULES, "podgroups.scheduling.k8s.io"])
def test_conditions_are_validated_unless_they_are_already_stored(name: str) -> None:
    duplicate = _conditions("A", "A")
    assert _status_errors(name, duplicate, {}) == ['status.conditions[1]: Duplicate value: "A"']
    assert _status_errors(name, duplicate, duplicate) == []


@pytest.mark.parametrize(
    ("name", "new", "old", "message"),
    [
        (TAINT_RULES, _conditions(*"ABCDEFGHI"), {}, "must have at most 8 items"),
        (MIGRATIONS, {"resourceVersion": "01"}, {}, "resource version is not well formed: 01"),
        (MIGRATIONS, {"resourceVersion": "2"}, {"resourceVersion": "1"}, "field is immutable"),
        (MIGRATIONS, _conditions("Succeeded", "Failed"), {}, "cannot be true at the same time"),
        (
            MIGRATIONS,
            {},
            _conditions("Succeeded"),
            "Success condition cannot be set to false once it is true",
        ),
        (MIGRATIONS, {}, _conditions("Failed"), "Failed condition cannot be set to false once it is true"),
    ],
)
def test_invalid_status_update_is_rejected(
    name: str, new: dict[str, Any], old: dict[str, Any], message: str
) -> None:
    (error,) = _status_errors(name, new, old)
    assert error.endswith(message)


@pytest.mark.parametrize("field", ["spec.resource.resource", "spec.resource.group"])
def test_storage_version_migration_resource_is_validated_unless_stored(field: str) -> None:
    strategy, migration = strategy_of(MIGRATIONS), valid_object(MIGRATIONS, {field: "Not_Valid"})
    assert [error.field for error in strategy.validate(migration)] == [field]
    assert strategy.validate_update(migration, migration) == []
