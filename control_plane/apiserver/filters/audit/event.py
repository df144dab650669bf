"""Builds and encodes audit events, with fields in upstream's order.

Source: k8s.io/apiserver/pkg/apis/audit/v1/types.go, pkg/audit/{request.go, format.go}.
"""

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


def user_fields(info: UserInfo) -> Object:
    result: Object = {}
    if info.name:
        result["username"] = info.name
    if info.uid:
        result["uid"] = info.uid
    if info.groups:
        result["groups"] = list(info.groups)
    if info.extra:
        result["extra"] = {key: list(values) for key, values in sorted(info.extra.items())}
    return result


def source_addresses(request: http.Request) -> list[str]:
    """Returns ``sourceIPs``: the addresses from proxy headers, followed by the peer's."""
    remote_address = request.remote_address.removeprefix("::ffff:")
    headers = request.headers
    if "x-forwarded-for" not in headers and "x-real-ip" not in headers:
        return [remote_address] if remote_address else []
    addresses = [
        address
        for forwarded_ip in headers.get("x-forwarded-for", "")[: limits.PARSED_HEADER_BYTES].split(",")
        if (address := _parse_ip(forwarded_ip)) is not None
    ]
    real_ip = _parse_ip(headers.get("x-real-ip", ""))
    if real_ip is not None and real_ip not in addresses:
        addresses.append(real_ip)
    if remote_address and (not addresses or addresses[-1] != remote_address):
        addresses.append(remote_address)
    return addresses


def _parse_ip(text: str) -> str | None:
    try:
        return str(ipaddress.ip_address(text.strip()))
    except ValueError:
        return None


def object_reference(info: RequestInfo) -> Object | None:
    if not info.is_resource_request:
        return None
    result: Object = {}
    for field, value in (
        ("resource", info.resource),
        ("namespace", info.namespace),
        ("name", info.name),
        ("apiGroup", info.group),
        ("apiVersion", info.version),
        ("subresource", info.subresource),
    ):
        if value:
            result[field] = value
    return result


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


def fill_object_reference(reference: Object, metadata: Object) -> Object:
    """Fills the gaps in an object reference from the object's metadata."""
    completed_reference = dict(reference)
    for field in ("namespace", "name", "uid", "resourceVersion"):
        value = metadata.get(field)
        if not completed_reference.get(field) and isinstance(value, str) and value:
            completed_reference[field] = value
    return {field: completed_reference[field] for field in _REFERENCE_ORDER if field in completed_reference}


class Caller:
    """The user, URI and source fields that all events of a request share."""

    __slots__ = ("received_timestamp", "request_fields", "source_fields")

    def __init__(self, request: http.Request, verb: str, who: UserInfo, received: datetime) -> None:
        uri = request.raw_path + ("?" + request.query if request.query else "")
        self.request_fields: Object = {"requestURI": uri, "verb": verb, "user": user_fields(who)}
        self.source_fields: Object = {}
        addresses = source_addresses(request)
        if addresses:
            self.source_fields["sourceIPs"] = addresses
        agent = request.headers.get("user-agent", "")
        if agent:
            too_long = len(agent) > _USER_AGENT_LIMIT
            self.source_fields["userAgent"] = agent[:_USER_AGENT_LIMIT] + _TRUNCATED if too_long else agent
        self.received_timestamp = format_micro_time(received)


def format_micro_time(when: datetime) -> str:
    """As MicroTime; ``isoformat`` is several times faster than ``strftime``."""
    return when.isoformat(timespec="microseconds")[:26] + "Z"


def build_event(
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
        **caller.request_fields,
    }
    if acting is not None:
        event["impersonatedUser"] = user_fields(acting)
    if constraint:
        event["authenticationMetadata"] = {"impersonationConstraint": constraint}
    event.update(caller.source_fields)
    if reference is not None:
        event["objectRef"] = reference
    if response_status is not None:
        event["responseStatus"] = response_status
    if request_object is not None:
        event["requestObject"] = request_object
    if response_object is not None:
        event["responseObject"] = response_object
    event["requestReceivedTimestamp"] = caller.received_timestamp
    event["stageTimestamp"] = format_micro_time(now)
    if annotations:
        event["annotations"] = dict(sorted(annotations.items()))
    return event


def encode(event: Object) -> bytes:
    return msgspec.json.encode(event)


def format_legacy_line(event: Object) -> str:
    """One line of ``--audit-log-format=legacy``."""
    user_info = event.get("user") or {}
    impersonated_user = event.get("impersonatedUser")
    status = event.get("responseStatus")
    fields = {
        "id": event["auditID"],
        "stage": event["stage"],
        "ip": (event.get("sourceIPs") or ["<unknown>"])[0],
        "method": event["verb"],
        "user": user_info.get("username") or "<none>",
        "groups": _join_quoted(user_info.get("groups")) or "<none>",
        "as": (impersonated_user or {}).get("username") or "<self>",
        "asgroups": _join_quoted((impersonated_user or {}).get("groups")) or "<lookup>",
        "user-agent": event.get("userAgent", ""),
        "namespace": (event.get("objectRef") or {}).get("namespace") or "<none>",
        "uri": event["requestURI"],
        "response": str(status["code"]) if status and status.get("code") else "<deferred>",
    }
    pairs = " ".join(f"{name}={_json_quote(value)}" for name, value in fields.items())
    return f"{event['requestReceivedTimestamp']} AUDIT: {pairs}"


def _join_quoted(values: list[str] | None) -> str:
    return ",".join(_json_quote(value) for value in values or ())


def _json_quote(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)


def without_managed_fields(obj: Any) -> Any:
    """Strips managed fields from an object, a list's items or a table's rows."""
    if not isinstance(obj, dict):
        return obj
    stripped_obj = dict(obj)
    metadata = stripped_obj.get("metadata")
    if isinstance(metadata, dict) and "managedFields" in metadata:
        stripped_obj["metadata"] = {key: value for key, value in metadata.items() if key != "managedFields"}
    if isinstance(stripped_obj.get("items"), list):
        stripped_obj["items"] = [without_managed_fields(item) for item in stripped_obj["items"]]
    if stripped_obj.get("kind") == "Table" and isinstance(stripped_obj.get("rows"), list):
        stripped_obj["rows"] = [
            {**row, "object": without_managed_fields(row.get("object"))} if isinstance(row, dict) else row
            for row in stripped_obj["rows"]
        ]
    return stripped_obj
