"""Arranges the matches of a port's routes by host and path; pure."""

import heapq
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from control_plane.lib.gateway import hosts
from control_plane.lib.gateway.model import Choice, Path, VirtualHost
from control_plane.lib.gateway.route_rules import Match


def build_virtual_hosts(
    by_listener: Mapping[str, Mapping[str, list[Match]]], *, is_stream: bool
) -> tuple[VirtualHost, ...]:
    """Builds the hosts of a port from the matches by listener hostname and route hostname.

    The most specific listener gets all of a host's requests, and within it the most specific routes.
    """
    matches_by_host = {
        host: routes.get(host, [])
        for listener_host, routes in by_listener.items()
        for host in (listener_host, *routes)
        if hosts.most_specific_pattern(by_listener, host) == listener_host
    }
    return tuple(
        _build_virtual_host(host, _ranked(matches), is_stream)
        for host, matches in sorted(matches_by_host.items())
    )


def with_namespace_parts(
    vhosts: Iterable[VirtualHost],
    matches_by_host: Mapping[str, Mapping[str, list[Match]]],
    *,
    is_stream: bool,
) -> Iterator[VirtualHost]:
    """Adds each namespace's part of the hosts in ``matches_by_host``, whose matches are by namespace."""
    for vhost in vhosts:
        by_namespace = matches_by_host.get(vhost.host, {})
        if len(by_namespace) == 1:
            yield msgspec.structs.replace(vhost, namespace=next(iter(by_namespace)))
            continue
        yield vhost
        for namespace, matches in sorted(by_namespace.items()):
            part = _build_virtual_host(vhost.host, _ranked(matches), is_stream)
            yield msgspec.structs.replace(part, namespace=namespace, is_part=True)


def _ranked(matches: Iterable[Match]) -> list[Match]:
    return sorted(dict.fromkeys(matches), key=lambda match: match.rank)


def _build_virtual_host(host: str, matches: list[Match], is_stream: bool) -> VirtualHost:
    """Builds a host's routing from ordered ``matches``. Each path lists all choices that can apply."""
    if is_stream:
        return VirtualHost(host, target=matches[0].choice.target if matches else "")
    positions: dict[tuple[str, bool], list[int]] = {}
    for position, match in enumerate(matches):
        positions.setdefault((match.path, match.is_prefix), []).append(position)
    paths = []
    for path, is_prefix in sorted(positions):
        covering = [positions.get((prefix, True), []) for prefix in path_prefixes(path)]
        covering += [] if is_prefix else [positions[path, False]]
        choices = _reachable_choices(matches[position].choice for position in heapq.merge(*covering))
        paths.append(Path(path, is_prefix, tuple(dict.fromkeys(choices))))
    return VirtualHost(host, tuple(paths))


def _reachable_choices(choices: Iterable[Choice]) -> Iterator[Choice]:
    for choice in choices:
        yield choice
        if not choice.conditions:
            return


def path_prefixes(path: str) -> Iterator[str]:
    """Yields the prefixes, each with its final slash, that cover a path."""
    text, end = path if path.endswith("/") else f"{path}/", 0
    while end := text.find("/", end) + 1:
        yield text[:end]
