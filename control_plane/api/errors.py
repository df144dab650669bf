"""API errors: one exception that carries a ``metav1.Status``, and the field errors inside it.

``StatusError`` is raised by the API server's layers and by the client, so that both ends speak of an error
in the same terms. Wording is upstream's, because kubectl and operators match on it.

Source: k8s.io/apimachinery/pkg/api/errors/errors.go, pkg/util/validation/field/errors.go.
"""

import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from control_plane.api import limits
from control_plane.api.meta import Object

_ESCAPES: Final = {ord(letter): f"\\u{ord(letter):04x}" for letter in "<>&\u2028\u2029"}
#: Errors with these codes always have ``details``, even if it is empty.
_CODES_WITH_DETAILS: Final = frozenset((403, 404, 405, 422))
#: Characters of an invalid string that an error repeats.
_MAX_SHOWN_CHARS: Final = 64 * 1024
#: Items of an invalid list that an error repeats. Each item of the list can have such an error.
_SHOWN_ITEMS: Final = 64
#: Bytes of a field error besides its text.
_FIELD_ERROR_OVERHEAD: Final = 160


class FieldError(msgspec.Struct, frozen=True):
    """An invalid field: ``reason`` is a CauseType (``FieldValueInvalid``), ``field`` a path (``spec.a``)."""

    reason: str
    field: str
    message: str

    def __post_init__(self) -> None:
        collected_errors = _collector.get()
        if collected_errors is not None:
            collected_errors.add(self)

    @property
    def to_status_cause(self) -> Object:
        return {"reason": self.reason, "message": self.message, "field": self.field}

    def __str__(self) -> str:
        return f"{self.field}: {self.message}"


class _FieldErrorCollector:
    """Counts the memory of the field errors that one validation has created."""

    def __init__(self) -> None:
        self._first_errors: list[FieldError] = []
        self._total_bytes = 0

    def add(self, error: FieldError) -> None:
        if len(self._first_errors) <= limits.REPORTED_ERRORS:
            self._first_errors.append(error)
        self._total_bytes += len(error.field) + len(error.message) + _FIELD_ERROR_OVERHEAD
        if self._total_bytes > limits.VALIDATION_ERROR_BYTES:
            summary, causes = _aggregate_field_errors(self._first_errors)
            message = f"the object is invalid, and validation stopped after too many errors: {summary}"
            raise StatusError(422, "Invalid", message, {"causes": causes})


_collector: Final[ContextVar[_FieldErrorCollector | None]] = ContextVar(
    "collected_field_errors", default=None
)


@contextlib.contextmanager
def bounded_field_errors() -> Iterator[None]:
    """Within the block, creating a field error raises StatusError 422 once they use too much memory.

    Validators collect all errors, and a long list of empty items has several for every three bytes of input.
    """
    token = _collector.set(_FieldErrorCollector())
    try:
        yield
    finally:
        _collector.reset(token)


def _format_value(value: object) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        quoted_value = json.dumps(value[:_MAX_SHOWN_CHARS], ensure_ascii=False)
        return quoted_value if len(value) <= _MAX_SHOWN_CHARS else quoted_value + "..."
    if value is None:
        return "null"
    if isinstance(value, list) and len(value) > _SHOWN_ITEMS:
        return encode_go_json(value[:_SHOWN_ITEMS]) + "..."
    return encode_go_json(value) if isinstance(value, (dict, list)) else str(value)


