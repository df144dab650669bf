"""Small checks that many kinds share.

Source: kubernetes/kubernetes pkg/apis/core/validation, k8s.io/apimachinery/pkg/apis/meta/v1/validation.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any

from control_plane.api import errors, internal_types, memo, quantity, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import objectmeta

_INDEX = re.compile(r"\[\d+\]")
NOT_NEGATIVE = "must be greater than or equal to 0"
IMMUTABLE = "field is immutable"
#: The field path for errors about a whole object.
WHOLE_OBJECT = "[]"
_MAX_DRIVER_NAME_LENGTH = 63
PROTOCOLS = ("SCTP", "TCP", "UDP")

type FieldErrors = list[FieldError]


def newly_introduced_errors(check: Callable[[Object], FieldErrors], new: Object, old: Object) -> FieldErrors:
    """Returns the errors of the new object that the old one did not have.

    Validation gets stricter over time, and stored objects must stay updatable. List indexes are ignored in
    the comparison.
    """
    return drop_preexisting_errors(check(new), lambda: check(old))


def drop_preexisting_errors(field_errors: FieldErrors, before: Callable[[], FieldErrors]) -> FieldErrors:
    """Drops the errors that ``before`` also returns. It is only called if there are errors."""
    if not field_errors:
        return field_errors
    preexisting_errors = {(_INDEX.sub("", error.field), error.message) for error in before()}
    return [
        error
        for error in field_errors
        if (_INDEX.sub("", error.field), error.message) not in preexisting_errors
    ]


def validate_required_enum(value: Any, choices: Iterable[str], path: str, field_errors: FieldErrors) -> None:
    """Required, and one of the choices (which are shown as given)."""
    if not value:
        field_errors.append(errors.field_required(path))
    elif value not in choices:
        field_errors.append(errors.field_not_supported(path, value, choices))


def validate_enum(value: str | None, choices: Iterable[str], path: str, field_errors: FieldErrors) -> None:
    """Requires one of the choices. An empty string is reported as unsupported instead of missing."""
    if value is None:
        field_errors.append(errors.field_required(path))
    else:
        validate_optional_enum(value, choices, path, field_errors)


def validate_optional_enum(value: Any, choices: Iterable[str], path: str, field_errors: FieldErrors) -> None:
    if value is not None and value not in choices:
        field_errors.append(errors.field_not_supported(path, value, choices))


def validate_non_negative(value: Any, path: str, field_errors: FieldErrors) -> None:
    if isinstance(value, int) and value < 0:
        field_errors.append(errors.field_invalid(path, value, NOT_NEGATIVE))


def validate_non_negative_fields(
    holder: Object, names: Iterable[str], path: str, field_errors: FieldErrors
) -> None:
    for name in names:
        value = holder.get(name)
        if value is not None and value < 0:
            field_path = f"{path}.{name}" if path else name
            field_errors.append(errors.field_invalid(field_path, value, NOT_NEGATIVE))


@memo.bounded_cache(16_384)
def dns_label_problems(text: str) -> tuple[str, ...]:
    return tuple(validation_names.is_dns1123_label(text))


@memo.bounded_cache(16_384)
def dns_subdomain_problems(text: str) -> tuple[str, ...]:
    return tuple(validation_names.is_dns1123_subdomain(text))


@memo.bounded_cache(16_384)
def qualified_name_problems(text: str) -> tuple[str, ...]:
    return tuple(validation_names.is_qualified_name(text))


@memo.bounded_cache(16_384)
def port_name_problems(text: str) -> tuple[str, ...]:
    return tuple(validation_names.is_port_name(text))


def validate_dns_label(text: str, path: str, field_errors: FieldErrors) -> None:
    for message in dns_label_problems(text):
        field_errors.append(errors.field_invalid(path, text, message))


def validate_dns_subdomain(text: str, path: str, field_errors: FieldErrors) -> None:
    for message in dns_subdomain_problems(text):
        field_errors.append(errors.field_invalid(path, text, message))


def validate_qualified_name(text: str, path: str, field_errors: FieldErrors) -> None:
    for message in qualified_name_problems(text):
        field_errors.append(errors.field_invalid(path, text, message))


def validate_path_segments(
    holder: Object, fields: Iterable[str], path: str, field_errors: FieldErrors
) -> None:
    """Requires the fields to be set and to be valid URL path segments."""
    for field in fields:
        text = holder.get(field) or ""
        if not text:
            field_errors.append(errors.field_required(f"{path}.{field}"))
        else:
            for message in validation_names.is_path_segment_name(text):
                field_errors.append(errors.field_invalid(f"{path}.{field}", text, message))


def validate_hostname(text: str | None, path: str, field_errors: FieldErrors) -> None:
    """Validates a load balancer's optional hostname."""
    if text:
        validate_dns_subdomain(text, path, field_errors)
        if validation_names.parse_ip(text) is not None:
            field_errors.append(errors.field_invalid(path, text, "must be a DNS name, not an IP address"))


