"""Renders Gateway ports as HAProxy frontends and maps.

Map lookups route a request by host to a ``VirtualHost`` and then by path to a backend. Rules are needed only
for method, header and query matches, and for weighted splits.
"""

from collections.abc import Iterator

from control_plane.lib.gateway import hosts, normalization, server_names
from control_plane.lib.gateway.model import ANY, UNPROTECTED, Frontend, Plan, Split, VirtualHost
from control_plane.node.gateway import choices, owned_hosts

EXACT, PREFIX = "gateway-exact.map", "gateway-prefix.map"
_NORMAL_EXACT, _NORMAL_PREFIX = "gateway-normal-exact.map", "gateway-normal-prefix.map"
_PORTS = {"http": 80, "https": 443}
#: Conditions see the path as it was sent, so another spelling could evade the one of a closed rule.
_CLOSED = (
    "http-request return status 403 if {{ var(txn.backend),map_str({closed}) -m found }}"
    " !{{ path,strcmp(txn.plain) eq 0 }}"
)


def map_file_lines(plan: Plan) -> dict[str, list[str]]:
    """Returns the lines of the map files, by file name."""
    if not plan.frontends:
        return {}
    files: dict[str, list[str]] = {EXACT: [], PREFIX: []}
    entries: dict[bool, list[tuple[str, str, str]]] = {False: [], True: []}
    for frontend in plan.frontends:
        files |= choices.ChoiceRules(frontend).files
        exact_hosts = files[_frontend_file_name(frontend, "hosts.map")] = list[str]()
        wildcard_hosts = files[_frontend_file_name(frontend, "domains.map")] = list[str]()
        if closed_keys := _closed_host_keys(frontend):
            files[_frontend_file_name(frontend, "closed.map")] = [f"{name} 1" for name in closed_keys]
        parts: list[str] = []
        if owned_hosts.has_fallback(plan, frontend):
            files[_frontend_file_name(frontend, "parts.map")] = parts
            files[_frontend_file_name(frontend, "wildcards.map")] = [
                f"{vhost.host[1:]} {vhost.host}"
                for _, vhost in _hosts_by_specificity(frontend)
                if vhost.host.startswith("*.") and not vhost.is_part
            ]
        for host_index, vhost in _hosts_by_specificity(frontend):
            name = f"{frontend.port}.{host_index}"
            if vhost.namespace:
                parts.append(f"{vhost.namespace}@{vhost.host} {vhost.target or name}")
            if vhost.host != ANY and not vhost.is_part:
                host_lines = wildcard_hosts if vhost.host.startswith("*.") else exact_hosts
                host_lines.append(f"{vhost.host.lstrip('*')} {vhost.target or name}")
            for path in vhost.paths:
                entries[path.is_prefix].append((name, path.path, choices.target_name(path.choices)))
    for is_prefix, as_sent, normal in ((False, EXACT, _NORMAL_EXACT), (True, PREFIX, _NORMAL_PREFIX)):
        files[as_sent] = [f"{name}{path} {target}" for name, path, target in entries[is_prefix]]
        files[normal] = list(normalization.map_lines(entries[is_prefix]))
    return files


def _closed_host_keys(frontend: Frontend) -> list[str]:
    """Returns the targets of the paths that have a protected rule closed."""
    names = [
        choices.target_name(path.choices)
        for vhost in frontend.places
        for path in vhost.paths
        if any(choice.target == UNPROTECTED.name for choice in path.choices)
    ]
    return list(dict.fromkeys(names))


def crt_list_entries(frontend: Frontend) -> Iterator[str]:
    """Yields the crt-list entries. The first is the default for unknown hosts."""
    return server_names.crt_list_lines(list(frontend.certificates))


def _frontend_file_name(frontend: Frontend, name: str) -> str:
    return f"gateway-{frontend.port}-{name}"


def _hosts_by_specificity(frontend: Frontend) -> list[tuple[int, VirtualHost]]:
    """Numbers the hosts from most to least specific, because HAProxy uses the first match."""
    return list(
        enumerate(sorted(frontend.places, key=lambda vhost: hosts.specificity(vhost.host), reverse=True))
    )


def crt_list_name(frontend: Frontend) -> str:
    """Returns the name of the frontend's crt-list file."""
    return _frontend_file_name(frontend, "certificates.list")


