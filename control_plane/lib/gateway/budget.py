"""Decides which objects fit into their namespace's and the cluster's budget; pure.

The decision depends only on API objects other than EndpointSlices, so that every node and the controller
manager reach the same one. A namespace keeps its oldest objects. If the cluster's budget is short, the
namespaces that use the most lose objects first, so that a small one is never crowded out. A node that is
short of memory applies the same rules to a percentage of the cluster's budget.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from typing import NamedTuple

from control_plane.api.meta import Object
from control_plane.lib.gateway import limits

# What the parts of a configuration count as, besides their text. They stand for HAProxy's memory,
# and for files the time to look them up, which grows with the square of their number.
LINE_BYTES = 64
PATTERN_BYTES = 2048
BACKEND_BYTES = 4096
FILE_BYTES = 16_384
CERTIFICATE_BYTES = 4096

NODE_REASON = "a gateway node has memory for only"
"""Part of each reason that applies only to the node that gives it."""


class Budget(NamedTuple):
    """The limits of one resource. Messages show them in multiples of ``scale``, followed by ``unit``.

    Only ``percent`` of the limit for the cluster can be used.
    """

    namespace: int
    cluster: int
    unit: str
    scale: int = 1
    percent: int = 100


class Demand[Key: Hashable](NamedTuple):
    """What an object needs. Each part in ``shared`` counts once, however many objects need it."""

    key: Key
    namespace: str
    own: int
    shared: Mapping[Hashable, int] = {}


def output_budget(percent: int = 100) -> Budget:
    unit = "MiB of gateway configuration"
    return Budget(limits.NAMESPACE_BYTES, limits.CLUSTER_BYTES, unit, 1 << 20, percent)


def cluster_servers(percent: int) -> int:
    """This budget shrinks faster than that for output, because a backend still works with fewer servers."""
    return limits.CLUSTER_SERVERS * percent**2 // 100**2


def port_budget() -> Budget:
    return Budget(limits.NAMESPACE_PORTS, limits.CLUSTER_PORTS, "listener ports")


def secret_budget() -> Budget:
    return Budget(limits.NAMESPACE_SECRETS, limits.CLUSTER_SECRETS, "Secrets")


def lines_size(lines: Iterable[str]) -> int:
    return sum(len(line) + LINE_BYTES for line in lines)


def certificate_size(secret: Object | None) -> int:
    data = (secret or {}).get("data") or {}
    return CERTIFICATE_BYTES + sum(len(data.get(name) or "") for name in ("tls.crt", "ca.crt", "ca.crl"))


def over_budget[Key: Hashable](demands: Iterable[Demand[Key]], budget: Budget) -> dict[Key, str]:
    """Returns the objects that do not fit, each with the reason. ``demands`` has the oldest first."""
    refusals: dict[Key, str] = {}
    used: Counter[str] = Counter()
    shared_by_namespace: dict[str, set[Hashable]] = {}
    candidates: list[tuple[int, Demand[Key]]] = []
    for demand in demands:
        shared = shared_by_namespace.setdefault(demand.namespace, set())
        amount = used[demand.namespace] + _additional_amount(demand, shared)
        if amount > budget.namespace:
            refusals[demand.key] = (
                f"its namespace would need more than {budget.namespace // budget.scale} {budget.unit}; "
                "simplify it, or move objects to another namespace"
            )
            continue
        used[demand.namespace] = amount
        shared.update(demand.shared)
        candidates.append((amount, demand))
    cluster_used, shared, limit = 0, set(), budget.cluster * budget.percent // 100
    cause = "the cluster would need more than" if budget.percent == 100 else NODE_REASON
    for _, demand in sorted(candidates, key=lambda candidate: candidate[0]):
        amount = cluster_used + _additional_amount(demand, shared)
        if amount > limit:
            refusals[demand.key] = (
                f"{cause} {limit // budget.scale} {budget.unit}, and this namespace is among the largest; "
                "simplify or delete some of its objects"
            )
            continue
        cluster_used = amount
        shared.update(demand.shared)
    return refusals


def _additional_amount[Key: Hashable](demand: Demand[Key], counted: set[Hashable]) -> int:
    return demand.own + sum(size for part, size in demand.shared.items() if part not in counted)


def fair_share(amounts: Iterable[int], limit: int) -> int:
    """Returns the largest cap on each amount with which their sum stays within ``limit``."""
    remaining = sorted(amounts, reverse=True)
    while remaining and remaining[-1] * len(remaining) <= limit:
        largest = remaining.pop()
        limit -= largest
        if not remaining:
            return largest
    return limit // max(len(remaining), 1)
