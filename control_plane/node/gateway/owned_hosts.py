"""Keeps the requests for an owned host from other namespaces' less specific rules, on every port; pure.

A request whose host has no rules on a port falls back to a wildcard's, or to those without a host. If the
host has an owner, only the rules of its users count there. ``txn.users`` is an entry of the owners' map: the
owned wildcard or else `=`, and the namespaces, each followed by `|`.
"""

from collections.abc import Iterator

from control_plane.lib.gateway import limits
from control_plane.lib.gateway.model import ANY, Frontend, Plan, short_hash

#: The entry of a shared name, which an owned wildcard may cover.
_SHARED = "shared"
_IS_OWNED = f"{{ var(txn.users) -m found }} !{{ var(txn.users) -m str {_SHARED} }}"
_IS_RESTRICTED = "{ var(txn.is_restricted) -m found }"


def map_file_lines(plan: Plan) -> dict[str, list[str]]:
    """Returns the maps of owned names and owned domains for each address."""
    files: dict[str, list[str]] = {}
    for address, users_by_host in plan.host_users.items():
        names = files[_file_name(address, "hosts")] = list[str]()
        domains = files[_file_name(address, "domains")] = list[str]()
        for host in sorted(users_by_host, key=lambda host: (-len(host), host)):
            users = "".join(f"{namespace}|" for namespace in users_by_host[host])
            if host.startswith(ANY):
                domains.append(f"{host[1:]} {f'{host}|{users}' if users else _SHARED}")
            else:
                names.append(f"{host} {f'=|{users}' if users else _SHARED}")
    return files


def _file_name(address: str, kind: str) -> str:
    return f"owned-{short_hash(address)}-{kind}.map"


def _lookup_rules(address: str, step: str, condition: str) -> Iterator[str]:
    lookup = f"{step} set-var(txn.users) var(txn.host)"
    yield f"{lookup},map_str({_file_name(address, 'hosts')}) if {condition}"
    yield f"{lookup},map_end({_file_name(address, 'domains')}) if {condition} !{{ var(txn.users) -m found }}"


def catch_all_rules(plan: Plan) -> Iterator[str]:
    """Yields rules that set ``txn.named`` for the hosts that Ingress rules without a host must not serve."""
    if "" in plan.host_users and any(site.host == ANY for site in plan.sites):
        yield from _lookup_rules("", "http-request", "!has_site !has_backend")
        namespace = plan.catch_all_namespace
        is_foreign = f" !{{ var(txn.users) -m sub |{namespace}| }}" if namespace else ""
        yield f"http-request set-var(txn.named) bool(1) if !has_site {_IS_OWNED}{is_foreign}"


def has_fallback(plan: Plan, frontend: Frontend) -> bool:
    return (
        frontend.address in plan.host_users
        and frontend.protocol != "tcp"
        and any(vhost.host.startswith(ANY) for vhost in frontend.places)
    )


def fallback_rules(
    frontend: Frontend, step: str, variable: str, guard: str, files: tuple[str, str, str]
) -> Iterator[str]:
    """Yields rules that replace the fallback in ``variable`` with the part of it that a user has written.

    ``files`` are the port's maps of exact hosts, of wildcards by domain, and of each namespace's parts.
    """
    exact_hosts, wildcards, parts = files
    has_fallen_back = f"{{ var({variable}) -m found }} !{{ var(txn.host),map_str({exact_hosts}) -m found }}"
    yield from _lookup_rules(frontend.address, step, has_fallen_back + guard)
    yield f"{step} set-var(txn.fallback) var(txn.host),map_end({wildcards},{ANY}) if {_IS_OWNED}"
    # The routes for the owned wildcard itself were checked when they were attached.
    is_checked = "{ var(txn.users),field(1,|),strcmp(txn.fallback) eq 0 }"
    yield f"{step} set-var(txn.is_restricted) bool(1) if {_IS_OWNED} !{is_checked}"
    yield f"{step} unset-var({variable}) if {_IS_RESTRICTED}"
    is_undecided = f"{_IS_RESTRICTED} !{{ var({variable}) -m found }}"
    for position in range(limits.HOST_USERS):
        key = f"var(txn.users),field({position + 2},|),concat(@,txn.fallback)"
        yield f"{step} set-var({variable}) {key},map_str({parts}) if {is_undecided}"
