"""Azure's limits on disks, regions and vCPUs, and the hints for exceeding them."""

from typing import Any

import pytest

from kubeforge.config import cloud, cloud_layout
from kubeforge.config.providers import azure
from kubeforge.providers.stacks import error_hints
from kubeforge.pulumi.azure import quotas

SIZES = {
    "standard_d2s_v5": quotas.Size("standardDSv5Family", 2),
    "standard_b2ats_v2": quotas.Size("standardBasv2Family", 2),
}
SPOT = (cloud.NodePool(name="cheap", count=2, spot=True),)


@pytest.mark.parametrize(
    ("settings", "keys"),
    [
        ({"control_plane": cloud.ControlPlaneMachines(disk=29)}, ["control_plane.disk"]),
        ({"pools": (cloud.NodePool(name="work", disk=20),)}, ["pools"]),
        ({"pools": (cloud.NodePool(name="work", disk=30),)}, []),
        ({"pools": (cloud.NodePool(name="work", disk=20, image="a:b:c:1"),)}, []),
        ({"control_plane": cloud.ControlPlaneMachines(disk=20), "image": "a:b:c:1"}, []),
    ],
)
def test_azure_disk_must_be_large_enough_for_debian_image(settings: dict[str, Any], keys: list[str]) -> None:
    assert [key for key, _ in azure.CLOUD.problems(cloud.CloudSettings(**settings))] == keys


def test_init_default_azure_region_accepts_new_subscriptions() -> None:
    assert "region: swedencentral" in azure.CLOUD.example


@pytest.mark.parametrize(
    ("settings", "limits", "expected"),
    [
        ({}, {"cores": 12, "standarddsv5family": 10}, []),
        ({}, {}, []),
        ({}, {"cores": 10}, ["need 12 vCPUs"]),
        ({}, {"cores": 4, "standardbasv2family": 0}, ["quota cores", "quota standardBasv2Family"]),
        ({"pools": SPOT}, {"cores": 8, "standarddsv5family": 6, "lowprioritycores": 3}, ["lowPriorityCores"]),
        ({"pools": (cloud.NodePool(name="new", size="Standard_Unknown"),)}, {"cores": 8}, []),
    ],
)
def test_every_exceeded_azure_quota_is_reported(
    settings: dict[str, Any], limits: dict[str, int], expected: list[str]
) -> None:
    machines = cloud_layout.plan_machines("azure", cloud.CloudSettings(**settings))
    violations = quotas.describe_exceeded_quotas(machines, SIZES, limits)
    assert len(violations) == len(expected)
    assert all(part in line for part, line in zip(expected, violations, strict=True))


@pytest.mark.parametrize(
    ("message", "hint"),
    [
        (
            "The specified disk size 40 GB is smaller than the size of the corresponding disk in the VM "
            "image: 64 GB. This is not allowed.",
            "cloud.control_plane.disk",
        ),
        (
            "Code=RequestDisallowedByAzure The selected region is currently not accepting new customers",
            "cloud.region",
        ),
        (
            "the Azure vCPU quota in swedencentral is too low: the machines need 12 vCPUs, but the "
            "subscription allows 10 (quota cores)",
            "az vm list-usage",
        ),
        ("Requested disk size cannot be smaller than the image size (50 GB)", "cloud.control_plane.disk"),
    ],
)
def test_permanent_azure_errors_have_specific_hints(message: str, hint: str) -> None:
    assert hint in error_hints.explain_errors([message]).hint


@pytest.mark.parametrize(
    ("zones", "restrictions", "expected"),
    [
        (["1"], [], ""),
        (["1", "2"], [{"type": "Zone", "restrictionInfo": {"zones": ["2"]}}], ""),
        (["1", "2"], [{"type": "Zone", "restrictionInfo": {"zones": ["1"]}}], "can be used only in 2"),
        (["1", "2"], [{"type": "Location"}], "NotAvailableForSubscription in zone 1, and can be used in no"),
        (["3"], [], "not offered in zone 1"),
    ],
)
def test_azure_size_must_be_usable_in_the_zone_of_its_machine(
    zones: list[str], restrictions: list[Any], expected: str
) -> None:
    bastion = cloud_layout.plan_machines("azure", cloud.CloudSettings(bastion_size="Other"))[-1]
    size = quotas.parse_size({"locationInfo": [{"zones": zones}], "restrictions": restrictions})
    problems = quotas.describe_unavailable_sizes([bastion], {"other": size}, ("1", "2", "3"))
    assert [expected in line and "cloud.bastion_size" in line for line in problems] == [True] * bool(expected)


def test_pool_with_another_architecture_gets_debians_image_and_needs_its_disk() -> None:
    pools = (cloud.NodePool(name="arm", architecture="aarch64", disk=20), cloud.NodePool(name="same"))
    settings = cloud.CloudSettings(image="a:b:c:1", pools=pools)
    images = {machine.pool: machine.image for machine in cloud_layout.plan_machines("azure", settings)}
    assert (images["arm"], images["same"]) == ("", "a:b:c:1")
    assert [key for key, _ in azure.CLOUD.problems(settings)] == ["pools"]
