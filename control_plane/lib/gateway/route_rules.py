"""Compiles the rules of HTTPRoutes and GRPCRoutes into matches and backends.

Source: sigs.k8s.io/gateway-api, apis/v1/httproute_types.go and grpcroute_types.go, precedence included.
"""

import contextlib
import re
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from control_plane.api.meta import Object, ObjectKey, namespace_of
from control_plane.lib.gateway import backend_options, filters, limits, mirrors, regex_validation
from control_plane.lib.gateway.model import UNPROTECTED, Backend, Choice, Condition, Split, content_hash
from control_plane.lib.gateway.nginx import paths
from control_plane.lib.gateway.references import Problem, References, service_key

_EXACT, _PATTERN, _PREFIX = range(3)
"""The precedence of path match types. Upstream does not specify it for regular expressions."""
_HIGHEST_RANK = -2
"""Ranks before a match with or without a method."""
type _ParsedMatch = tuple[str, bool, tuple[Condition, ...], tuple[int, ...]]
"""A match's path, whether it is a prefix, its other conditions and its precedence."""
_ANY_NAME = "[^/]+"
INVALID_BACKEND = Backend("_invalid", lines=("http-request return status 500",))
REJECT_BACKEND = Backend("_closed", protocol="tcp", lines=("tcp-request content reject",))


class Match(msgspec.Struct, frozen=True):
    """A compiled route match. A lower ``rank`` takes precedence."""

    path: str
    is_prefix: bool
    choice: Choice
    rank: tuple[Any, ...]


class CompiledRoute(msgspec.Struct):
    """A compiled route, with its unresolved references and rejected rules.

    ``services`` are those to which BackendTLSPolicies can apply.
    """

    matches: list[Match] = msgspec.field(default_factory=list)
    backends: dict[str, Backend] = msgspec.field(default_factory=dict)
    splits: dict[str, Split] = msgspec.field(default_factory=dict)
    unresolved: list[Problem] = msgspec.field(default_factory=list)
    refused: list[Problem] = msgspec.field(default_factory=list)
    services: set[ObjectKey] = msgspec.field(default_factory=set)
    count: int = 0


def compile_route(route: Object, age: tuple[str, str, str], references: References) -> CompiledRoute:
    """Compiles an HTTPRoute or GRPCRoute. ``age`` sorts older routes first."""
    compiled_route = CompiledRoute()
    kind = route["kind"]
    compiled_route.count = len(route["spec"].get("rules") or ())
    for number, rule in enumerate(route["spec"].get("rules") or ()):
        matches = rule.get("matches") or [{}]
        try:
            parsed_matches = [
                _parse_http_match(match) if kind == "HTTPRoute" else _parse_grpc_match(match)
                for match in matches
            ]
            target = _compile_rule_target(compiled_route, route, number, matches, references)
        except Problem as problem:
            compiled_route.refused.append(Problem(problem.reason, f"rule {number + 1}: {problem.message}"))
            _compile_dropped_rule(compiled_route, kind, rule, (*age, number), with_conditions=True)
            continue
        for position, (path, is_prefix, conditions, weight) in enumerate(parsed_matches):
            rank = (*weight, *age, number, position)
            compiled_route.matches.append(Match(path, is_prefix, Choice(target, conditions), rank))
    return compiled_route


def compile_rejected_route(route: Object, age: tuple[str, str, str]) -> CompiledRoute:
    """Compiles a rejected route to errors for its paths, without anything that HAProxy could reject."""
    compiled_route = CompiledRoute()
    if route["kind"] not in ("HTTPRoute", "GRPCRoute"):
        compiled_route.matches.append(
            Match("/", True, Choice(_register_backend(compiled_route, REJECT_BACKEND)), age)
        )
        return compiled_route
    for number, rule in enumerate(route["spec"].get("rules") or ()):
        _compile_dropped_rule(compiled_route, route["kind"], rule, (*age, number), with_conditions=False)
    return compiled_route


def _compile_dropped_rule(
    compiled_route: CompiledRoute,
    kind: str,
    rule: Object,
    route_order: tuple[Any, ...],
    *,
    with_conditions: bool,
) -> None:
    """Answers the requests of a dropped rule with 500, so that a shorter path does not get them.

    A match that cannot be evaluated is left out, unless the rule has an unsupported filter. That may be its
    authentication, so everything that the match could cover is closed.
    """
    parts = (rule, *(rule.get("backendRefs") or ()))
    types = {entry.get("type") for filter_holder in parts for entry in filter_holder.get("filters") or ()}
    is_protected = not types <= filters.SUPPORTED
    matches: list[Object] = rule.get("matches") or [{}]
    for position, match in enumerate(matches):
        try:
            parsed_match = _parse_http_match(match) if kind == "HTTPRoute" else _parse_grpc_match(match)
        except Problem:
            parsed_match = None
        if parsed_match is None or (parsed_match[2] and not with_conditions):
            if not is_protected:
                continue
            parsed_match = _widen_match(match, parsed_match)
        path, is_prefix, conditions, weight = parsed_match
        target = _register_backend(compiled_route, UNPROTECTED if is_protected else INVALID_BACKEND)
        compiled_route.matches.append(
            Match(path, is_prefix, Choice(target, conditions), (*weight, *route_order, position))
        )


