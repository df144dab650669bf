"""Parses label and field selectors for selector-based authorization.

Requirements are ANDed, so it is safe to drop an unknown one: the request then needs broader permissions.

Source: k8s.io/apiserver/pkg/endpoints/filters/authorization.go, kubernetes/pkg/registry/authorization/util,
KEP-4601.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from control_plane.api import selectors
from control_plane.api.meta import Object
from control_plane.api.selectors import Requirement
from control_plane.apiserver.authorization.interface import AuthorizationAttributes

_OPERATOR_NAMES = {
    "=": "In",
    "In": "In",
    "!=": "NotIn",
    "NotIn": "NotIn",
    "Exists": "Exists",
    "DoesNotExist": "DoesNotExist",
}


def field_requirements(attributes: AuthorizationAttributes) -> tuple[Requirement, ...]:
    if attributes.field_requirements is not None:
        return attributes.field_requirements
    if not attributes.field_selector:
        return ()
    try:
        return _parse_field_selector(attributes.field_selector)
    except selectors.SelectorError:
        return ()


def label_requirements(attributes: AuthorizationAttributes) -> tuple[Requirement, ...]:
    if attributes.label_requirements is not None:
        return attributes.label_requirements
    if not attributes.label_selector:
        return ()
    try:
        return selectors.parse_labels(attributes.label_selector).requirements
    except selectors.SelectorError:
        return ()


def to_review_requirements(requirements: Iterable[Requirement]) -> list[Object]:
    """Formats requirements for an access review, omitting unsupported operators."""
    return [
        {
            "key": requirement.key,
            "operator": _OPERATOR_NAMES[requirement.operator],
            "values": sorted({*requirement.values}),
        }
        if requirement.operator not in ("Exists", "DoesNotExist")
        else {"key": requirement.key, "operator": requirement.operator}
        for requirement in requirements
        if requirement.operator in _OPERATOR_NAMES
    ]


def parse_review_field_selector(
    selector: Mapping[str, Any] | None,
) -> tuple[tuple[Requirement, ...] | None, bool]:
    """Requirements of a ``fieldSelector`` in an access review, and whether something was not understood."""
    if selector is None:
        return None, False
    raw = selector.get("rawSelector") or ""
    raw_requirements = selector.get("requirements") or ()
    if raw and not raw_requirements:
        try:
            return _parse_field_selector(raw), False
        except selectors.SelectorError:
            return (), True
    requirements: list[Requirement] = []
    for item in raw_requirements:
        operator, values = item.get("operator") or "", tuple(item.get("values") or ())
        if operator in ("In", "NotIn") and len(values) == 1:
            requirements.append(Requirement(item.get("key") or "", "=" if operator == "In" else "!=", values))
    return tuple(requirements), len(requirements) < len(raw_requirements)


def parse_review_label_selector(
    label_selector: Mapping[str, Any] | None,
) -> tuple[tuple[Requirement, ...] | None, bool]:
    """Like ``parse_review_field_selector``, for a ``labelSelector``."""
    if label_selector is None:
        return None, False
    raw = label_selector.get("rawSelector") or ""
    raw_requirements = label_selector.get("requirements") or ()
    if raw and not raw_requirements:
        try:
            return selectors.parse_labels(raw).requirements, False
        except selectors.SelectorError:
            return (), True
    requirements: list[Requirement] = []
    for item in raw_requirements:
        try:
            selector = selectors.from_label_selector({"matchExpressions": [item]})
        except selectors.SelectorError:
            continue
        requirements.extend(selector.requirements)
    return tuple(requirements), len(requirements) < len(raw_requirements)


def _parse_field_selector(text: str) -> tuple[Requirement, ...]:
    """Parses a field selector into requirements.

    Raises: SelectorError.
    """
    return tuple(
        Requirement(requirement.field, requirement.operator, (requirement.value,))
        for requirement in selectors.parse_fields(text).requirements
    )