def validate_domain_prefixed_path(text: str, path: str, field_errors: FieldErrors) -> None:
    """Validates a path such as ``acme.io/foo``."""
    host, slash, suffix = text.partition("/")
    if not text:
        field_errors.append(errors.field_required(path))
    elif not slash or not host or not suffix:
        detail = 'must be a domain-prefixed path (such as "acme.io/foo")'
        field_errors.append(errors.field_invalid(path, text, detail))
    else:
        validate_dns_subdomain(host, path, field_errors)
        for message in validation_names.is_http_path(suffix):
            field_errors.append(errors.field_invalid(path, suffix, message))


def validate_path_no_backsteps(text: str, path: str, field_errors: FieldErrors) -> None:
    if ".." in text and ".." in text.split("/"):
        field_errors.append(errors.field_invalid(path, text, "must not contain '..'"))


def validate_local_descending_path(text: str, path: str, field_errors: FieldErrors) -> None:
    """A path that stays below the directory it is relative to."""
    if text.startswith("/"):
        field_errors.append(errors.field_invalid(path, text, "must be a relative path"))
    validate_path_no_backsteps(text, path, field_errors)


def validate_volume_file_path(text: str, path: str, field_errors: FieldErrors) -> None:
    """Validates a file path in a volume. Names that start with two dots are reserved for the kubelet."""
    validate_local_descending_path(text, path, field_errors)
    if text.startswith("..") and not text.startswith("../"):
        field_errors.append(errors.field_invalid(path, text, "must not start with '..'"))


def validate_driver_name(name: str, path: str, field_errors: FieldErrors) -> None:
    """Validates the name of a CSI or DRA driver."""
    if not name:
        field_errors.append(errors.field_required(path))
    if len(name.encode()) > _MAX_DRIVER_NAME_LENGTH:
        field_errors.append(errors.field_too_long(path, _MAX_DRIVER_NAME_LENGTH))
    for message in validation_names.is_dns1123_subdomain(name.lower()) if name else ():
        field_errors.append(errors.field_invalid(path, name, message))


def validate_driver_name_declarative(name: str, path: str, field_errors: FieldErrors) -> None:
    """Validates a driver name with the messages of upstream's declarative validation."""
    if not name:
        field_errors.append(errors.field_required(path))
        return
    for message in validation_names.is_dns1123_subdomain_caseless(name):
        field_errors.append(errors.field_invalid(path, name, message))
    if len(name) > _MAX_DRIVER_NAME_LENGTH:
        field_errors.append(errors.field_too_long(path, _MAX_DRIVER_NAME_LENGTH, "characters"))


def validate_port_number_or_name(value: Any, path: str, field_errors: FieldErrors) -> None:
    if isinstance(value, int):
        for message in validation_names.is_port_number(value):
            field_errors.append(errors.field_invalid(path, value, message))
    else:
        for message in port_name_problems(value or ""):
            field_errors.append(errors.field_invalid(path, value or "", message))


def validate_immutable(new: Any, old: Any, path: str, field_errors: FieldErrors, kind: str = "any") -> None:
    """Reports a changed value. ``kind`` is upstream's type of a non-scalar (see ``internal_types``)."""
    if new != old:
        field_errors.append(internal_types.field_invalid(path, kind, new, IMMUTABLE))


