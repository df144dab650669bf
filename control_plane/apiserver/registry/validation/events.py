"""Validation of events, as the core group writes them and as events.k8s.io does.

Source: kubernetes/kubernetes pkg/apis/core/validation/events.go.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, objectmeta
from control_plane.apiserver.registry.validation.common import FieldErrors
from control_plane.apiserver.request import RequestContext

_MODERN_GROUP = "events.k8s.io"
_NAMESPACE_MISMATCH_MESSAGE = "does not match event.namespace"
#: The length limits of new-style Events, in bytes.
_LIMITS: Final = (("reportingInstance", 128), ("action", 128), ("reason", 128), ("message", 1024))


def validate_event_request(context: RequestContext, new: Object, old: Object | None) -> list[FieldError]:
    """Validates an Event by the rules of the request's group. events.k8s.io is stricter.

    Source: ValidateEventCreate, ValidateEventUpdate.
    """
    is_events_v1 = context.info.group == _MODERN_GROUP
    field_errors = validate_event(new, "reportingController" if is_events_v1 else "reportingComponent")
    if is_events_v1:
        field_errors += (
            validate_events_v1_event(new) if old is None else validate_events_v1_event_update(new, old)
        )
    if old is None and not field_errors:  # Names are only checked on otherwise valid Events.
        field_errors += _validate_metadata_names(
            new, lambda name, prefix: validation_names.is_path_segment_name(name)
        )
    return field_errors


def _validate_metadata_names(obj: Object, check: Callable[[str, bool], list[str]]) -> Iterator[FieldError]:
    metadata = obj.get("metadata") or {}
    for field in ("generateName", "name"):
        text = metadata.get(field) or ""
        for message in check(text, field == "generateName") if text else ():
            yield errors.field_invalid(f"metadata.{field}", text, message)


def validate_event(obj: Object, controller: str) -> list[FieldError]:
    """Applies the rules of both groups. ``controller`` is the group's name for the reporter field."""
    field_errors: FieldErrors = []
    involved_namespace = (obj.get("involvedObject") or {}).get("namespace") or ""
    event_namespace = (obj.get("metadata") or {}).get("namespace") or ""
    if obj.get("eventTime"):
        if not involved_namespace and event_namespace not in ("default", "kube-system"):
            field_errors.append(
                errors.field_invalid(
                    "involvedObject.namespace", involved_namespace, _NAMESPACE_MISMATCH_MESSAGE
                )
            )
        _validate_reporting_fields(obj, controller, field_errors)
    elif (
        involved_namespace != event_namespace
        if involved_namespace
        else event_namespace not in ("", "default")
    ):
        field_errors.append(
            errors.field_invalid("involvedObject.namespace", involved_namespace, _NAMESPACE_MISMATCH_MESSAGE)
        )
    return field_errors


def _validate_reporting_fields(obj: Object, controller: str, field_errors: FieldErrors) -> None:
    reporting_component = obj.get("reportingComponent") or ""
    if not reporting_component:
        field_errors.append(errors.field_required(controller))
    common.validate_qualified_name(reporting_component, controller, field_errors)
    for field, limit in _LIMITS:
        text = obj.get(field) or ""
        if not text and field != "message":
            field_errors.append(errors.field_required(field))
        # A sender that cuts its text inside a character leaves bytes that were each decoded as U+FFFD.
        if len(text.encode()) - 2 * text.count("\ufffd") > limit:
            field_errors.append(errors.field_invalid(field, "", f"can have at most {limit} characters"))


def validate_events_v1_event(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = [*_validate_metadata_names(obj, validation_names.name_is_dns_subdomain)]
    field_errors += objectmeta.validate_finalizers_are_qualified(obj.get("metadata") or {})
    _validate_series(obj.get("series"), field_errors)
    if not obj.get("eventTime"):
        field_errors.append(errors.field_required("eventTime"))
    if obj.get("type") not in ("Normal", "Warning"):
        field_errors.append(errors.field_invalid("type", "", f"has invalid value: {obj.get('type') or ''}"))
    for field in ("firstTimestamp", "lastTimestamp", "count"):
        if obj.get(field):
            field_errors.append(errors.field_invalid(field, "", "needs to be unset"))
    if any((obj.get("source") or {}).values()):
        field_errors.append(errors.field_invalid("source", "", "needs to be unset"))
    return field_errors


def _validate_series(series: Object | None, field_errors: FieldErrors) -> None:
    if series is None:
        return
    if (series.get("count") or 0) < 2:
        field_errors.append(errors.field_invalid("series.count", "", "should be at least 2"))
    if not series.get("lastObservedTime"):
        field_errors.append(errors.field_required("series.lastObservedTime"))


def _immutable_fields(obj: Object) -> dict[str, Any]:
    """Returns an Event's immutable fields."""
    return {
        "involvedObject": internal_types.to_internal_type("core.ObjectReference", obj.get("involvedObject")),
        "reason": obj.get("reason") or "",
        "message": obj.get("message") or "",
        "source": internal_types.to_internal_type("core.EventSource", obj.get("source")),
        "firstTimestamp": obj.get("firstTimestamp"),
        "lastTimestamp": obj.get("lastTimestamp"),
        "count": obj.get("count") or 0,
        "type": obj.get("type") or "",
        "eventTime": obj.get("eventTime"),
        "action": obj.get("action") or "",
        "related": internal_types.to_internal_type("*core.ObjectReference", obj.get("related")),
        "reportingController": obj.get("reportingComponent") or "",
        "reportingInstance": obj.get("reportingInstance") or "",
    }


def validate_events_v1_event_update(new: Object, old: Object) -> list[FieldError]:
    """Validates an events.k8s.io update, in which only the series can change."""
    field_errors = objectmeta.validate_finalizers_are_qualified(new.get("metadata") or {})
    if new.get("series") != old.get("series"):
        _validate_series(new.get("series"), field_errors)
    old_fields = _immutable_fields(old)
    for path, value in _immutable_fields(new).items():
        common.validate_immutable(value, old_fields[path], path, field_errors)
    return field_errors
