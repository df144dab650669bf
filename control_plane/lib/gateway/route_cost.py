"""Decides how long a path, query or header the matches of routes can be tried on; pure."""

import re
from collections.abc import Iterable, Iterator

from control_plane.lib.gateway import match_cost
from control_plane.lib.gateway.match_cost import Cost
from control_plane.lib.gateway.model import Choice, Condition, Frontend
from control_plane.lib.gateway.nginx import paths

#: Looking for one header among a hundred.
_HEADER_COST = Cost(2000)


def max_length(choices: tuple[Choice, ...]) -> int:
    """Returns the longest subject that all choices of a path can be tried on, or -1 if there is none."""
    return match_cost.max_length(_total_cost(choices))


def warnings(frontends: Iterable[Frontend]) -> Iterator[tuple[str, Choice, str]]:
    """Yields the host, and a message, for each choice among those that refuse ordinary requests."""
    hosts = {
        path.choices: vhost.host
        for frontend in frontends
        for vhost in frontend.places
        for path in vhost.paths
        if path.choices[0].conditions
    }
    for choices, host in hosts.items():
        if (length := max_length(choices)) < match_cost.USUAL_LENGTH:
            message = (
                f"paths, queries or headers of more than {max(length, 0)} bytes get 400 on host {host}, "
                "because its matches are expensive; use fewer regular expressions, or fewer repetitions"
            )
            yield from ((host, choice, message) for choice in choices if choice.conditions)


def _cost(condition: Condition) -> Cost:
    cost = match_cost.estimate(condition.value).cost if condition.is_pattern else Cost()
    if condition.kind == "query":
        # The query is searched and decoded, and every third character can start another occurrence.
        return cost.plus(Cost(0, 8 + cost.constant / 3))
    return cost.plus(Cost(0, 2) if condition.kind == "end" else _HEADER_COST)


def _total_cost(choices: tuple[Choice, ...]) -> Cost:
    """A choice that tests the path is tried with both of its spellings."""
    path_costs, other_costs = [], []
    for choice in choices:
        for condition in choice.conditions:
            cost = _cost(condition).times(2 if choice.tests_path else 1)
            if condition.kind == "path":
                body = re.sub(r"^\^(?:\(\?i\))?\(\?:\^?|\)\\z\Z", "", condition.value)
                path_costs.append((paths.literal_prefix_pattern(body).lower(), cost))
            else:
                other_costs.append(cost)
    return match_cost.total((match_cost.total_by_prefix(path_costs), *other_costs))
