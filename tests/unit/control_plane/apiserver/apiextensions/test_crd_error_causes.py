"""CRDs with one error each, or nearly so, are rejected with exactly upstream's messages.

definitions.json has one valid CRD, changes to it by JSON pointer (null removes), and the causes and warnings
that upstream's server returns.
"""

import copy
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.apiserver.apiextensions import crd_registry, internal_form
from control_plane.apiserver.registry.strategies import extension
from control_plane.apiserver.registry.validation import objectmeta

_TABLE: dict[str, Any] = json.loads((Path(__file__).parent / "definitions.json").read_text())


def _crd_with_changes(changes: dict[str, Any]) -> dict[str, Any]:
    crd: dict[str, Any] = copy.deepcopy(_TABLE["definition"])
    for pointer, value in changes.items():
        *steps, last = pointer.split("/")[1:]
        node: Any = crd
        for step in steps:
            node = node[int(step)] if isinstance(node, list) else node[step]
        if isinstance(node, list):
            node[int(last) : int(last) + 1] = [value]
        elif value is None:
            node.pop(last, None)
        else:
            node[last] = value
    return crd


def _prepare_crd(crd: dict[str, Any], old: dict[str, Any] | None = None) -> dict[str, Any]:
    strategy = extension.STRATEGIES["apiextensions.k8s.io", "customresourcedefinitions"]
    assert strategy.default is not None
    strategy.default(crd)
    if old is None:
        for prepare in strategy.prepare_create:
            prepare(None, crd)  # type: ignore[arg-type]
    else:
        crd["status"] = copy.deepcopy(old["status"])
        for prepare_update in strategy.prepare_update:
            prepare_update(None, crd, old)  # type: ignore[arg-type]
    return crd


@pytest.mark.parametrize("case", [pytest.param(case, id=case["id"]) for case in _TABLE["cases"]])
def test_invalid_crd_gives_upstream_field_errors(case: dict[str, Any]) -> None:
    """With ``before`` it is an update, in which most existing errors are tolerated."""
    old = _prepare_crd(_crd_with_changes(case["before"])) if "before" in case else None
    new = _prepare_crd(_crd_with_changes(case["changes"]), old)
    if old is None:
        check_name = crd_registry.name_validator_for(new)
        field_errors = objectmeta.validate_object_meta(new["metadata"], False, check_name)
        field_errors += crd_registry.validate(new)
    else:
        field_errors = crd_registry.validate_update(new, old)
    # Upstream goes through maps of fields in any order.
    assert sorted([error.reason, error.field, error.message] for error in field_errors) == case["causes"]
    assert sorted(crd_registry.crd_warnings(new, old)) == case.get("warnings", [])


def test_null_schema_dependency_has_nil_schema_and_property() -> None:
    internal = internal_form.format_schema({"type": "object", "dependencies": {"a": None}})
    assert internal["Dependencies"] == {"a": {"Schema": None, "Property": None}}
