"""Bare metal: address pools are parsed strictly, and each Service gets and keeps its own address."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.cloud_controller_manager.controllers.service import eligible_nodes
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.metal import config
from control_plane.cloud_controller_manager.providers.metal.allocation import (
    ADDRESSES_ANNOTATION,
    POOL_ANNOTATION,
    Addresses,
    Allocator,
)
from control_plane.component_base.flags import UsageError

HEAD = "apiVersion: metal.kubeforge.io/v1\nkind: MetalConfiguration\n"
POOLS = (
    HEAD
    + """pools:
- name: default
  addresses: [10.0.0.10-10.0.0.11, 10.0.0.12]
- name: special
  addresses: [10.0.1.0/30]
  autoAssign: false
  avoidBuggyIPs: true
"""
)


def load_pools(directory: Path, text: str) -> tuple[config.Pool, ...]:
    path = directory / "metal.yaml"
    path.write_text(text)
    return config.load(str(path))


@pytest.fixture
def allocator(tmp_path: Path) -> Allocator:
    return Allocator(load_pools(tmp_path, POOLS))


def service(name: str, *, status: str = "", age: int = 0, **spec: Any) -> dict[str, Any]:
    annotations = spec.pop("annotations", {})
    return {
        "metadata": {
            "name": name,
            "namespace": "default",
            "uid": name,
            "annotations": annotations,
            "creationTimestamp": f"2026-01-01T00:00:{age:02}Z",
        },
        "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": status}] if status else []}},
    }


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        pytest.param(HEAD + "pools: []\n", "pools: at least one is needed", id="no-pools"),
        pytest.param(HEAD + "pools: [{name: a, adresses: []}]\n", "adresses", id="unknown-key"),
        pytest.param(HEAD + "pools: [{name: A, addresses: [10.0.0.1]}]\n", "pools[0].name: 'A'", id="name"),
        pytest.param(HEAD + "pools: [{name: a, addresses: []}]\n", "the list is empty", id="no-addresses"),
        pytest.param(HEAD + "pools: [{name: a, addresses: ['::1']}]\n", "for other uses", id="loopback"),
        pytest.param(
            HEAD + "pools: [{name: a, addresses: ['10.0.0.1-fd00::1']}]\n", "of two IP families", id="mixed"
        ),
        pytest.param(
            HEAD + "pools: [{name: a, addresses: [10.0.0.9-10.0.0.1]}]\n", "above the last", id="backwards"
        ),
        pytest.param(
            HEAD + "pools: [{name: a, addresses: [10.0.0.1/24]}]\n", "host bits are set", id="host-bits"
        ),
        pytest.param(
            HEAD + "pools: [{name: a, addresses: [10.0.0.1]}, {name: b, addresses: [10.0.0.0/24]}]\n",
            "pools[1].addresses: 10.0.0.0-10.0.0.255 overlaps 10.0.0.1 of pool a",
            id="overlap",
        ),
        pytest.param("kind: Other\n", "expected metal.kubeforge.io/v1, MetalConfiguration", id="kind"),
    ],
)
def test_invalid_pool_configuration_is_rejected_with_field_path(
    tmp_path: Path, text: str, problem: str
) -> None:
    with pytest.raises(UsageError) as caught:
        load_pools(tmp_path, text)
    assert problem in str(caught.value)


def test_pool_addresses_are_allocated_in_order_and_reused_after_release(allocator: Allocator) -> None:
    services = [service(name) for name in "abc"]
    assert [allocator.allocate(svc) for svc in services] == ["10.0.0.10", "10.0.0.11", "10.0.0.12"]
    with pytest.raises(CloudError, match=r"no address is left in pool default \(all 3 in use\)") as caught:
        allocator.allocate(service("d"))
    assert caught.value.retry_after > 0
    allocator.release(services[1])
    assert allocator.allocate(service("d")) == "10.0.0.11"
    assert allocator.allocate(services[0]) == "10.0.0.10"


def test_service_can_request_specific_address_or_pool(allocator: Allocator) -> None:
    assert allocator.allocate(service("a", loadBalancerIP="10.0.0.12")) == "10.0.0.12"
    # .0 of the special pool is left out.
    assert allocator.allocate(service("b", annotations={POOL_ANNOTATION: "special"})) == "10.0.1.1"
    assert allocator.allocate(service("c", annotations={ADDRESSES_ANNOTATION: "10.0.1.3"})) == "10.0.1.3"


@pytest.mark.parametrize(
    ("spec", "problem"),
    [
        ({"loadBalancerIP": "10.0.0.10"}, "in use by Service default/first; addresses are not shared"),
        ({"loadBalancerIP": "10.9.9.9"}, "10.9.9.9 is not in any pool"),
        ({"loadBalancerIP": "10.0.1.0"}, "10.0.1.0 is not in any pool"),
        ({"loadBalancerIP": "x"}, "spec.loadBalancerIP: 'x' is not an IP address"),
        ({"annotations": {ADDRESSES_ANNOTATION: "10.0.0.11,10.0.0.12"}}, "lists several"),
        (
            {"annotations": {ADDRESSES_ANNOTATION: "10.0.0.11"}, "loadBalancerIP": "10.0.0.12"},
            "name different addresses",
        ),
        (
            {"annotations": {POOL_ANNOTATION: "none"}},
            "the address pool none does not exist; valid pools: default, special",
        ),
        (
            {"annotations": {POOL_ANNOTATION: "special"}, "loadBalancerIP": "10.0.0.11"},
            "10.0.0.11 is not in pool special",
        ),
    ],
)
def test_unavailable_address_or_pool_is_reported(
    allocator: Allocator, spec: dict[str, Any], problem: str
) -> None:
    allocator.allocate(service("first"))
    with pytest.raises(CloudError) as caught:
        allocator.allocate(service("second", **spec))
    assert problem in str(caught.value)


def dual_stack_service(name: str, **spec: Any) -> dict[str, Any]:
    return service(name, **{"ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "PreferDualStack", **spec})


def test_dual_stack_service_gets_address_of_each_family(tmp_path: Path) -> None:
    text = POOLS.replace("10.0.0.12]", "10.0.0.12, 'fd00:1::/64']")
    addresses = Addresses(load_pools(tmp_path, text))
    assert addresses.allocate(dual_stack_service("a")) == ("10.0.0.10", "fd00:1::1")
    requested = {ADDRESSES_ANNOTATION: "10.0.0.12, fd00:1::77"}
    assert addresses.allocate(dual_stack_service("b", annotations=requested)) == ("10.0.0.12", "fd00:1::77")
    assert addresses.allocate(service("c")) == ("10.0.0.11",)
    assert addresses.allocate(service("a")) == ("10.0.0.10",)
    old = dual_stack_service("old")
    old["status"]["loadBalancer"]["ingress"] = [{"ip": "fd00:1::5"}]
    addresses.restore_allocations([old])
    assert addresses.addresses_of(old) == ("fd00:1::5",)
    assert addresses.allocate(service("d", ipFamilies=["IPv6"])) == ("fd00:1::1",)
    assert addresses.allocate(dual_stack_service("a", ipFamilies=["IPv6", "IPv4"])) == (
        "fd00:1::2",
        "10.0.0.10",
    )


def test_ipv4_only_pool_serves_prefer_dual_stack_but_not_require(tmp_path: Path) -> None:
    addresses = Addresses(load_pools(tmp_path, POOLS))
    assert addresses.allocate(dual_stack_service("a")) == ("10.0.0.10",)
    for spec in ({"ipFamilyPolicy": "RequireDualStack"}, {"ipFamilies": ["IPv6"]}):
        with pytest.raises(CloudError, match="only IPv4 addresses"):
            addresses.allocate(dual_stack_service("b", **spec))


def test_ipv6_only_pool_serves_only_ipv6_services(tmp_path: Path) -> None:
    addresses = Addresses(load_pools(tmp_path, HEAD + "pools: [{name: default, addresses: ['fd00:1::/64']}]"))
    assert addresses.allocate(service("a", ipFamilies=["IPv6"])) == ("fd00:1::1",)
    with pytest.raises(CloudError, match="only IPv6 addresses"):
        addresses.allocate(service("b"))


def test_existing_addresses_are_kept_and_older_service_wins_conflict(allocator: Allocator) -> None:
    old, young = service("old", status="10.0.0.11", age=1), service("young", status="10.0.0.11", age=2)
    outside_pool = service("stranger", status="192.0.2.1", age=3)
    allocator.restore_allocations([young, outside_pool, old])
    assert allocator.address_of(old) == "10.0.0.11"
    assert allocator.address_of(young) is None and allocator.address_of(outside_pool) is None
    assert allocator.allocate(old) == "10.0.0.11"
    assert allocator.allocate(young) == "10.0.0.10"


def test_changing_requested_address_releases_previous_one(allocator: Allocator) -> None:
    svc = service("one")
    assert allocator.allocate(svc) == "10.0.0.10"
    assert allocator.allocate(service("one", loadBalancerIP="10.0.0.12")) == "10.0.0.12"
    assert allocator.allocate(service("two")) == "10.0.0.10"


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 6))))
def test_address_is_never_allocated_to_two_services(steps: list[tuple[bool, int]]) -> None:
    settings = config.MetalConfiguration(pools=(config.PoolSettings(name="a", addresses=("10.0.0.0/30",)),))
    allocator = Allocator(config.parse_pools(settings))
    services = [service(str(number)) for number in range(7)]
    for should_allocate, number in steps:
        if should_allocate:
            try:
                allocator.allocate(services[number])
            except CloudError:
                assert sum(allocator.address_of(svc) is not None for svc in services) == 4
        else:
            allocator.release(services[number])
        allocated = [address for svc in services if (address := allocator.address_of(svc))]
        assert len(allocated) == len(set(allocated))


def test_nodes_without_provider_id_are_eligible_on_bare_metal() -> None:
    node = {"metadata": {"name": "n"}, "spec": {}}
    assert eligible_nodes([node]) == []
    assert eligible_nodes([node], machines=False) == [node]


def test_service_ip_families_depend_only_on_its_eligible_address_pools(tmp_path):
    text = POOLS + "- {name: six, addresses: ['fd00:1::/64'], autoAssign: false}\n"
    addresses = Addresses(load_pools(tmp_path, text))
    assert addresses.allocate(dual_stack_service("a", annotations={POOL_ANNOTATION: "default"})) == (
        "10.0.0.10",
    )
    assert addresses.allocate(dual_stack_service("b")) == ("10.0.0.11",)
    assert addresses.allocate(dual_stack_service("c", annotations={POOL_ANNOTATION: "six"})) == ("fd00:1::1",)
    assert addresses.allocate(dual_stack_service("c")) == ("10.0.0.12", "fd00:1::1")
    assert addresses.allocate(dual_stack_service("b", annotations={ADDRESSES_ANNOTATION: "fd00:1::9"})) == (
        "10.0.0.11",
        "fd00:1::9",
    )
    with pytest.raises(CloudError, match="pool six has no IPv4 addresses"):
        addresses.allocate(
            dual_stack_service("d", annotations={POOL_ANNOTATION: "six"}, ipFamilyPolicy="RequireDualStack")
        )
    with pytest.raises(CloudError, match="typo does not exist; valid pools: default, special, six"):
        addresses.allocate(dual_stack_service("e", annotations={POOL_ANNOTATION: "typo"}))
