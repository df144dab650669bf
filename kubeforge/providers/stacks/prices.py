"""Estimates a cluster's hourly cost from a small table of list prices. No I/O.

US dollars on demand, without taxes, traffic and discounts, in each cloud's cheapest large region (us-east-1,
us-central1, eastus); elsewhere it is up to a third more. Looked up in 2026.
"""

from collections import Counter
from collections.abc import Sequence

from kubeforge.config import cloud, cloud_layout, providers

HOURS_PER_MONTH = 730
_NODE_GROUPS = ("control_plane", "workers")


def leftover_cost(provider: str, gibibytes: int = 0) -> str:
    """Describe the monthly cost of leftover disks, or the disk and load balancer rates if no size
    is given.
    """
    prices = providers.CLOUDS[provider].prices
    if gibibytes:
        return f"about {gibibytes * prices.disk:.2f} US dollars a month"
    balancer_cost = prices.balancer * HOURS_PER_MONTH
    return (
        f"about {prices.disk:.2f} US dollars a month for each GiB, {balancer_cost:.0f} for each load balancer"
    )


def describe_cost_estimate(
    provider: str, settings: cloud.CloudSettings, existing: Sequence[cloud.CloudMachine] = ()
) -> str:
    """Describe the planned hourly cost, any sizes without a price, and the cost of `existing` machines.

    Raises: ValueError, as `layout.machines` does.
    """
    total, unknown_sizes = _hourly_cost(provider, settings, cloud_layout.plan_machines(provider, settings))
    old_cost_text = suffix = ""
    if existing:
        cost, unpriced_sizes = _hourly_cost(provider, settings, existing)
        unpriced_text = (
            f" plus {_format_size_counts(unpriced_sizes)}"
            if unpriced_sizes and unpriced_sizes != unknown_sizes
            else ""
        )
        old_cost_text, suffix = f"{cost:.2f} US dollars an hour now{unpriced_text}, ", " afterwards"
    line = (
        f"estimated cost: {old_cost_text}{total:.2f} US dollars "
        f"an hour{suffix}, about {total * HOURS_PER_MONTH:.0f} a "
        "month (list prices; without traffic, taxes and discounts)"
    )
    return (
        f"{line}, plus {_format_size_counts(unknown_sizes)}, whose price is unknown"
        if unknown_sizes
        else line
    )


def _format_size_counts(unknown_sizes: Counter[str]) -> str:
    return ", ".join(f"{count} {size}" for size, count in sorted(unknown_sizes.items()))


def _hourly_cost(
    provider: str,
    settings: cloud.CloudSettings,
    machines: Sequence[cloud.CloudMachine | cloud_layout.PlannedMachine],
) -> tuple[float, Counter[str]]:
    """Return the hourly US dollars for these machines and their network, and the sizes without a price."""
    prices = providers.CLOUDS[provider].prices
    total = 0.0
    unknown_sizes: Counter[str] = Counter()
    for machine in machines:
        price = prices.sizes.get(machine.size)
        if price is None:
            unknown_sizes[machine.size] += 1
        else:
            total += price * (prices.spot if machine.spot else 1)
        total += machine.disk * prices.disk / HOURS_PER_MONTH
        total += prices.address if settings.access.is_public(node=machine.group in _NODE_GROUPS) else 0
    if settings.access.mode not in ("public", "private") and not settings.existing.network_id:
        total += len(cloud_layout.effective_zones(provider, settings)) * prices.nat_gateway
    if settings.api_load_balancer == "cloud":
        total += prices.balancer
    return total, unknown_sizes
