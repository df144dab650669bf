"""The port access and machine placement tables that all clouds share."""

import ipaddress
import re
from typing import Any

import pytest

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi import firewall
from kubeforge.pulumi.aws import tables

REGION = "eu-central-1"
ZONES = ("a", "b", "c")


def rule_descriptions(settings: cloud.CloudSettings, target_role: str) -> set[str]:
    return {
        f"{rule.source} {rule.protocol} {rule.first}" + (f"-{rule.last}" if rule.last != rule.first else "")
        for rule in firewall.rules(settings)
        if rule.to == target_role
    }


def test_only_the_control_plane_reaches_etcd() -> None:
    for balancer in ("cloud", "haproxy"):
        settings = cloud.CloudSettings(region=REGION, api_load_balancer=balancer)  # type: ignore[arg-type]
        sources = {
            (rule.to, rule.source) for rule in firewall.rules(settings) if rule.first <= 2380 <= rule.last
        }
        assert sources == {("control_plane", "control_plane")}


def test_bastion_mode_exposes_only_bastion_and_load_balancer() -> None:
    settings = cloud.CloudSettings(region=REGION)
    external_rules = {
        (rule.to, rule.source, rule.first)
        for rule in firewall.rules(settings)
        if rule.source in ("ssh_from", "api_from", "nodes_outside")
    }
    assert external_rules == {
        ("bastion", "ssh_from", 22),
        ("balancer", "api_from", 6443),
        ("balancer", "nodes_outside", 6443),
    }


@pytest.mark.parametrize("balancer", ["cloud", "haproxy"])
def test_firewall_rule_descriptions_are_valid_in_all_clouds(balancer: Any) -> None:
    settings = cloud.CloudSettings(region=REGION, api_load_balancer=balancer)
    for rule in firewall.rules(settings):
        assert re.fullmatch(r"[a-zA-Z0-9 ._\-:/()#,@\[\]+=&;{}!$*]{1,255}", rule.why), rule


def test_load_balancer_name_avoids_aws_reserved_internal_prefix() -> None:
    assert tables.balancer_name("prod") == "prod-api"
    for name in ("internal", "internal-prod"):
        assert tables.balancer_name(name) == f"api-{name}"


def test_workers_accept_only_kubelet_overlay_and_ssh_traffic() -> None:
    expected = {
        "control_plane tcp 10250",
        "control_plane udp 8472",
        "workers udp 8472",
    }
    bastion = cloud.CloudSettings(region=REGION)
    assert rule_descriptions(bastion, "workers") == expected | {"bastion tcp 22"}
    public = cloud.CloudSettings(region=REGION, access=cloud.AccessSettings(mode="public"))
    assert rule_descriptions(public, "workers") == expected | {"ssh_from tcp 22"}


def test_external_workers_reach_control_plane_dns_api_and_overlay_ports() -> None:
    access = cloud.AccessSettings(nodes_from=(ipaddress.IPv4Network("192.0.2.0/24"),))
    settings = cloud.CloudSettings(region=REGION, access=access)
    assert rule_descriptions(settings, "workers") >= {"workers udp 8472", "nodes_from udp 8472"}
    allowed = {line for line in rule_descriptions(settings, "control_plane") if line.startswith("nodes_from")}
    ports = ("tcp 53", "udp 53", "tcp 10253", "udp 10253", "tcp 6443", "udp 8472")
    assert allowed == {f"nodes_from {port}" for port in ports}


def test_firewall_roles_and_rule_names_are_unique() -> None:
    settings = cloud.CloudSettings(region=REGION, api_load_balancer="haproxy")
    assert firewall.machine_roles(settings) == ("control_plane", "workers", "load_balancer", "bastion")
    names = [rule.name for rule in firewall.rules(settings)]
    assert len(names) == len(set(names))


def test_subnets_are_disjoint_and_inside_network() -> None:
    network = ipaddress.IPv4Network("10.80.0.0/16")
    parts = [
        ipaddress.IPv4Network(part)
        for public in (True, False)
        for part in cloud_layout.subnet_cidrs(network, 3, public=public)
    ]
    assert len(parts) == 6
    assert all(part.subnet_of(network) for part in parts)
    assert not any(first.overlaps(second) for first in parts for second in parts if first is not second)


@pytest.mark.parametrize(
    ("network", "zones"),
    [pytest.param("10.0.0.0/25", 1, id="small"), pytest.param("10.0.0.0/16", 9, id="many")],
)
def test_network_too_small_for_subnets_is_rejected(network: str, zones: int) -> None:
    with pytest.raises(ValueError, match="is too small for subnets"):
        cloud_layout.subnet_cidrs(ipaddress.IPv4Network(network), zones, public=True)


def test_machines_are_spread_over_cluster_or_pool_zones() -> None:
    settings = cloud.CloudSettings(
        region=REGION,
        zones=ZONES,
        pools=(
            cloud.NodePool(name="wide", count=4),
            cloud.NodePool(name="far", count=2, zones=("b", "c"), spot=True, labels={"a": "b"}),
        ),
    )
    planned = cloud_layout.plan_machines("aws", settings)
    assert [(machine.name, ZONES[machine.zone]) for machine in planned] == [
        ("cp1", "a"),
        ("cp2", "b"),
        ("cp3", "c"),
        ("wide-1", "a"),
        ("wide-2", "b"),
        ("wide-3", "c"),
        ("wide-4", "a"),
        ("far-1", "b"),
        ("far-2", "c"),
        ("bastion", "a"),
    ]
    assert [machine.spot for machine in planned if machine.pool == "far"] == [True, True]


def test_growing_pool_keeps_existing_machine_names_and_zones() -> None:
    def machines_for_count(count: int) -> dict[str, cloud_layout.PlannedMachine]:
        pools = (cloud.NodePool(name="default", count=count),)
        planned = cloud_layout.plan_machines(
            "aws", cloud.CloudSettings(region=REGION, zones=ZONES, pools=pools)
        )
        return {machine.name: machine for machine in planned}

    small, large = machines_for_count(2), machines_for_count(5)
    assert all(large[name] == machine for name, machine in small.items())
    assert set(large) - set(small) == {"default-3", "default-4", "default-5"}


def test_pool_in_unknown_zone_is_rejected() -> None:
    settings = cloud.CloudSettings(
        region=REGION, zones=ZONES, pools=(cloud.NodePool(name="far", zones=("z",)),)
    )
    with pytest.raises(ValueError, match=r"^pool far: zone z is not one of a, b, c$"):
        cloud_layout.plan_machines("aws", settings)
