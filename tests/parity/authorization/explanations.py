"""Recognizes the accepted differences. None of them lets a request through that upstream forbids."""

import re
from typing import Any

from tests.parity.authorization.scenarios import Request

type Outcome = dict[str, Any]


def explain_difference(name: str, upstream: Outcome, ours: Outcome) -> str | None:
    request = Request.parse(name)
    path = request.target.partition("?")[0]
    differing = {field for field in upstream | ours if upstream.get(field) != ours.get(field)}
    statuses = (upstream["status"], ours["status"])
    if differing == {"reviews"} and ours["reviews"] == _without_escalation(upstream["reviews"]):
        return "late-escalation-check"
    if re.match("/api/v1/nodes/[^/]+/proxy", path) and request.user == "administrator":
        return "loopback-node-proxy" if differing <= {"status", "kubelet"} and statuses[0] == 400 else None
    if "/namespaces//" in path and differing == {"reviews"} and statuses == (400, 400):
        return "empty-namespace" if ours["reviews"] == upstream["reviews"][:1] else None
    if differing != {"status"}:
        return None
    if path in ("/api/v1/watch", "/api/v1/proxy") and statuses == (500, 400):
        return "verb-without-resource"
    if "example.com/" in path and ours["status"] in (404, 405) and _is_unusual_request(request.method, path):
        return "custom-resource-routes"
    if "/namespaces//" in path and request.method in ("POST", "DELETE") and ours["status"] == 400:
        return "empty-namespace"
    return None


def _without_escalation(reviews: list[str]) -> list[str]:
    return [review for review in reviews if "|escalate|" not in review]


def _is_unusual_request(method: str, path: str) -> bool:
    is_to_object = method == "POST" and not path.rstrip("/").endswith(("widgets", "gadgets", "/namespaces"))
    is_odd_watch = "/watch/" in path and (method != "GET" or "/watch/widgets/" in path)
    return method == "HEAD" or is_to_object or is_odd_watch or "//" in path or "/surplus" in path