def _widen_match(match: Object, parsed_match: _ParsedMatch | None) -> _ParsedMatch:
    """Returns a match without conditions that covers every path of ``match``, and outranks its equals."""
    path = match.get("path") or {}
    if parsed_match is not None and not path:
        return parsed_match[0], parsed_match[1], (), parsed_match[3]
    value, path_type = str(path.get("value") or "/"), path.get("type", "PathPrefix")
    if path_type != "RegularExpression":
        with contextlib.suppress(Problem):
            text, is_prefix, _, weight = _parse_http_match({"path": path})
            return text, is_prefix, (), (*weight[:2], _HIGHEST_RANK, 0, 0)
    directory = paths.literal_prefix_pattern(value if len(value) <= limits.PATH_BYTES else "")
    directory = directory[: directory.rfind("/") + 1] if directory.startswith("/") else "/"
    return directory, True, (), (_PATTERN, -len(value), _HIGHEST_RANK, 0, 0)


def _parse_http_match(match: Object) -> _ParsedMatch:
    path = match.get("path") or {}
    path_type, value = path.get("type", "PathPrefix"), str(path.get("value") or "/")
    method = (Condition("method", match["method"]),) if match.get("method") else ()
    headers = _header_or_query_conditions("header", match.get("headers"))
    parameters = _header_or_query_conditions("query", match.get("queryParams"))
    conditions = (*method, *headers, *parameters)
    weight = (-len(method), -len(headers), -len(parameters))
    if path_type == "RegularExpression":
        return _regex_path_match(value, conditions, weight)
    _check_path(value)
    if path_type == "Exact":
        return value, False, conditions, (_EXACT, -len(value), *weight)
    text = value.rstrip("/") + "/"
    return text, True, conditions, (_PREFIX, -len(text), *weight)


def _check_path(path: str) -> None:
    """Validates a path. Our CRDs do so too, but a cluster may have different ones.

    Raises: Problem.
    """
    if len(path) > limits.PATH_BYTES:
        raise Problem("UnsupportedValue", f"a path is longer than {limits.PATH_BYTES} bytes")
    if not re.fullmatch(r"/[!-~]*", path):
        raise Problem("UnsupportedValue", f"path {path!r} is not a valid URL path")


def _regex_path_match(
    pattern: str, conditions: tuple[Condition, ...], weight: tuple[int, ...]
) -> _ParsedMatch:
    """Expresses a regular expression path as the prefix ``/`` with a condition."""
    path = Condition("path", regex_validation.pattern_file_line(pattern), is_pattern=True)
    return "/", True, (path, *conditions), (_PATTERN, -len(pattern), *weight)


def _header_or_query_conditions(match_type: Any, matches: Sequence[Object] | None) -> tuple[Condition, ...]:
    """Compiles header or query matches. The first of duplicate names wins; headers ignore case."""
    by_name: dict[str, Condition] = {}
    for match in matches or ():
        name = filters.validated_name(match["name"])
        is_pattern = match.get("type", "Exact") != "Exact"
        value = regex_validation.pattern_file_line(match["value"]) if is_pattern else match["value"]
        condition = Condition(match_type, value, name, is_pattern)
        by_name.setdefault(name.lower() if match_type == "header" else name, condition)
    return tuple(by_name.values())


def _parse_grpc_match(match: Object) -> _ParsedMatch:
    method_match = match.get("method") or {}
    service, method = method_match.get("service") or "", method_match.get("method") or ""
    headers = _header_or_query_conditions("header", match.get("headers"))
    weight = (-len(method), -len(headers), 0)
    if method_match.get("type", "Exact") != "Exact":
        return _regex_path_match(f"/(?:{service or _ANY_NAME})/(?:{method or _ANY_NAME})", headers, weight)
    if not re.fullmatch(r"[A-Za-z0-9_.]*", service + method):
        raise Problem("UnsupportedValue", f"{service}/{method} is not a valid method name")
    _check_path(f"/{service}/{method}")
    if service and method:
        path = f"/{service}/{method}"
        return path, False, headers, (_EXACT, -len(path), *weight)
    path = f"/{service}/" if service else "/"
    end = (Condition("end", f"/{method}"),) if method else ()
    return path, True, (*end, *headers), (_PREFIX, -len(path), *weight)


