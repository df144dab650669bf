"""Validation of ``metav1.Condition``, which newer kinds have in their status.

Source: k8s.io/apimachinery/pkg/apis/meta/v1/validation/validation.go (ValidateConditions).
"""

import re
from collections.abc import Sequence
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_REASON_LENGTH: Final = 1024
_MAX_MESSAGE_LENGTH: Final = 32 * 1024
_REASON: Final = re.compile(r"[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?")
_REASON_TEXT: Final = validation_names.regex_error(
    "a condition reason must start with alphabetic character, optionally followed by a string of "
    "alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'",
    _REASON.pattern,
    "my_name",
    "MY_NAME",
    "MyName",
    "ReasonA,ReasonB",
    "ReasonA:ReasonB",
)


def validate_conditions(items: Sequence[Object] | None, path: str, field_errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, condition in enumerate(items or ()):
        condition_type = condition.get("type") or ""
        if condition_type in seen:
            field_errors.append(errors.field_duplicate(f"{path}[{index}]", condition_type))
        seen.add(condition_type)
        _validate_condition(condition, condition_type, f"{path}[{index}]", field_errors)


def _validate_condition(condition: Object, condition_type: str, path: str, field_errors: FieldErrors) -> None:
    if condition_type:
        common.validate_qualified_name(condition_type, f"{path}.type", field_errors)
    else:
        field_errors.append(errors.field_required(f"{path}.type", "is required"))
    common.validate_required_enum(
        condition.get("status"), ("False", "True", "Unknown"), f"{path}.status", field_errors
    )
    generation = condition.get("observedGeneration") or 0
    if generation < 0:
        text = "must be greater than or equal to zero"
        field_errors.append(errors.field_invalid(f"{path}.observedGeneration", generation, text))
    if not condition.get("lastTransitionTime"):
        field_errors.append(errors.field_required(f"{path}.lastTransitionTime"))
    _validate_reason(condition.get("reason") or "", f"{path}.reason", field_errors)
    if len((condition.get("message") or "").encode()) > _MAX_MESSAGE_LENGTH:
        field_errors.append(errors.field_too_long(f"{path}.message", _MAX_MESSAGE_LENGTH))


def _validate_reason(reason: str, path: str, field_errors: FieldErrors) -> None:
    if not reason:
        field_errors.append(errors.field_required(path))
        return
    if not _REASON.fullmatch(reason):
        field_errors.append(errors.field_invalid(path, reason, _REASON_TEXT))
    if len(reason.encode()) > _MAX_REASON_LENGTH:
        field_errors.append(errors.field_too_long(path, _MAX_REASON_LENGTH))
