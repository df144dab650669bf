"""Renders Gateway ports as HAProxy frontends and maps.

Map lookups route a request by host to a ``VirtualHost`` and then by path to a backend. Rules are needed only
for method, header and query matches, and for weighted splits.
"""

from __future__ import annotations

from collections.abc import Iterator

from control_plane.lib.gateway import hosts, server_names
from control_plane.lib.gateway.model import (
    ANY,
    UNPROTECTED,
    Choice,
    Condition,
    Frontend,
    Plan,
    Split,
    VirtualHost,
    short_hash,
)

EXACT, PREFIX = "gateway-exact.map", "gateway-prefix.map"
_PORTS = {"http": 80, "https": 443}
_CLOSED = """\
# An application may read /%61dmin, //admin or /x/../admin as the closed path /admin.
acl has_closed var(txn.place),map_str({closed}) -m found
http-request set-var(txn.plain) path,url_dec,regsub(/+,/,g) if has_closed
http-request return status 403 if has_closed !{{ var(txn.plain) -m found }}
http-request return status 403 if has_closed {{ path -m sub %00 }}
http-request return status 403 if has_closed {{ var(txn.plain),concat(/) -m sub /./ /../ }}
http-request set-var(txn.decoded) var(txn.place),concat(,txn.plain,/),map_beg({prefix}) if has_closed
http-request set-var(txn.decoded) var(txn.place),concat(,txn.plain),map_str({exact}) if has_closed
acl is_plain path,strcmp(txn.plain) eq 0
http-request return status 403 if {{ var(txn.decoded),map_str({closed}) -m found }} !is_plain"""


def map_file_lines(plan: Plan) -> dict[str, list[str]]:
    """Returns the lines of the map files, by file name."""
    if not plan.frontends:
        return {}
    files: dict[str, list[str]] = {EXACT: [], PREFIX: []}
    for frontend in plan.frontends:
        exact_hosts = files[_frontend_file_name(frontend, "hosts.map")] = list[str]()
        wildcard_hosts = files[_frontend_file_name(frontend, "domains.map")] = list[str]()
        if closed_keys := _closed_host_keys(frontend):
            files[_frontend_file_name(frontend, "closed.map")] = [f"{name} 1" for name in closed_keys]
        for host_index, vhost in _hosts_by_specificity(frontend):
            name = f"{frontend.port}.{host_index}"
            if vhost.host != ANY:
                host_lines = wildcard_hosts if vhost.host.startswith("*.") else exact_hosts
                host_lines.append(f"{vhost.host.lstrip('*')} {vhost.target or name}")
            for path in vhost.paths:
                host_lines = files[PREFIX if path.is_prefix else EXACT]
                host_lines.append(f"{name}{path.path} {_target_name(path.choices)}")
                files |= {
                    _pattern_file_name(condition): [condition.value]
                    for choice in path.choices
                    for condition in choice.conditions
                    if condition.is_pattern
                }
    return files


def _closed_host_keys(frontend: Frontend) -> list[str]:
    """Returns the names of the hosts, and of their paths' targets, that have a protected rule closed."""
    names = [
        name
        for host_index, vhost in _hosts_by_specificity(frontend)
        for path in vhost.paths
        if any(choice.target == UNPROTECTED.name for choice in path.choices)
        for name in (f"{frontend.port}.{host_index}", _target_name(path.choices))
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


def _target_name(choices: tuple[Choice, ...]) -> str:
    """Returns the only target, or a placeholder name if conditions have to choose one."""
    if len(choices) == 1 and not choices[0].conditions:
        return choices[0].target
    return f"choice-{short_hash(choices)}"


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
        if vhost.host == ANY:
            yield (
                f"{step} set-var({variable}) "
                f"str({vhost.target or f'{frontend.port}.{host_index}'}){unset_condition}"
            )
    if not is_stream_frontend(frontend):
        path = f"{step} set-var(txn.backend) var(txn.place),concat(,txn.path"
        yield f"{path}),map_str({EXACT})"
        yield f"{path},/),map_beg({PREFIX}) if !has_backend"
        if _closed_host_keys(frontend):
            yield from _CLOSED.format(
                closed=_frontend_file_name(frontend, "closed.map"), exact=EXACT, prefix=PREFIX
            ).splitlines()
        yield from _choice_rules(frontend)
    yield from _traffic_split_rules(plan, frontend, step)


def _choice_rules(frontend: Frontend) -> Iterator[str]:
    choice_lists = {
        _target_name(path.choices): path.choices for vhost in frontend.places for path in vhost.paths
    }
    conditional_choices = {
        name: choices for name, choices in choice_lists.items() if name.startswith("choice-")
    }
    if not conditional_choices:
        return
    conditions = {
        condition
        for choices in conditional_choices.values()
        for choice in choices
        for condition in choice.conditions
    }
    for text, cond in sorted((_match_expression(condition), condition) for condition in conditions):
        yield f"acl {_acl_name(cond)} {text}"
    for name, choices in sorted(conditional_choices.items()):
        for choice in choices:
            acls = "".join(f" {_acl_name(condition)}" for condition in choice.conditions)
            yield (
                f"http-request set-var(txn.backend) str({choice.target}) "
                f"if {{ var(txn.backend) -m str {name} }}{acls}"
            )
    yield "http-request unset-var(txn.backend) if { var(txn.backend) -m beg choice- }"


def _acl_name(condition: Condition) -> str:
    return f"if-{short_hash(condition)}"


def _pattern_file_name(condition: Condition) -> str:
    """Returns the name of the file that holds the condition's pattern."""
    return f"pattern-{short_hash(condition.value)}"


def _match_expression(condition: Condition) -> str:
    """Renders a condition. User input is compared in hexadecimal or read from a file, never inlined."""
    sample_fetch = {
        "method": "method",
        "path": "path",
        "end": "path",
        "header": f"req.fhdr({condition.name})",
        "query": f"url_param({condition.name}),url_dec(1)",
    }[condition.kind]
    if condition.is_pattern:
        return f"{sample_fetch} -m reg -f {_pattern_file_name(condition)}"
    match_method = "end" if condition.kind == "end" else "str"
    return f"{sample_fetch},hex -m {match_method} {condition.value.encode().hex().upper()}"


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
        yield "tcp-request content set-var(txn.host) req.ssl_sni,lower"
    elif frontend.protocol == "terminate":
        yield "tcp-request content set-var(txn.host) ssl_fc_sni,lower"