def is_stream_frontend(frontend: Frontend) -> bool:
    return frontend.protocol not in _PORTS


def backend_lookup_rules(plan: Plan, frontend: Frontend, unless: str = "") -> Iterator[str]:
    """Yields rules that set ``txn.backend`` from host and path, unless the ACL ``unless`` matches."""
    step = "tcp-request content" if is_stream_frontend(frontend) else "http-request"
    variable = "txn.backend" if is_stream_frontend(frontend) else "txn.place"
    guard = f" !{unless}" if unless else ""
    unset_condition = f" if !{{ var({variable}) -m found }}{guard}"
    if frontend.protocol != "tcp":
        host = f"{step} set-var({variable}) var(txn.host)"
        yield f"{host},map_str({_frontend_file_name(frontend, 'hosts.map')}){f' if{guard}' if guard else ''}"
        yield f"{host},map_end({_frontend_file_name(frontend, 'domains.map')}){unset_condition}"
    if unless:
        yield f"{step} set-var(txn.named) bool(1) if {{ var({variable}) -m found }}"
    for host_index, vhost in _hosts_by_specificity(frontend):
        if vhost.host == ANY and not vhost.is_part:
            yield (
                f"{step} set-var({variable}) "
                f"str({vhost.target or f'{frontend.port}.{host_index}'}){unset_condition}"
            )
    if owned_hosts.has_fallback(plan, frontend):
        exact, wildcards, parts = (
            _frontend_file_name(frontend, f"{name}.map") for name in ("hosts", "wildcards", "parts")
        )
        yield from owned_hosts.fallback_rules(frontend, step, variable, guard, (exact, wildcards, parts))
    if not is_stream_frontend(frontend):
        path = f"{step} set-var(txn.backend) var(txn.place),concat(,txn.path"
        yield f"{path}),map_str({EXACT})"
        yield f"{path},/),map_beg({PREFIX}) if !has_backend"
        yield from normalization.same_backend_rules(
            "txn.place", _NORMAL_EXACT, _NORMAL_PREFIX, "{ var(txn.place) -m found }"
        )
        if _closed_host_keys(frontend):
            yield _CLOSED.format(closed=_frontend_file_name(frontend, "closed.map"))
        yield from choices.ChoiceRules(frontend).lines
    yield from _traffic_split_rules(plan, frontend, step)


def _traffic_split_rules(plan: Plan, frontend: Frontend, step: str) -> Iterator[str]:
    targets = {vhost.target for vhost in frontend.places} | {
        choice.target for vhost in frontend.places for path in vhost.paths for choice in path.choices
    }
    for traffic_split in plan.splits:
        if traffic_split.name in targets:
            yield from _weighted_split_rules(traffic_split, step)


def _weighted_split_rules(traffic_split: Split, step: str) -> Iterator[str]:
    """Yields rules in which each backend in turn takes its share of the remaining requests."""
    remaining_weight = sum(weight for _, weight in traffic_split.shares)
    for backend, weight in traffic_split.shares:
        sampling_condition = (
            f" {{ rand({remaining_weight}) lt {weight} }}" if weight < remaining_weight else ""
        )
        undecided_condition = f"{{ var(txn.backend) -m str {traffic_split.name} }}"
        yield f"{step} set-var(txn.backend) str({backend}) if {undecided_condition}{sampling_condition}"
        remaining_weight -= weight


def redirect_variable_rules(frontend: Frontend) -> Iterator[str]:
    """Yields rules that set the scheme and port variables for redirects."""
    yield f"http-request set-var(txn.scheme) str({frontend.protocol})"
    if frontend.public != _PORTS[frontend.protocol]:
        yield f"http-request set-var(txn.port) str(:{frontend.public})"


def sni_rules(frontend: Frontend) -> Iterator[str]:
    """Yields rules that set ``txn.host`` from the TLS SNI."""
    if frontend.protocol == "passthrough":
        yield "tcp-request inspect-delay 10s"
        yield "tcp-request content reject if !{ req.ssl_hello_type 1 }"
        yield "tcp-request content set-var(txn.host) req.ssl_sni,rtrim(.),lower"
    elif frontend.protocol == "terminate":
        yield "tcp-request content set-var(txn.host) ssl_fc_sni,rtrim(.),lower"
