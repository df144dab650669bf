"""Derives the verb, resource, namespace and name from a request's method and URL.

This is the only place that interprets a resource path. Authorization, the audit log and the route table all
use the result. It must equal upstream's, because aggregated API servers parse the forwarded path again.

Source: k8s.io/apiserver/pkg/endpoints/request/requestinfo.go.
"""

from urllib.parse import unquote_plus

from control_plane.api import errors, go_numbers, selectors
from control_plane.apiserver import request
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
_SELECTING_VERBS = frozenset(("list", "watch", "deletecollection"))
#: By the number of segments from the resource on.
_TEMPLATES = ("", request.COLLECTION, request.OBJECT, request.SUBRESOURCE)
_NAMESPACE_SUBRESOURCES = frozenset(("status", "finalize"))
_LONG_RUNNING_SUBRESOURCES = frozenset(("attach", "exec", "proxy", "log", "portforward"))
_LONG_RUNNING_VERBS = frozenset(("watch", "proxy"))


def parse_query(query: str) -> dict[str, list[str]]:
    """Query parameters in order; a pair with a semicolon is dropped, as net/url does."""
    result: dict[str, list[str]] = {}
    for pair in query.split("&"):
        if not pair or ";" in pair:
            continue
        name, _, value = pair.partition("=")
        if "%" in pair or "+" in pair:
            name, value = unquote_plus(name), unquote_plus(value)
        result.setdefault(name, []).append(value)
    return result


def parse(method: str, path: str, query: dict[str, list[str]]) -> RequestInfo:
    """Returns the RequestInfo for a request.

    Raises: StatusError 400 if the resource cannot be determined.
    """
    parts = path.strip("/").split("/")
    prefix = parts[0]
    if prefix == "api" and len(parts) > 2:
        group, version, parts = "", parts[1], parts[2:]
    elif prefix == "apis" and len(parts) > 3:
        group, version, parts = parts[1], parts[2], parts[3:]
    else:
        return RequestInfo(is_resource_request=False, path=path, verb=method.lower())
    verb, template = _VERBS.get(method, ""), ""
    verb_is_in_path = parts[0] in _SPECIAL_VERBS
    if verb_is_in_path:
        if len(parts) < 2:
            raise errors.bad_request(f"unable to determine kind and namespace from url, {path}")
        verb = parts.pop(0)
        template = verb + "/"
    namespace = ""
    if parts[0] == "namespaces" and len(parts) > 1:
        namespace = parts[1]
        if len(parts) > 2 and parts[2] not in _NAMESPACE_SUBRESOURCES:
            del parts[:2]
            template += request.IN_NAMESPACE if namespace else request.IN_EMPTY_NAMESPACE
    count = len(parts)
    resource = parts[0]
    name = parts[1] if count > 1 else ""
    subresource = parts[2] if count > 2 and verb != "proxy" else ""
    template += _TEMPLATES[count] if count < 4 else request.SUBPATH
    if (count > 1 and not name) or path[1] == "/" or (prefix == "apis" and not group):
        template = ""
    if not name:
        if verb == "get":
            watch_values = query.get("watch") if query else None
            verb = "watch" if watch_values and watch_values[0].lower() not in ("false", "0") else "list"
            name = _name_from_field_selector(query) if query else ""
        elif verb == "delete":
            verb = "deletecollection"
    field_selector = label_selector = ""
    if query and verb in _SELECTING_VERBS and not verb_is_in_path:
        field_selector, label_selector = (
            _first_query_value(query, "fieldSelector"),
            _first_query_value(query, "labelSelector"),
        )
    # Positional arguments are faster on this hot path.
    return RequestInfo(
        True, path, verb, prefix, group, version, namespace, resource, subresource, name, tuple(parts),
        field_selector, label_selector, template,
    )  # fmt: skip


def _first_query_value(query: dict[str, list[str]], name: str) -> str:
    values = query.get(name)
    return values[0] if values else ""


def _name_from_field_selector(query: dict[str, list[str]]) -> str:
    """Returns the name that a list or watch is narrowed to, so that ``resourceNames`` apply to it."""
    field_selector = _first_query_value(query, "fieldSelector")
    if "metadata.name" not in field_selector:
        return ""
    try:
        name = selectors.parse_fields(field_selector).requires_exact_match("metadata.name") or ""
        # A request with any invalid list option has no name.
        if label_selector := _first_query_value(query, "labelSelector"):
            selectors.parse_labels(label_selector)
        for option in ("limit", "timeoutSeconds"):
            if option in query:
                go_numbers.parse(query[option][0])
    except ValueError:
        return ""
    # An invalid path segment is ignored, so that it cannot pass for another name.
    return "" if name in (".", "..") or "/" in name or "%" in name else name


def is_long_running(info: RequestInfo) -> bool:
    """Requests without a deadline that do not count against the in-flight limits."""
    return info.is_resource_request and (
        info.verb in _LONG_RUNNING_VERBS or info.subresource in _LONG_RUNNING_SUBRESOURCES
    )
