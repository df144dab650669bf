"""Changes to cloud settings that would replace running machines or the API's address."""

import ipaddress
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kubeforge.config import cloud, cloud_layout, providers
from kubeforge.providers import interface
from kubeforge.providers.stacks import provider
from tests.unit.kubeforge.providers.stacks.fake_stack import Stack, ignore_progress
from tests.unit.kubeforge.providers.stacks.fake_stack import stack as stack

SETTINGS = cloud.CloudSettings(region="europe-west3", access=cloud.AccessSettings(mode="public"))


def up(directory: Path, **changes: Any) -> None:
    settings = interface.ProvisionSettings(
        provider="gcp",
        cluster_name="prod",
        state_dir=directory,
        cloud=msgspec.structs.replace(SETTINGS, **changes),
    )
    provider.StackProvider(settings, wait=lambda arguments, machine: None).ensure((), ignore_progress)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"region": "europe-west4"}, "cloud.region cannot change"),
        ({"region": "europe-west"}, "cloud.region cannot change"),
        ({"network": ipaddress.IPv4Network("10.80.0.0/15")}, "cloud.network cannot change from 10.80.0.0/16"),
    ],
)
def test_region_and_wider_network_are_refused_before_the_engine_runs(
    tmp_path: Path, stack: Stack, changes: dict[str, Any], message: str
) -> None:
    up(tmp_path)
    with pytest.raises(interface.ProvisionError, match=message):
        up(tmp_path, **changes)
    assert len(stack.runs) == 1


def test_haproxy_machines_stay_in_their_zone_when_a_zone_is_appended() -> None:
    settings = cloud.CloudSettings(region="eu-central-1", zones=("a", "b"), api_load_balancer="haproxy")
    existing = [cloud.CloudMachine(name="lb2", group="load_balancer", address="10.80.0.5", zone="a")]
    for machines, zone in ((existing, 0), ((), 1)):
        planned = {machine.name: machine for machine in cloud_layout.plan_machines("aws", settings, machines)}
        assert planned["lb2"].zone == zone


@pytest.mark.parametrize(("vpc", "keys"), [("", ["network"]), ("vpc-1", [])])
def test_new_vpc_is_at_most_a_slash_16(vpc: str, keys: list[str]) -> None:
    network = ipaddress.IPv4Network("10.80.0.0/15")
    settings = cloud.CloudSettings(network=network, existing=cloud.ExistingNetwork(vpc=vpc))
    assert [key for key, _ in providers.CLOUDS["aws"].problems(settings)] == keys
