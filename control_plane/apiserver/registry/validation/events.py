"""Validation of events, as the core group writes them and as events.k8s.io does.

Source: kubernetes/kubernetes pkg/apis/core/validation/events.go.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, objectmeta
from control_plane.apiserver.registry.validation.common import Found
from control_plane.apiserver.request import RequestContext

_MODERN_GROUP = "events.k8s.io"
_FOREIGN = "does not match event.namespace"
#: The length limits of new-style Events, in bytes.
_LIMITS: Final = (("reportingInstance", 128), ("action", 128), ("reason", 128), ("message", 1024))


def event_request(context: RequestContext, new: Object, old: Object | None) -> list[FieldError]:
    """Validates an Event by the rules of the request's group. events.k8s.io is stricter.

    Source: ValidateEventCreate, ValidateEventUpdate.
    """
    modern = context.info.group == _MODERN_GROUP
    found = event(new, "reportingController" if modern else "reportingComponent")
    if modern:
        found += modern_event(new) if old is None else modern_event_update(new, old)
    if old is None and not found:  # Names are only checked on otherwise valid Events.
        found += _names(new, lambda name, prefix: validation_names.is_path_segment_name(name))
    return found


def _names(obj: Object, check: Callable[[str, bool], list[str]]) -> Iterator[FieldError]:
    metadata = obj.get("metadata") or {}
    for field in ("generateName", "name"):
        text = metadata.get(field) or ""
        for message in check(text, field == "generateName") if text else ():
            yield errors.field_invalid(f"metadata.{field}", text, message)


def event(obj: Object, controller: str) -> list[FieldError]:
    """Applies the rules of both groups. ``controller`` is the group's name for the reporter field."""
    found: Found = []
    involved = (obj.get("involvedObject") or {}).get("namespace") or ""
    own = (obj.get("metadata") or {}).get("namespace") or ""
    if obj.get("eventTime"):
        if not involved and own not in ("default", "kube-system"):
            found.append(errors.field_invalid("involvedObject.namespace", involved, _FOREIGN))
        _new_event(obj, controller, found)
    elif involved != own if involved else own not in ("", "default"):
        found.append(errors.field_invalid("involvedObject.namespace", involved, _FOREIGN))
    return found


def _new_event(obj: Object, controller: str, found: Found) -> None:
    reporter = obj.get("reportingComponent") or ""
    if not reporter:
        found.append(errors.field_required(controller))
    common.qualified_name(reporter, controller, found)
    for field, limit in _LIMITS:
        text = obj.get(field) or ""
        if not text and field != "message":
            found.append(errors.field_required(field))
        if len(text.encode()) > limit:
            found.append(errors.field_invalid(field, "", f"can have at most {limit} characters"))


def modern_event(obj: Object) -> list[FieldError]:
    found: Found = [*_names(obj, validation_names.name_is_dns_subdomain)]
    found += objectmeta.unqualified_finalizers(obj.get("metadata") or {})
    _series(obj.get("series"), found)
    if not obj.get("eventTime"):
        found.append(errors.field_required("eventTime"))
    if obj.get("type") not in ("Normal", "Warning"):
        found.append(errors.field_invalid("type", "", f"has invalid value: {obj.get('type') or ''}"))
    for field in ("firstTimestamp", "lastTimestamp", "count"):
        if obj.get(field):
            found.append(errors.field_invalid(field, "", "needs to be unset"))
    if any((obj.get("source") or {}).values()):
        found.append(errors.field_invalid("source", "", "needs to be unset"))
    return found


def _series(series: Object | None, found: Found) -> None:
    if series is None:
        return
    if (series.get("count") or 0) < 2:
        found.append(errors.field_invalid("series.count", "", "should be at least 2"))
    if not series.get("lastObservedTime"):
        found.append(errors.field_required("series.lastObservedTime"))


def _fixed(obj: Object) -> dict[str, Any]:
    """Returns an Event's immutable fields."""
    return {
        "involvedObject": internal_types.to_internal("core.ObjectReference", obj.get("involvedObject")),
        "reason": obj.get("reason") or "",
        "message": obj.get("message") or "",
        "source": internal_types.to_internal("core.EventSource", obj.get("source")),
        "firstTimestamp": obj.get("firstTimestamp"),
        "lastTimestamp": obj.get("lastTimestamp"),
        "count": obj.get("count") or 0,
        "type": obj.get("type") or "",
        "eventTime": obj.get("eventTime"),
        "action": obj.get("action") or "",
        "related": internal_types.to_internal("*core.ObjectReference", obj.get("related")),
        "reportingController": obj.get("reportingComponent") or "",
        "reportingInstance": obj.get("reportingInstance") or "",
    }


def modern_event_update(new: Object, old: Object) -> list[FieldError]:
    """Validates an events.k8s.io update, in which only the series can change."""
    found = objectmeta.unqualified_finalizers(new.get("metadata") or {})
    if new.get("series") != old.get("series"):
        _series(new.get("series"), found)
    before = _fixed(old)
    for path, value in _fixed(new).items():
        common.immutable(value, before[path], path, found)
    return found
