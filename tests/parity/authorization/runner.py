"""Sends the scenarios' requests, and collects what each one caused.

Writes are dry runs, so that every request meets the same objects.
"""

import contextlib
import http.client
import json
import uuid
from collections.abc import Sequence
from typing import Any

from tests.parity.authorization.cluster import Cluster
from tests.parity.authorization.scenarios import NAME, STREAMS, USERS, Request
from tests.support.waiting import eventually

_ATTRIBUTES = ("verb", "group", "version", "namespace", "resource", "name", "subresource", "path")
_REFERENCE = ("apiGroup", "apiVersion", "namespace", "resource", "name", "subresource")
_WEBSOCKET = {"Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}


def run(cluster: Cluster, names: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Returns each scenario's status, access reviews, requests to the kubelet and audit event."""
    results: dict[str, dict[str, Any]] = {}
    audited: dict[str, str] = {}
    with contextlib.ExitStack() as stack:
        connections = {user: stack.enter_context(contextlib.closing(cluster.connect(user))) for user in USERS}
        for name in names:
            request = Request.parse(name)
            cluster.reviews.clear()
            cluster.kubelet_requests.clear()
            audit_id = str(uuid.uuid4())
            status = _send(connections[request.user], request, cluster.token, audit_id)
            results[name] = {"status": status, "reviews": [*map(_format_access_review, cluster.reviews)]}
            if cluster.kubelet_requests:
                results[name]["kubelet"] = sorted({*cluster.kubelet_requests})
            if cluster.reviews:  # A request that cannot be parsed is neither authorized nor audited.
                audited[audit_id] = name
    for audit_id, event in _audit_events(cluster, set(audited)).items():
        results[audited[audit_id]]["audit"] = event
    return results


def _send(connection: http.client.HTTPSConnection, request: Request, token: str, audit_id: str) -> int:
    path, _, query = request.target.partition("?")
    parameters = [query] if query else []
    headers, body = {"Audit-ID": audit_id}, None
    if request.user == "service-account":
        headers["Authorization"] = f"Bearer {token}"
    if any(stream in path for stream in STREAMS):
        parameters.append("stdout=true&command=true&ports=80")
    elif request.method in ("PUT", "PATCH", "DELETE") or (request.method == "POST" and "proxy" not in path):
        parameters.append("dryRun=All")
    if request.upgrade:
        headers |= {"Connection": "Upgrade", "Upgrade": request.upgrade}
        headers |= _WEBSOCKET if request.upgrade == "websocket" else {}
    elif request.method == "PATCH":
        headers["Content-Type"], body = "application/merge-patch+json", "{}"
    elif request.method in ("POST", "PUT"):
        # It reaches the handler and no further, because validation is not compared here.
        headers["Content-Type"], body = "application/json", json.dumps({"metadata": NAME})
    connection.request(request.method, "?".join(filter(None, (path, "&".join(parameters)))), body, headers)
    with connection.getresponse() as response:
        if request.upgrade or (response.status == 200 and "watch" in request.target):
            connection.close()
        else:
            response.read()
    return response.status


def _format_access_review(spec: dict[str, Any]) -> str:
    """Formats a SubjectAccessReview. UIDs and the values of ``extra`` differ between clusters."""
    attributes = spec.get("resourceAttributes") or spec["nonResourceAttributes"]
    fields = [_format_user(spec["user"], spec), *(attributes.get(field, "") for field in _ATTRIBUTES)]
    for selector in ("fieldSelector", "labelSelector"):
        for term in attributes.get(selector, {}).get("requirements", ()):
            fields.append(f"{selector} {term['key']} {term['operator']} {','.join(term.get('values', ()))}")
    return "|".join(fields)


def _format_user(name: str, user: dict[str, Any]) -> str:
    groups = (group.removeprefix("system:") for group in user.get("groups", ()))
    extra = (key.rpartition("/")[2] for key in sorted(user.get("extra", ())))
    return ",".join((name, *groups, *extra, *(["uid"] if user.get("uid") else [])))


def _audit_events(cluster: Cluster, audit_ids: set[str]) -> dict[str, str]:
    """Waits for the events, because they may be written after the response is sent."""
    events: dict[str, str] = {}
    with cluster.audit_log.open("rb") as log:

        def has_all_events() -> bool:
            while line := log.readline():
                if not line.endswith(b"\n"):
                    log.seek(-len(line), 1)
                    break
                event = json.loads(line)
                if event["auditID"] in audit_ids:
                    events[event["auditID"]] = _format_audit_event(event)
            return len(events) == len(audit_ids)

        eventually(has_all_events, "an audit event for each request")
    return events


def _format_audit_event(event: dict[str, Any]) -> str:
    reference = (event.get("objectRef", {}).get(field, "") for field in _REFERENCE)
    decision = event.get("annotations", {}).get("authorization.k8s.io/decision", "")
    return "|".join((event["user"]["username"], event["verb"], *reference, decision))
