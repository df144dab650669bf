"""Builds and encodes audit events, with fields in upstream's order.

Source: k8s.io/apiserver/pkg/apis/audit/v1/types.go, pkg/audit/{request.go, format.go}.
"""

from __future__ import annotations

import ipaddress
import json
from datetime import datetime
from typing import Any

import msgspec

from control_plane.api import limits
from control_plane.api.meta import Object
from control_plane.apiserver import http
from control_plane.apiserver.filters.audit.policy import API_VERSION
from control_plane.apiserver.request import RequestInfo, UserInfo

_USER_AGENT_LIMIT = 1024
_TRUNCATED = "...TRUNCATED"


def user(info: UserInfo) -> Object:
    shown: Object = {}
    if info.name:
        shown["username"] = info.name
    if info.uid:
        shown["uid"] = info.uid
    if info.groups:
        shown["groups"] = list(info.groups)
    if info.extra:
        shown["extra"] = {key: list(values) for key, values in sorted(info.extra.items())}
    return shown


def source_addresses(request: http.Request) -> list[str]:
    """Returns ``sourceIPs``: the addresses from proxy headers, followed by the peer's."""
    remote = request.remote_address.removeprefix("::ffff:")
    headers = request.headers
    if "x-forwarded-for" not in headers and "x-real-ip" not in headers:
        return [remote] if remote else []
    found = [
        address
        for part in headers.get("x-forwarded-for", "")[: limits.PARSED_HEADER_BYTES].split(",")
        if (address := _address(part)) is not None
    ]
    real = _address(headers.get("x-real-ip", ""))
    if real is not None and real not in found:
        found.append(real)
    if remote and (not found or found[-1] != remote):
        found.append(remote)
    return found


def _address(text: str) -> str | None:
    try:
        return str(ipaddress.ip_address(text.strip()))
    except ValueError:
        return None


def object_reference(info: RequestInfo) -> Object | None:
    if not info.is_resource_request:
        return None
    shown: Object = {}
    for field, value in (
        ("resource", info.resource),
        ("namespace", info.namespace),
        ("name", info.name),
        ("apiGroup", info.group),
        ("apiVersion", info.version),
        ("subresource", info.subresource),
    ):
        if value:
            shown[field] = value
    return shown


#: Go writes a struct's fields in this order.
_REFERENCE_ORDER = (
    "resource",
    "namespace",
    "name",
    "uid",
    "apiGroup",
    "apiVersion",
    "resourceVersion",
    "subresource",
)


def complete_reference(reference: Object, metadata: Object) -> Object:
    """Fills the gaps in an object reference from the object's metadata."""
    known = dict(reference)
    for field in ("namespace", "name", "uid", "resourceVersion"):
        value = metadata.get(field)
        if not known.get(field) and isinstance(value, str) and value:
            known[field] = value
    return {field: known[field] for field in _REFERENCE_ORDER if field in known}


class Caller:
    """The user, URI and source fields that all events of a request share."""

    __slots__ = ("asked", "received", "where")

    def __init__(self, request: http.Request, verb: str, who: UserInfo, received: datetime) -> None:
        uri = request.raw_path + ("?" + request.query if request.query else "")
        self.asked: Object = {"requestURI": uri, "verb": verb, "user": user(who)}
        self.where: Object = {}
        addresses = source_addresses(request)
        if addresses:
            self.where["sourceIPs"] = addresses
        agent = request.headers.get("user-agent", "")
        if agent:
            cut = len(agent) > _USER_AGENT_LIMIT
            self.where["userAgent"] = agent[:_USER_AGENT_LIMIT] + _TRUNCATED if cut else agent
        self.received = timestamp(received)


def timestamp(moment: datetime) -> str:
    """As MicroTime; ``isoformat`` is several times faster than ``strftime``."""
    return moment.isoformat(timespec="microseconds")[:26] + "Z"


def build(
    *,
    level: str,
    audit_id: str,
    stage: str,
    caller: Caller,
    acting: UserInfo | None,
    constraint: str,
    reference: Object | None,
    response_status: Object | None,
    request_object: Any,
    response_object: Any,
    now: datetime,
    annotations: dict[str, str],
) -> Object:
    event: Object = {
        "kind": "Event",
        "apiVersion": API_VERSION,
        "level": level,
        "auditID": audit_id,
        "stage": stage,
        **caller.asked,
    }
    if acting is not None:
        event["impersonatedUser"] = user(acting)
    if constraint:
        event["authenticationMetadata"] = {"impersonationConstraint": constraint}
    event.update(caller.where)
    if reference is not None:
        event["objectRef"] = reference
    if response_status is not None:
        event["responseStatus"] = response_status
    if request_object is not None:
        event["requestObject"] = request_object
    if response_object is not None:
        event["responseObject"] = response_object
    event["requestReceivedTimestamp"] = caller.received
    event["stageTimestamp"] = timestamp(now)
    if annotations:
        event["annotations"] = dict(sorted(annotations.items()))
    return event


def encode(event: Object) -> bytes:
    return msgspec.json.encode(event)


def legacy(event: Object) -> str:
    """One line of ``--audit-log-format=legacy``."""
    who = event.get("user") or {}
    acting = event.get("impersonatedUser")
    status = event.get("responseStatus")
    fields = {
        "id": event["auditID"],
        "stage": event["stage"],
        "ip": (event.get("sourceIPs") or ["<unknown>"])[0],
        "method": event["verb"],
        "user": who.get("username") or "<none>",
        "groups": _listed(who.get("groups")) or "<none>",
        "as": (acting or {}).get("username") or "<self>",
        "asgroups": _listed((acting or {}).get("groups")) or "<lookup>",
        "user-agent": event.get("userAgent", ""),
        "namespace": (event.get("objectRef") or {}).get("namespace") or "<none>",
        "uri": event["requestURI"],
        "response": str(status["code"]) if status and status.get("code") else "<deferred>",
    }
    shown = " ".join(f"{name}={_quoted(value)}" for name, value in fields.items())
    return f"{event['requestReceivedTimestamp']} AUDIT: {shown}"


def _listed(values: list[str] | None) -> str:
    return ",".join(_quoted(value) for value in values or ())


def _quoted(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)


def without_managed_fields(obj: Any) -> Any:
    """Strips managed fields from an object, a list's items or a table's rows."""
    if not isinstance(obj, dict):
        return obj
    changed = dict(obj)
    metadata = changed.get("metadata")
    if isinstance(metadata, dict) and "managedFields" in metadata:
        changed["metadata"] = {key: value for key, value in metadata.items() if key != "managedFields"}
    if isinstance(changed.get("items"), list):
        changed["items"] = [without_managed_fields(item) for item in changed["items"]]
    if changed.get("kind") == "Table" and isinstance(changed.get("rows"), list):
        changed["rows"] = [
            {**row, "object": without_managed_fields(row.get("object"))} if isinstance(row, dict) else row
            for row in changed["rows"]
        ]
    return changed