def validate_immutable_field(
    new: Object, old: Object, name: str, path: str, field_errors: FieldErrors, kind: str = "any"
) -> None:
    """Reports a changed field, treating empty and missing values as equal."""
    if new.get(name) or old.get(name):
        validate_immutable(new.get(name), old.get(name), f"{path}.{name}", field_errors, kind)


_INT_OR_PERCENT_MESSAGE = "must be an integer or percentage (e.g '5%')"
_MAX_DIGITS = 18


def parse_non_negative_int(text: str) -> int | None:
    """Parses up to 18 ASCII digits, or returns None."""
    is_valid = text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
    return int(text) if is_valid else None


def validate_int_or_percent(value: Any, path: str, field_errors: FieldErrors) -> None:
    """A non-negative int-or-percent."""
    if isinstance(value, str):
        for message in validation_names.is_percent(value):
            field_errors.append(errors.field_invalid(path, value, message))
    else:
        validate_non_negative(value, path, field_errors)


def validate_at_most_100_percent(value: Any, path: str, field_errors: FieldErrors) -> None:
    if not isinstance(value, str) or validation_names.is_percent(value):
        return
    percent = parse_non_negative_int(value[:-1].lstrip("0") or "0")
    if percent is None or percent > 100:
        field_errors.append(errors.field_invalid(path, value, "must not be greater than 100%"))


def is_zero(value: Any) -> bool:
    """Whether an int-or-percent is zero. As upstream, an invalid string counts as zero."""
    if not isinstance(value, str):
        return not value
    return not parse_non_negative_int(value.removesuffix("%"))


_SELECTOR_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist")


SELECTOR = "*v1.LabelSelector"


def validate_label_selector(selector: Object | None, path: str, field_errors: FieldErrors) -> None:
    """A ``metav1.LabelSelector``."""
    if not selector:
        return
    objectmeta.validate_labels(selector.get("matchLabels"), f"{path}.matchLabels", field_errors)
    for index, expression in enumerate(selector.get("matchExpressions") or ()):
        _validate_selector_requirement(expression, f"{path}.matchExpressions[{index}]", field_errors)


def _validate_selector_requirement(expression: Object, path: str, field_errors: FieldErrors) -> None:
    operator, values = expression.get("operator") or "", expression.get("values") or ()
    if operator in ("In", "NotIn"):
        if not values:
            field_errors.append(
                errors.field_required(
                    f"{path}.values", "must be specified when `operator` is 'In' or 'NotIn'"
                )
            )
    elif operator in ("Exists", "DoesNotExist"):
        if values:
            field_errors.append(
                errors.field_forbidden(
                    f"{path}.values", "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
                )
            )
    else:
        field_errors.append(
            errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator")
        )
    validate_qualified_name(expression.get("key") or "", f"{path}.key", field_errors)
    for index, value in enumerate(values):
        for message in validation_names.is_label_value(value):
            field_errors.append(errors.field_invalid(f"{path}.values[{index}]", value, message))


def validate_non_negative_quantity(text: Any, path: str, field_errors: FieldErrors) -> bool:
    """Reports an invalid or negative quantity, and returns whether it did."""
    try:
        is_negative = str(text).startswith("-") and quantity.parse(text) < 0
    except ValueError as error:
        field_errors.append(errors.field_invalid(path, text, str(error)))
        return True
    if is_negative:
        field_errors.append(errors.field_invalid(path, text, NOT_NEGATIVE))
    return is_negative


def validate_ip_address(text: Any, path: str, field_errors: FieldErrors) -> None:
    for message in validation_names.is_ip(text or ""):
        field_errors.append(errors.field_invalid(path, text or "", message))


def validate_canonical_ip(text: Any, path: str, field_errors: FieldErrors) -> None:
    for message in validation_names.is_canonical_ip(text or ""):
        field_errors.append(errors.field_invalid(path, text or "", message))


def validate_canonical_cidr(text: Any, path: str, field_errors: FieldErrors) -> None:
    for message in validation_names.is_canonical_cidr(text or ""):
        field_errors.append(errors.field_invalid(path, text or "", message))


def validate_cidr(text: Any, path: str, field_errors: FieldErrors) -> None:
    for message in validation_names.is_cidr(text or ""):
        field_errors.append(errors.field_invalid(path, text or "", message))
