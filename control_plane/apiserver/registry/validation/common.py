"""Small checks that many kinds share.

Source: kubernetes/kubernetes pkg/apis/core/validation, k8s.io/apimachinery/pkg/apis/meta/v1/validation.
"""

from __future__ import annotations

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

Found = list[FieldError]


def only_new(check: Callable[[Object], Found], new: Object, old: Object) -> Found:
    """Returns the errors of the new object that the old one did not have.

    Validation gets stricter over time, and stored objects must stay updatable. List indexes are ignored in
    the comparison.
    """
    return without_known(check(new), lambda: check(old))


def without_known(found: Found, before: Callable[[], Found]) -> Found:
    """Drops the errors that ``before`` also returns. It is only called if there are errors."""
    if not found:
        return found
    known = {(_INDEX.sub("", error.field), error.message) for error in before()}
    return [error for error in found if (_INDEX.sub("", error.field), error.message) not in known]


def one_of(value: Any, choices: Iterable[str], path: str, found: Found) -> None:
    """Required, and one of the choices (which are shown as given)."""
    if not value:
        found.append(errors.field_required(path))
    elif value not in choices:
        found.append(errors.field_not_supported(path, value, choices))


def given_one_of(value: str | None, choices: Iterable[str], path: str, found: Found) -> None:
    """Requires one of the choices. An empty string is reported as unsupported instead of missing."""
    if value is None:
        found.append(errors.field_required(path))
    else:
        optional_one_of(value, choices, path, found)


def optional_one_of(value: Any, choices: Iterable[str], path: str, found: Found) -> None:
    if value is not None and value not in choices:
        found.append(errors.field_not_supported(path, value, choices))


def not_negative(value: Any, path: str, found: Found) -> None:
    if isinstance(value, int) and value < 0:
        found.append(errors.field_invalid(path, value, NOT_NEGATIVE))


def not_negative_fields(holder: Object, names: Iterable[str], path: str, found: Found) -> None:
    for name in names:
        value = holder.get(name)
        if value is not None and value < 0:
            where = f"{path}.{name}" if path else name
            found.append(errors.field_invalid(where, value, NOT_NEGATIVE))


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


def label(text: str, path: str, found: Found) -> None:
    for message in dns_label_problems(text):
        found.append(errors.field_invalid(path, text, message))


def subdomain(text: str, path: str, found: Found) -> None:
    for message in dns_subdomain_problems(text):
        found.append(errors.field_invalid(path, text, message))


def qualified_name(text: str, path: str, found: Found) -> None:
    for message in qualified_name_problems(text):
        found.append(errors.field_invalid(path, text, message))


def path_segments(holder: Object, fields: Iterable[str], path: str, found: Found) -> None:
    """Requires the fields to be set and to be valid URL path segments."""
    for field in fields:
        text = holder.get(field) or ""
        if not text:
            found.append(errors.field_required(f"{path}.{field}"))
        else:
            for message in validation_names.is_path_segment_name(text):
                found.append(errors.field_invalid(f"{path}.{field}", text, message))


def host_name(text: str | None, path: str, found: Found) -> None:
    """Validates a load balancer's optional hostname."""
    if text:
        subdomain(text, path, found)
        if validation_names.parse_ip(text) is not None:
            found.append(errors.field_invalid(path, text, "must be a DNS name, not an IP address"))


def domain_prefixed_path(text: str, path: str, found: Found) -> None:
    """Validates a path such as ``acme.io/foo``."""
    host, slash, rest = text.partition("/")
    if not text:
        found.append(errors.field_required(path))
    elif not slash or not host or not rest:
        detail = 'must be a domain-prefixed path (such as "acme.io/foo")'
        found.append(errors.field_invalid(path, text, detail))
    else:
        subdomain(host, path, found)
        for message in validation_names.is_http_path(rest):
            found.append(errors.field_invalid(path, rest, message))


def no_backsteps(text: str, path: str, found: Found) -> None:
    if ".." in text and ".." in text.split("/"):
        found.append(errors.field_invalid(path, text, "must not contain '..'"))


def descending_path(text: str, path: str, found: Found) -> None:
    """A path that stays below the directory it is relative to."""
    if text.startswith("/"):
        found.append(errors.field_invalid(path, text, "must be a relative path"))
    no_backsteps(text, path, found)


def file_path(text: str, path: str, found: Found) -> None:
    """Validates a file path in a volume. Names that start with two dots are reserved for the kubelet."""
    descending_path(text, path, found)
    if text.startswith("..") and not text.startswith("../"):
        found.append(errors.field_invalid(path, text, "must not start with '..'"))


def driver_name(name: str, path: str, found: Found) -> None:
    """Validates the name of a CSI or DRA driver."""
    if not name:
        found.append(errors.field_required(path))
    if len(name.encode()) > _MAX_DRIVER_NAME_LENGTH:
        found.append(errors.field_too_long(path, _MAX_DRIVER_NAME_LENGTH))
    for message in validation_names.is_dns1123_subdomain(name.lower()) if name else ():
        found.append(errors.field_invalid(path, name, message))


