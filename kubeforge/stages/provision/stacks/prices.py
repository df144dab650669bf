"""Estimates a cluster's hourly cost from a small table of list prices. No I/O.

US dollars on demand, without taxes, traffic and discounts, in each cloud's cheapest large region (us-east-1,
us-central1, eastus); elsewhere it is up to a third more. Looked up in 2026.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from kubeforge.config import cloud, cloud_layout, providers

HOURS_PER_MONTH = 730
_NODES = ("control_plane", "workers")


def leftover_cost(provider: str, gibibytes: int = 0) -> str:
    """Describe the monthly cost of leftover disks, or the disk and load balancer rates if no size
    is given.
    """
    prices = providers.CLOUDS[provider].prices
    if gibibytes:
        return f"about {gibibytes * prices.disk:.2f} US dollars a month"
    balancer = prices.balancer * HOURS_PER_MONTH
    return f"about {prices.disk:.2f} US dollars a month for each GiB, {balancer:.0f} for each load balancer"


def estimate(provider: str, settings: cloud.CloudSettings, present: Sequence[cloud.CloudMachine] = ()) -> str:
    """Describe the planned hourly cost, any sizes without a price, and the cost of `present` machines.

    Raises: ValueError, as `layout.machines` does.
    """
    total, unknown = _sum(provider, settings, cloud_layout.machines(provider, settings))
    before = now = ""
    if present:
        cost, others = _sum(provider, settings, present)
        besides = f" plus {_sizes(others)}" if others and others != unknown else ""
        before, now = f"{cost:.2f} US dollars an hour now{besides}, ", " afterwards"
    line = (
        f"estimated cost: {before}{total:.2f} US dollars an hour{now}, about {total * HOURS_PER_MONTH:.0f} a "
        "month (list prices; without traffic, taxes and discounts)"
    )
    return f"{line}, plus {_sizes(unknown)}, whose price is unknown" if unknown else line


def _sizes(unknown: Counter[str]) -> str:
    return ", ".join(f"{number} {size}" for size, number in sorted(unknown.items()))


def _sum(
    provider: str,
    settings: cloud.CloudSettings,
    machines: Sequence[cloud.CloudMachine | cloud_layout.Planned],
) -> tuple[float, Counter[str]]:
    """Return the hourly US dollars for these machines and their network, and the sizes without a price."""
    prices = providers.CLOUDS[provider].prices
    total = 0.0
    unknown: Counter[str] = Counter()
    for one in machines:
        price = prices.sizes.get(one.size)
        if price is None:
            unknown[one.size] += 1
        else:
            total += price * (prices.spot if one.spot else 1)
        total += one.disk * prices.disk / HOURS_PER_MONTH
        total += prices.address if settings.access.is_public(node=one.group in _NODES) else 0
    if settings.access.mode not in ("public", "private") and not settings.existing.given:
        total += len(cloud_layout.zones(provider, settings)) * prices.nat_gateway
    if settings.api_load_balancer == "cloud":
        total += prices.balancer
    return total, unknown