def encode_go_json(value: object) -> str:
    """Encodes JSON with Go's HTML escaping."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    return text.translate(_ESCAPES)


def field_required(field: str, detail: str = "") -> FieldError:
    return FieldError(
        "FieldValueRequired", field, f"Required value: {detail}" if detail else "Required value"
    )


def field_invalid(field: str, value: object, detail: str) -> FieldError:
    prefix = f"Invalid value: {_format_value(value)}"
    return FieldError("FieldValueInvalid", field, f"{prefix}: {detail}" if detail else prefix)


def field_invalid_hidden(field: str, detail: str) -> FieldError:
    """Returns an Invalid error that does not show the value."""
    return FieldError("FieldValueInvalid", field, f"Invalid value: {detail}")


def field_not_supported(field: str, value: object, supported: Iterable[str]) -> FieldError:
    choices = ", ".join(_format_value(item) for item in supported)
    detail = f"Unsupported value: {_format_value(value)}: supported values: {choices}"
    return FieldError("FieldValueNotSupported", field, detail)


def field_duplicate(field: str, value: object) -> FieldError:
    return FieldError("FieldValueDuplicate", field, f"Duplicate value: {_format_value(value)}")


def field_forbidden(field: str, detail: str) -> FieldError:
    return FieldError("FieldValueForbidden", field, f"Forbidden: {detail}" if detail else "Forbidden")


def field_not_found(field: str, value: object) -> FieldError:
    return FieldError("FieldValueNotFound", field, f"Not found: {_format_value(value)}")


def field_too_long(field: str, limit: int, unit: str = "bytes") -> FieldError:
    if limit < 0:
        return FieldError("FieldValueTooLong", field, "Too long: value is too long")
    unit = unit.removesuffix("s") if limit == 1 else unit
    return FieldError("FieldValueTooLong", field, f"Too long: may not be more than {limit} {unit}")


def field_too_many(field: str, actual: int, limit: int) -> FieldError:
    unit = "item" if limit == 1 else "items"
    return FieldError("FieldValueTooMany", field, f"Too many: {actual}: must have at most {limit} {unit}")


def field_type_invalid(field: str, value: object, detail: str) -> FieldError:
    return FieldError("FieldValueTypeInvalid", field, f"Invalid value: {_format_value(value)}: {detail}")


class StatusError(Exception):
    """An API failure with its HTTP ``code``, ``reason``, ``message`` and ``details``.

    ``routed`` marks errors that come from upstream's router, which always include ``details``.
    """

    def __init__(
        self,
        code: int,
        reason: str,
        message: str,
        details: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        routed: bool = False,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.reason = reason
        self.message = message
        self.details = dict(details or {})
        self.headers = dict(headers or {})
        self.from_router = routed

    @property
    def status(self) -> Object:
        """The ``metav1.Status`` object that goes over the wire."""
        result: Object = {
            "kind": "Status",
            "apiVersion": "v1",
            "metadata": {},
            "status": "Failure",
            "message": self.message,
            "reason": self.reason,
            "code": self.code,
        }
        if self.details or self.from_router or self.code in _CODES_WITH_DETAILS:
            result["details"] = self.details
        if not self.reason:
            del result["reason"]
        return result

    @classmethod
    def from_status(cls, code: int, status: Mapping[str, Any]) -> StatusError:
        return cls(
            int(status.get("code") or code),
            str(status.get("reason") or ""),
            str(status.get("message") or f"the server responded with the status code {code}"),
            status.get("details"),
        )


def qualified_resource(resource: str, group: str) -> str:
    """Returns a name such as ``deployments.apps``, or ``pods`` in the core group."""
    return f"{resource}.{group}" if group else resource


def _status_details(group: str, kind: str, name: str, **extra_details: Any) -> Object:
    details: Object = {}
    if name:
        details["name"] = name
    if group:
        details["group"] = group
    if kind:
        details["kind"] = kind
    details.update(extra_details)
    return details


def not_found(resource: str, name: str, group: str = "") -> StatusError:
    message = f'{qualified_resource(resource, group)} "{name}" not found'
    return StatusError(404, "NotFound", message, _status_details(group, resource, name))


def generic_not_found() -> StatusError:
    return StatusError(404, "NotFound", "the server could not find the requested resource")


def already_exists(resource: str, name: str, group: str = "") -> StatusError:
    message = f'{qualified_resource(resource, group)} "{name}" already exists'
    return StatusError(409, "AlreadyExists", message, _status_details(group, resource, name))


OPTIMISTIC_LOCK_ERROR = (
    "the object has been modified; please apply your changes to the latest version and try again"
)


def conflict(resource: str, name: str, detail: str = OPTIMISTIC_LOCK_ERROR, group: str = "") -> StatusError:
    message = f'Operation cannot be fulfilled on {qualified_resource(resource, group)} "{name}": {detail}'
    return StatusError(409, "Conflict", message, _status_details(group, resource, name))


def forbidden(resource: str, name: str, detail: str, group: str = "") -> StatusError:
    subject = qualified_resource(resource, group)
    if resource and name:
        message = f'{subject} "{name}" is forbidden: {detail}'
    elif resource:
        message = f"{subject} is forbidden: {detail}"
    else:
        message = f"forbidden: {detail}"
    return StatusError(403, "Forbidden", message, _status_details(group, resource, name))


def unauthorized(message: str = "Unauthorized") -> StatusError:
    return StatusError(401, "Unauthorized", message)


def bad_request(message: str) -> StatusError:
    return StatusError(400, "BadRequest", message)


def method_not_supported(resource: str, action: str, group: str = "") -> StatusError:
    message = (
        f"{action} is not supported on resources of kind {_format_value(qualified_resource(resource, group))}"
    )
    return StatusError(405, "MethodNotAllowed", message, _status_details(group, resource, ""))


def invalid(kind: str, name: str, errors: Iterable[FieldError], group: str = "") -> StatusError:
    """422 with one cause for each field error; the message lists them as upstream's aggregate does."""
    summary, causes = _aggregate_field_errors(errors)
    name = name[:_MAX_SHOWN_CHARS]
    message = f'{qualified_resource(kind, group)} "{name}" is invalid: {summary}'
    return StatusError(422, "Invalid", message, _status_details(group, kind, name, causes=causes))