def declared_driver_name(name: str, path: str, found: Found) -> None:
    """Validates a driver name with the messages of upstream's declarative validation."""
    if not name:
        found.append(errors.field_required(path))
        return
    for message in validation_names.is_dns1123_subdomain_caseless(name):
        found.append(errors.field_invalid(path, name, message))
    if len(name) > _MAX_DRIVER_NAME_LENGTH:
        found.append(errors.field_too_long(path, _MAX_DRIVER_NAME_LENGTH, "characters"))


def port_number_or_name(value: Any, path: str, found: Found) -> None:
    if isinstance(value, int):
        for message in validation_names.is_port_number(value):
            found.append(errors.field_invalid(path, value, message))
    else:
        for message in port_name_problems(value or ""):
            found.append(errors.field_invalid(path, value or "", message))


def immutable(new: Any, old: Any, path: str, found: Found, kind: str = "any") -> None:
    """Reports a changed value. ``kind`` is upstream's type of a non-scalar (see ``internal_types``)."""
    if new != old:
        found.append(internal_types.invalid(path, kind, new, IMMUTABLE))


def immutable_field(new: Object, old: Object, name: str, path: str, found: Found, kind: str = "any") -> None:
    """Reports a changed field, treating empty and missing values as equal."""
    if new.get(name) or old.get(name):
        immutable(new.get(name), old.get(name), f"{path}.{name}", found, kind)


_PERCENT = "must be an integer or percentage (e.g '5%')"
_MAX_DIGITS = 18


def whole_number(text: str) -> int | None:
    """Parses up to 18 ASCII digits, or returns None."""
    plain = text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
    return int(text) if plain else None


def count_or_percent(value: Any, path: str, found: Found) -> None:
    """A non-negative int-or-percent."""
    if isinstance(value, str):
        for message in validation_names.is_percent(value):
            found.append(errors.field_invalid(path, value, message))
    else:
        not_negative(value, path, found)


def at_most_all(value: Any, path: str, found: Found) -> None:
    if not isinstance(value, str) or validation_names.is_percent(value):
        return
    share = whole_number(value[:-1].lstrip("0") or "0")
    if share is None or share > 100:
        found.append(errors.field_invalid(path, value, "must not be greater than 100%"))


def is_zero(value: Any) -> bool:
    """Whether an int-or-percent is zero. As upstream, an invalid string counts as zero."""
    if not isinstance(value, str):
        return not value
    return not whole_number(value.removesuffix("%"))


_SELECTOR_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist")


SELECTOR = "*v1.LabelSelector"


def label_selector(selector: Object | None, path: str, found: Found) -> None:
    """A ``metav1.LabelSelector``."""
    if not selector:
        return
    objectmeta.validate_labels(selector.get("matchLabels"), f"{path}.matchLabels", found)
    for index, expression in enumerate(selector.get("matchExpressions") or ()):
        _selector_requirement(expression, f"{path}.matchExpressions[{index}]", found)


def _selector_requirement(expression: Object, path: str, found: Found) -> None:
    operator, values = expression.get("operator") or "", expression.get("values") or ()
    if operator in ("In", "NotIn"):
        if not values:
            found.append(
                errors.field_required(
                    f"{path}.values", "must be specified when `operator` is 'In' or 'NotIn'"
                )
            )
    elif operator in ("Exists", "DoesNotExist"):
        if values:
            found.append(
                errors.field_forbidden(
                    f"{path}.values", "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
                )
            )
    else:
        found.append(errors.field_invalid(f"{path}.operator", operator, "not a valid selector operator"))
    qualified_name(expression.get("key") or "", f"{path}.key", found)
    for index, value in enumerate(values):
        for message in validation_names.is_label_value(value):
            found.append(errors.field_invalid(f"{path}.values[{index}]", value, message))


def quantity_problem(text: Any, path: str, found: Found) -> bool:
    """Reports an invalid or negative quantity, and returns whether it did."""
    try:
        negative = str(text).startswith("-") and quantity.parse(text) < 0
    except ValueError as error:
        found.append(errors.field_invalid(path, text, str(error)))
        return True
    if negative:
        found.append(errors.field_invalid(path, text, NOT_NEGATIVE))
    return negative


def ip_address(text: Any, path: str, found: Found) -> None:
    for message in validation_names.is_ip(text or ""):
        found.append(errors.field_invalid(path, text or "", message))


def canonical_ip(text: Any, path: str, found: Found) -> None:
    for message in validation_names.is_canonical_ip(text or ""):
        found.append(errors.field_invalid(path, text or "", message))


def canonical_cidr(text: Any, path: str, found: Found) -> None:
    for message in validation_names.is_canonical_cidr(text or ""):
        found.append(errors.field_invalid(path, text or "", message))


def cidr(text: Any, path: str, found: Found) -> None:
    for message in validation_names.is_cidr(text or ""):
        found.append(errors.field_invalid(path, text or "", message))