def _compile_rule_target(
    compiled_route: CompiledRoute,
    route: Object,
    rule_index: int,
    matches: Sequence[Object],
    references: References,
) -> str:
    """Returns the name of the backend or split for the rule at ``rule_index``.

    Raises: Problem.
    """
    rule = route["spec"]["rules"][rule_index]
    prefix = None
    if len(matches) == 1 and (path := matches[0].get("path") or {}).get("type", "PathPrefix") == "PathPrefix":
        prefix = filters.Prefix(str(path.get("value") or "/"))

    def mirror_lines(mirror: Object) -> Iterator[str]:
        return _mirror_directives(compiled_route, route, mirror, references)

    filter_lines = filters.filter_directives(rule.get("filters") or [], prefix, mirror_lines)
    if any(route_filter["type"] == "RequestRedirect" for route_filter in rule.get("filters") or ()):
        return _register_backend(
            compiled_route, Backend(f"_redirect_{content_hash(filter_lines)}", lines=tuple(filter_lines))
        )
    filter_lines += backend_options.backend_directives(route, rule_index)
    weights: dict[str, int] = {}
    for backend_ref in rule.get("backendRefs") or ():
        backend_lines = filters.filter_directives(backend_ref.get("filters") or [], prefix, mirror_lines)
        name = _add_service_backend(
            compiled_route, route, backend_ref, (*filter_lines, *backend_lines), references
        )
        if weight := backend_ref.get("weight", 1):
            weights[name] = weights.get(name, 0) + weight
    return add_weighted_split(compiled_route, weights) or _register_backend(compiled_route, INVALID_BACKEND)


def add_weighted_split(compiled: CompiledRoute, shares: dict[str, int]) -> str:
    """Adds a weighted split and returns its name, or returns the only backend's name."""
    if len(shares) < 2:
        return next(iter(shares), "")
    weighted_split = Split(f"split-{content_hash(sorted(shares.items()))}", tuple(sorted(shares.items())))
    compiled.splits[weighted_split.name] = weighted_split
    return weighted_split.name


def _register_backend(compiled_route: CompiledRoute, backend: Backend) -> str:
    compiled_route.backends[backend.name] = backend
    return backend.name


def _mirror_directives(
    compiled_route: CompiledRoute, route: Object, mirror: Object, references: References
) -> Iterator[str]:
    """Yields a mirror's directives. An unresolved Service is skipped and reported in the status.

    Raises: Problem.
    """
    if route["kind"] != "HTTPRoute":
        raise Problem("UnsupportedValue", f"filter RequestMirror of a {route['kind']} is not supported")
    backend_ref = mirror["backendRef"]
    try:
        backend = references.resolve_backend_ref(route["kind"], namespace_of(route), backend_ref)
    except Problem as problem:
        compiled_route.unresolved.append(problem)
        return
    compiled_route.services.add(service_key(namespace_of(route), backend_ref))
    if backend is not None:
        yield from mirrors.mirror_directives(_register_backend(compiled_route, backend), mirror)


def _add_service_backend(
    compiled_route: CompiledRoute,
    route: Object,
    backend_ref: Object,
    lines: tuple[str, ...],
    references: References,
) -> str:
    """Adds a backend and returns its name. An unresolved one returns 500 for its share of requests."""
    try:
        backend = references.resolve_backend_ref(route["kind"], namespace_of(route), backend_ref)
    except Problem as problem:
        compiled_route.unresolved.append(problem)
        return _register_backend(compiled_route, INVALID_BACKEND)
    compiled_route.services.add(service_key(namespace_of(route), backend_ref))
    if backend is None:
        return _register_backend(compiled_route, INVALID_BACKEND)
    if route["kind"] == "GRPCRoute" and backend.protocol == "http":
        backend = msgspec.structs.replace(backend, name=f"{backend.name}_grpc", protocol="h2c")
    if lines:
        backend = msgspec.structs.replace(backend, name=f"{backend.name}_{content_hash(lines)}", lines=lines)
    return _register_backend(compiled_route, backend)


def compile_stream_route(
    route: Object, age: tuple[str, str, str], references: References, *, by_policy: bool
) -> CompiledRoute:
    """Compiles the single rule of a TLSRoute or TCPRoute. ``by_policy`` applies BackendTLSPolicies."""
    compiled_route = CompiledRoute(count=1)
    weights: dict[str, int] = {}
    for backend_ref in route["spec"]["rules"][0].get("backendRefs") or ():
        try:
            backend = references.resolve_backend_ref(
                route["kind"], namespace_of(route), backend_ref, by_policy=by_policy
            )
        except Problem as problem:
            compiled_route.unresolved.append(problem)
            backend = None
        else:
            if by_policy:
                compiled_route.services.add(service_key(namespace_of(route), backend_ref))
        if backend is not None:
            backend = msgspec.structs.replace(backend, name=f"{backend.name}_tcp", protocol="tcp")
        name = _register_backend(compiled_route, backend or REJECT_BACKEND)
        if weight := backend_ref.get("weight", 1):
            weights[name] = weights.get(name, 0) + weight
    target = add_weighted_split(compiled_route, weights) or _register_backend(compiled_route, REJECT_BACKEND)
    compiled_route.matches.append(Match("/", True, Choice(target), age))
    return compiled_route
