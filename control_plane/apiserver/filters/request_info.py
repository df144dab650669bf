"""Derives the verb, resource, namespace and name from a request's method and URL.

Source: k8s.io/apiserver/pkg/endpoints/request/requestinfo.go.
"""

from __future__ import annotations

from urllib.parse import unquote_plus

from control_plane.api import errors, selectors
from control_plane.apiserver.request import RequestInfo

_VERBS = {
    "POST": "create",
    "GET": "get",
    "HEAD": "get",
    "PUT": "update",
    "PATCH": "patch",
    "DELETE": "delete",
}
_SPECIAL_VERBS = frozenset(("proxy", "watch"))
_NAMESPACE_SUBRESOURCES = frozenset(("status", "finalize"))
_LONG_RUNNING_SUBRESOURCES = frozenset(("attach", "exec", "proxy", "log", "portforward"))
_LONG_RUNNING_VERBS = frozenset(("watch", "proxy"))


def parse_query(query: str) -> dict[str, list[str]]:
    """Query parameters in order; a pair with a semicolon is dropped, as net/url does."""
    result: dict[str, list[str]] = {}
    for part in query.split("&"):
        if not part or ";" in part:
            continue
        name, _, value = part.partition("=")
        if "%" in part or "+" in part:
            name, value = unquote_plus(name), unquote_plus(value)
        result.setdefault(name, []).append(value)
    return result


def parse(method: str, path: str, query: dict[str, list[str]]) -> RequestInfo:
    """Returns the RequestInfo for a request.

    Raises: StatusError 400 if the resource cannot be determined.
    """
    parts = [*filter(None, path.split("/"))]
    if len(parts) < 3 or parts[0] not in ("api", "apis"):
        return RequestInfo(is_resource_request=False, path=path, verb=method.lower())
    prefix, group = parts[0], ""
    del parts[0]
    if prefix == "apis":
        if len(parts) < 3:
            return RequestInfo(is_resource_request=False, path=path, verb=method.lower())
        group = parts.pop(0)
    version = parts.pop(0)
    verb = _VERBS.get(method, "")
    if parts[0] in _SPECIAL_VERBS:
        if len(parts) < 2:
            raise errors.bad_request(f"unable to determine kind and namespace from url, {path}")
        verb = parts.pop(0)
    namespace = ""
    if parts[0] == "namespaces" and len(parts) > 1:
        namespace = parts[1]
        if len(parts) > 2 and parts[2] not in _NAMESPACE_SUBRESOURCES:
            del parts[:2]
    resource = parts[0]
    name = parts[1] if len(parts) > 1 else ""
    subresource = parts[2] if len(parts) > 2 and verb not in _SPECIAL_VERBS else ""
    field_selector = label_selector = ""
    if not name and verb in ("get", "delete", "watch"):
        if query:
            field_selector = _first(query, "fieldSelector")
            label_selector = _first(query, "labelSelector")
            name = _name_of(field_selector)
        if verb == "get":
            asked = query.get("watch") if query else None
            verb = "watch" if asked and asked[0].lower() not in ("false", "0") else "list"
        elif verb == "delete":
            verb = "deletecollection"
    # Positional arguments are faster on this hot path.
    return RequestInfo(
        True, path, verb, prefix, group, version, namespace, resource, subresource, name, tuple(parts),
        field_selector, label_selector,
    )  # fmt: skip


def _first(query: dict[str, list[str]], name: str) -> str:
    values = query.get(name)
    return values[0] if values else ""


def _name_of(field_selector: str) -> str:
    """The one name a collection request is narrowed to, so that authorization by name works on it."""
    if "metadata.name" not in field_selector:
        return ""
    try:
        name = selectors.parse_fields(field_selector).exact_match("metadata.name") or ""
    except ValueError:
        return ""
    # An invalid path segment is ignored, so that it cannot pass for another name.
    return "" if name in (".", "..") or "/" in name or "%" in name else name


def is_long_running(info: RequestInfo) -> bool:
    """Requests without a deadline that do not count against the in-flight limits."""
    return info.is_resource_request and (
        info.verb in _LONG_RUNNING_VERBS or info.subresource in _LONG_RUNNING_SUBRESOURCES
    )
