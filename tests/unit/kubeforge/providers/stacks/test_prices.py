"""The estimate of what a cluster costs."""

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout, providers
from kubeforge.config.providers import interface
from kubeforge.providers.stacks import prices


def test_cost_estimate_includes_machines_disks_nat_and_load_balancer() -> None:
    settings = cloud.CloudSettings(region="us-east-1", pools=(cloud.NodePool(name="w", count=1),))
    machines = 4 * 0.096 + 0.0104
    disks = (4 * 40 + 20) * 0.08 / 730
    expected = machines + disks + 3 * 0.045 + 0.0225 + 0.005
    assert prices.describe_cost_estimate("aws", settings).startswith(
        f"estimated cost: {expected:.2f} US dollars an hour"
    )


def test_spot_machines_cost_less_and_unknown_sizes_are_named() -> None:
    def line(**fields: object) -> str:
        pool = cloud.NodePool(name="w", count=10, **fields)  # type: ignore[arg-type]
        return prices.describe_cost_estimate("gcp", cloud.CloudSettings(region="us-central1", pools=(pool,)))

    assert float(line(spot=True).split()[2]) < float(line().split()[2])
    assert line(size="x9-huge").endswith("plus 10 x9-huge, whose price is unknown")


def test_cost_estimate_for_change_includes_current_cost() -> None:
    """Replaced machines briefly coexist with their replacements, which is not counted."""
    pool = cloud.NodePool(name="w", count=0)
    before, after = (
        cloud.CloudSettings(
            region="us-east-1", pools=(pool,), control_plane=cloud.ControlPlaneMachines(count=1, size=size)
        )
        for size in ("m6i.large", "m6i.xlarge")
    )
    existing = [
        msgspec.convert({**machine.to_machine_fields, "address": "10.80.0.4"}, cloud.CloudMachine)
        for machine in cloud_layout.plan_machines("aws", before)
    ]
    now, planned_cost = (
        float(prices.describe_cost_estimate("aws", variant).split()[2]) for variant in (before, after)
    )
    assert now < planned_cost
    assert prices.describe_cost_estimate("aws", after, existing).startswith(
        f"estimated cost: {now:.2f} US dollars an hour now, "
        f"{planned_cost:.2f} US dollars an hour afterwards, about "
    )


def test_leftover_resource_cost_lists_disk_and_load_balancer_prices() -> None:
    assert prices.leftover_cost("aws", 100) == "about 8.00 US dollars a month"
    assert (
        prices.leftover_cost("aws") == "about 0.08 US dollars a month for each GiB, 16 for each load balancer"
    )


@pytest.mark.parametrize("provider", providers.CLOUDS.values(), ids=providers.CLOUDS)
def test_default_machine_sizes_have_prices(provider: interface.Cloud) -> None:
    assert {*provider.sizes.values(), provider.small_size} <= set(provider.prices.sizes)
