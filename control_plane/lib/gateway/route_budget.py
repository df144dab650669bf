"""Estimates what listeners and routes add to HAProxy's configuration, before it is built; pure."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import budget, match_cost
from control_plane.lib.gateway.listeners import Listener
from control_plane.lib.gateway.model import UNPROTECTED
from control_plane.lib.gateway.references import Owner, secret_key
from control_plane.lib.gateway.route_rules import CompiledRoute, Match
from control_plane.lib.gateway.virtual_hosts import path_prefixes

_LISTENER_BYTES = 1024
_HOST_BYTES = 512
_TOO_MANY_ATTACHMENTS = (
    "its namespace is far over its budget, with routes on too many listeners and hostnames; remove some"
)


class Attachment(NamedTuple):
    """A route's rules on one listener, for these hostnames."""

    listener: Listener
    hosts: tuple[str, ...]
    rules: CompiledRoute


class RouteDemand(NamedTuple):
    """A route with its rules on each listener, and the rules that it gets if it must fail closed.

    If ``is_left_out``, its namespace has too many attachments, and its own were not worked out.
    """

    namespace: str
    attachments: Sequence[Attachment]
    closed_rules: Callable[[], CompiledRoute]
    is_left_out: bool = False


def refused_listener_owners(
    owners: Iterable[tuple[ObjectKey, Owner, Object]],
    secrets: Mapping[ObjectKey, Object],
    *,
    shares_ports: bool,
    percent: int = 100,
) -> dict[Owner, str]:
    """Returns the Gateways and ListenerSets that exceed a budget. Each comes with the key of its Gateway."""
    ports, sizes = [], []
    for gateway, owner, item in owners:
        specs = item["spec"].get("listeners") or ()
        needed: dict[Hashable, int] = {
            spec["port"] if shares_ports else (gateway, spec["port"]): 1
            for spec in specs
            if not (shares_ports and spec["port"] in (80, 443))
        }
        ports.append(budget.Demand(owner, owner.key.namespace, 0, needed))
        certificate_bytes = sum(
            budget.certificate_size(secrets.get(key))
            for spec in specs
            for ref in (spec.get("tls") or {}).get("certificateRefs") or ()
            if (key := secret_key(owner, ref))
        )
        sizes.append(
            budget.Demand(owner, owner.key.namespace, _LISTENER_BYTES * len(specs) + certificate_bytes)
        )
    refusals = budget.over_budget(sizes, budget.output_budget(percent))
    return refusals | budget.over_budget(ports, budget.port_budget())


def admit_routes(routes: Sequence[RouteDemand], percent: int = 100) -> tuple[dict[int, str], set[int]]:
    """Applies the budget to routes, the oldest first.

    Returns the indexes of the refused routes with the reason, and of those for which not even the closed
    rules fit. If such a route is protected, all routes of its namespace are refused and left out.
    """
    demands = [_demand(index, route.namespace, route.attachments) for index, route in enumerate(routes)]
    refusals = budget.over_budget(demands, budget.output_budget(percent))
    unattached = {index for index, route in enumerate(routes) if route.is_left_out}
    refusals |= dict.fromkeys(unattached, _TOO_MANY_ATTACHMENTS)
    # Only now is it affordable to look at each match on each host.
    admitted = [demand for demand in demands if demand.key not in refusals]
    repeated = _repeated_choice_sizes({demand.key: routes[demand.key].attachments for demand in admitted})
    refusals |= budget.over_budget(
        (demand._replace(own=demand.own + repeated[demand.key]) for demand in admitted),
        budget.output_budget(percent),
    )
    closed_rules = {index: routes[index].closed_rules() for index in refusals}
    closed_demands = (
        _demand(
            index, route.namespace, [item._replace(rules=closed_rules[index]) for item in route.attachments]
        )
        for index, route in enumerate(routes)
        if index in refusals
    )
    left_out = unattached.union(budget.over_budget(closed_demands, budget.output_budget(percent)))
    reasons = {
        routes[index].namespace: refusals[index]
        for index in sorted(left_out)
        if UNPROTECTED.name in closed_rules[index].backends
    }
    closed = {
        index: reasons[route.namespace] for index, route in enumerate(routes) if route.namespace in reasons
    }
    return closed | refusals, left_out | closed.keys()


def _demand(index: int, namespace: str, attachments: Sequence[Attachment]) -> budget.Demand[int]:
    shared: dict[Hashable, int] = {}
    sizes: dict[int, int] = {}
    size = 0
    for _, hosts, rules in attachments:
        if id(rules) not in sizes:
            sizes[id(rules)] = _HOST_BYTES + sum(map(_match_size, rules.matches))
            sizes[id(rules)] += (
                sum(len(split.shares) for split in rules.splits.values()) * 4 * budget.LINE_BYTES
            )
            for condition in (item for match in rules.matches for item in match.choice.conditions):
                if condition.is_pattern:  # A step limit needs a check too, and depends on the other patterns.
                    files = 4 if match_cost.estimate(condition.value).needs_step_limit else 1
                    shared[condition.value] = files * (budget.FILE_BYTES + len(condition.value))
            for name, backend in rules.backends.items():
                shared[name] = budget.BACKEND_BYTES + budget.lines_size(backend.lines)
        size += len(hosts) * sizes[id(rules)]
    return budget.Demand(index, namespace, size, shared)


def _match_size(match: Match) -> int:
    conditions = sum(
        2 * (len(condition.name) + len(condition.value) + budget.LINE_BYTES)
        + budget.PATTERN_BYTES * condition.is_pattern
        for condition in match.choice.conditions
    )
    # The path is in two maps, and each of its prefixes is looked up once.
    return 4 * budget.LINE_BYTES + len(match.path) * (4 + match.path.count("/") // 8) + conditions


def _repeated_choice_sizes(routes: Mapping[int, Sequence[Attachment]]) -> Counter[int]:
    """A prefix match with conditions is repeated for every path of its host that it covers."""
    paths: set[tuple[tuple[int, str, str], str, bool]] = set()
    conditional: list[tuple[int, tuple[int, str, str], Match]] = []
    for index, attachments in routes.items():
        for listener, hosts, rules in attachments:
            for host in hosts:
                place = listener.port or listener.public, listener.host, host
                paths.update((place, match.path, match.is_prefix) for match in rules.matches)
                conditional += [
                    (index, place, match)
                    for match in rules.matches
                    if match.is_prefix and match.choice.conditions
                ]
    covered = Counter((place, prefix) for place, path, _ in paths for prefix in path_prefixes(path))
    sizes: Counter[int] = Counter()
    for index, place, match in conditional:
        size = budget.LINE_BYTES * (3 + len(match.choice.conditions)) * (2 if match.choice.tests_path else 1)
        sizes[index] += covered[place, match.path] * size
    return sizes