def _aggregate_field_errors(errors: Iterable[FieldError]) -> tuple[str, list[Object]]:
    """The first distinct errors, as one text and as causes."""
    message_by_error: dict[FieldError, str] = {}
    size, omitted_notice = 0, []
    for error in errors:
        if error in message_by_error:
            continue
        if len(message_by_error) == limits.REPORTED_ERRORS or size > limits.MIB:
            omitted_notice = ["further errors are omitted"]
            break
        message_by_error[error] = str(error)
        size += len(message_by_error[error])
    messages = [*message_by_error.values(), *omitted_notice]
    return messages[0] if len(messages) == 1 else f"[{', '.join(messages)}]", [
        error.to_status_cause for error in message_by_error
    ]


def gone(message: str) -> StatusError:
    return StatusError(410, "Gone", message)


def resource_expired(message: str) -> StatusError:
    return StatusError(410, "Expired", message)


def too_large_resource_version(requested: int, current: int) -> StatusError:
    return StatusError(
        504,
        "Timeout",
        f"Timeout: Too large resource version: {requested}, current: {current}",
        {
            "causes": [{"reason": "ResourceVersionTooLarge", "message": "Too large resource version"}],
            "retryAfterSeconds": 1,
        },
        {"Retry-After": "1"},
    )


def timeout_error(message: str, retry_after: int = 0) -> StatusError:
    details = {"retryAfterSeconds": retry_after} if retry_after else {}
    return StatusError(504, "Timeout", f"Timeout: {message}", details)


def too_many_requests(message: str, retry_after: int = 1) -> StatusError:
    return StatusError(
        429,
        "TooManyRequests",
        message,
        {"retryAfterSeconds": retry_after},
        {"Retry-After": str(retry_after)},
    )


def service_unavailable(message: str) -> StatusError:
    return StatusError(503, "ServiceUnavailable", message)


def internal_error(message: str) -> StatusError:
    return StatusError(
        500,
        "InternalError",
        f"Internal error occurred: {message}",
        {"causes": [{"message": message}]},
    )


def request_entity_too_large(message: str) -> StatusError:
    return StatusError(413, "RequestEntityTooLarge", f"Request entity too large: {message}")


def unsupported_media_type(accepted: Iterable[str]) -> StatusError:
    message = "the body of the request was in an unknown format - accepted media types include: " + ", ".join(
        accepted
    )
    return StatusError(415, "UnsupportedMediaType", message)


def not_acceptable(accepted: Iterable[str]) -> StatusError:
    message = "only the following media types are accepted: " + ", ".join(accepted)
    return StatusError(406, "NotAcceptable", message)


def is_not_found(error: BaseException) -> bool:
    return isinstance(error, StatusError) and error.code == 404


def is_conflict(error: BaseException) -> bool:
    return isinstance(error, StatusError) and error.code == 409 and error.reason == "Conflict"


def is_already_exists(error: BaseException) -> bool:
    return isinstance(error, StatusError) and error.code == 409 and error.reason == "AlreadyExists"


def is_gone(error: BaseException) -> bool:
    return isinstance(error, StatusError) and error.code == 410
