"""Names the accepted difference between two outcomes of a request."""

import json
import re
from typing import Any

from tests.parity.custom_resources import scenarios, schemas

_NOT_EVALUATED = re.compile(r" evaluating rule: |call arguments did not match")
_NOT_CONVERTED = re.compile(r"Invalid (date-time|byte) formatted string|invalid data, expected")
_NOT_DECODED = re.compile(
    r"^patch: |typed patch object|cannot be handled as|typed live object|compiler initialization"
)
_DEFAULT_WITH_FORMAT = re.compile(r'\.default: Invalid value: "\w*":  in body must be of type (date|int32)')
_SKIPPED_RULES = "some validation rules were not checked"


def explain(ours: dict[str, Any], name: str, expected: dict[str, Any], actual: dict[str, Any]) -> str | None:
    """``ours`` has all our outcomes, including the stored objects."""
    if name.startswith(("cases", "format")):
        return None
    expected_errors, actual_errors = set(expected.get("errors", ())), set(actual.get("errors", ()))
    if expected["code"] == 0:
        return "crd-request-panics"
    if any(map(_NOT_CONVERTED.search, expected_errors)):
        return "cel-converts-more-values"
    if min(expected["code"], actual["code"]) >= 400:
        if any(map(_NOT_DECODED.search, expected_errors | actual_errors)):
            return "custom-resource-error-text"
        if _without_wording(expected_errors) == _without_wording(actual_errors):
            return "custom-resource-error-text"
    scenario, verb, *target = name.split()
    has_one_owner_list = [] in (expected.get("owners"), actual.get("owners"))
    if has_one_owner_list and expected | {"owners": []} == actual | {"owners": []}:
        return "owners-of-mistyped-object"
    if any(map(_DEFAULT_WITH_FORMAT.search, expected_errors)) or _has_mistyped_default(expected, actual):
        return "format-of-default"
    if verb not in ("merge", "apply", "replace"):
        return None
    stored = ours[f"{scenario} get {target[0]}"].get("object")
    if actual.get("object") == stored and expected.get("object", stored) == stored:
        return "unchanged-update-is-valid"
    if actual_errors < expected_errors and all(
        "oldSelf.value()" in error for error in expected_errors - actual_errors
    ):
        return "optional-old-value-keeps-types"
    only_missing_keys = all("no such key: " in error for error in expected_errors - actual_errors)
    if actual_errors < expected_errors and only_missing_keys and ": null" in json.dumps(stored):
        return "ratcheting-ignores-unknown-fields"
    crd, requests = scenarios.generate(scenario)
    [body] = (request.body for request in requests if f"{scenario} {request.label}" == name)
    if verb == "apply" and ": null" in json.dumps(body):
        return "apply-drops-nulls"
    root = crd["spec"]["versions"][1]["schema"]["openAPIV3Schema"]
    has_more_errors = _without_wording(actual_errors) < _without_wording(expected_errors)
    skips_rules = any(_SKIPPED_RULES in error for error in expected_errors - actual_errors)
    if (has_more_errors or skips_rules) and _has_unmatched_part(root, stored):
        return "ratcheting-ignores-unknown-fields"
    return None


def _has_mistyped_default(expected: dict[str, Any], actual: dict[str, Any]) -> bool:
    """With a format, upstream takes a string or a list for a default of any type."""
    has_format = any("unrecognized format" in warning for warning in expected.get("warnings", ()))
    return has_format and any(".default: " in error for error in actual.get("errors", ()))


def _without_wording(errors: set[str]) -> set[str]:
    """Keeps only the field of an error in a rule's evaluation, and drops large numbers."""
    return {
        error.partition(":")[0] if _NOT_EVALUATED.search(error) else re.sub(r"[\d.]{10,}(e\+\d+)?", "", error)
        for error in errors
        if "Unsupported value: 1.5" not in error  # Upstream rounds it for an enum of integers.
    }


def _has_unmatched_part(schema: Any, value: Any) -> bool:
    """Whether the value has a field without a schema, or an item of a map list without its own key."""
    if schema.get(schemas.PRESERVE) and "type" not in schema:
        return True
    if isinstance(value, dict):
        fields, others = schema.get("properties", {}), schema.get("additionalProperties")
        children = [(fields.get(name, others), child) for name, child in value.items()]
        return any(
            not isinstance(field, dict) or _has_unmatched_part(field, child) for field, child in children
        )
    if not isinstance(value, list):
        return False
    keys = [
        repr([item.get(key) for key in schema.get(schemas.MAP_KEYS, ())])
        for item in value
        if schemas.MAP_KEYS in schema
    ]
    return (
        len(set(keys)) < len(keys)
        or any(key.startswith("[None") for key in keys)
        or any(_has_unmatched_part(schema.get("items", {}), item) for item in value)
    )
