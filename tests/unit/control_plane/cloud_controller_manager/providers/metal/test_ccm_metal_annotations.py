"""Bare metal: the annotations of other load balancers, and shared addresses."""

import random
from typing import Any

import pytest

from control_plane.api.load_balancer_annotations import Sharing, sharing_of
from control_plane.cloud_controller_manager.interface import CloudError
from control_plane.cloud_controller_manager.providers.metal import config
from control_plane.cloud_controller_manager.providers.metal.allocation import Addresses

IPS, POOL, KEY = (f"metallb.io/{name}" for name in ("loadBalancerIPs", "address-pool", "allow-shared-ip"))
CILIUM_KEY, CILIUM_NAMESPACES = "lbipam.cilium.io/sharing-key", "lbipam.cilium.io/sharing-cross-namespace"
FIRST, SECOND, PRIVATE = "192.0.2.1", "192.0.2.2", "10.0.0.1"
LOCAL = {"externalTrafficPolicy": "Local", "selector": {"app": "dns"}}


@pytest.fixture
def addresses() -> Addresses:
    pools = (
        config.PoolSettings(name="public", addresses=("192.0.2.1-192.0.2.9",)),
        config.PoolSettings(name="private", addresses=("10.0.0.1-10.0.0.9",), auto_assign=False),
    )
    return Addresses(config.parse_pools(config.MetalConfiguration(pools=pools)))


def service(name: str, annotations: dict[str, str], port: str = "TCP", has: str = "", **spec: Any) -> Any:
    """`name` is `namespace/name`, and `port` the protocol of port 53."""
    namespace, _, short_name = name.partition("/")
    return {
        "metadata": {"namespace": namespace, "name": short_name, "uid": name, "annotations": annotations},
        "spec": {"type": "LoadBalancer", "ports": [{"port": 53, "protocol": port}], **spec},
        "status": {"loadBalancer": {"ingress": [{"ip": has}] if has else []}},
    }


@pytest.mark.parametrize(
    "annotations",
    [
        {IPS: PRIVATE},
        {"metallb.universe.tf/loadBalancerIPs": PRIVATE},
        {IPS: PRIVATE, "metallb.universe.tf/loadBalancerIPs": SECOND},
        {"kube-vip.io/loadbalancerIPs": PRIVATE},
        {"lbipam.cilium.io/ips": PRIVATE},
        {"io.cilium/lb-ipam-ips": PRIVATE},
        {"purelb.io/addresses": PRIVATE},
        {"eip.openelb.kubesphere.io/v1alpha1": PRIVATE},
        {POOL: "private"},
        {"metallb.universe.tf/address-pool": "private"},
        {"purelb.io/service-group": "private"},
        {"eip.openelb.kubesphere.io/v1alpha2": "private"},
        {IPS: PRIVATE, POOL: "name-in-the-old-cluster"},
        {"kubeforge.io/load-balancer-ips": PRIVATE, IPS: SECOND, POOL: "public"},
        {"kubeforge.io/address-pool": "private", POOL: "public"},
    ],
    ids=" ".join,
)
def test_third_party_annotation_selects_address_or_pool(addresses, annotations):
    assert addresses.allocate(service("a/one", annotations)) == (PRIVATE,)


@pytest.mark.parametrize(
    ("annotations", "problem"),
    [
        ({POOL: "intranet"}, "pool intranet does not exist"),
        ({IPS: "10.9.9.9"}, "not in any pool"),
        ({IPS: PRIVATE, POOL: "public"}, "not in pool public"),
        ({IPS: PRIVATE, "purelb.io/addresses": FIRST}, "name different addresses"),
        ({POOL: "private", "purelb.io/service-group": "public"}, "name different pools"),
    ],
)
def test_request_that_cannot_be_met_gets_no_other_address(addresses, annotations, problem):
    with pytest.raises(CloudError, match=problem):
        addresses.allocate(service("a/one", annotations))


@pytest.mark.parametrize(
    ("annotations", "second", "spec"),
    [
        ({KEY: "dns"}, "b/udp", {}),
        ({KEY: "dns", IPS: SECOND}, "a/udp", LOCAL),
        ({"kubeforge.io/allow-shared-ip": "dns"}, "a/udp", {}),
        ({CILIUM_KEY: "dns"}, "a/udp", {}),
        ({CILIUM_KEY: "dns", CILIUM_NAMESPACES: "a, b"}, "b/udp", {}),
        ({"kube-vip.io/loadbalancerIPs": SECOND}, "a/udp", {}),
    ],
)
def test_tcp_and_udp_services_share_an_address(addresses, annotations, second, spec):
    shared = addresses.allocate(service("a/tcp", annotations, **spec))
    assert addresses.allocate(service(second, annotations, "UDP", **spec)) == shared


@pytest.mark.parametrize(
    ("owner", "other", "problem"),
    [
        (service("a/x", {KEY: "s3cret"}), service("b/y", {}, "UDP"), "same value"),
        (service("a/x", {KEY: "s3cret"}), service("b/y", {KEY: "guess"}, "UDP"), "same value"),
        (service("a/x", {}), service("b/y", {KEY: "k"}, "UDP"), "same value"),
        (service("a/x", {KEY: "k"}), service("a/y", {KEY: "k"}), "port 53/TCP"),
        (
            service("a/x", {"kubeforge.io/allow-shared-ip": "k"}),
            service("b/y", {KEY: "k"}, "UDP"),
            "between namespaces",
        ),
        (service("a/x", {CILIUM_KEY: "k"}), service("b/y", {KEY: "k"}, "UDP"), "between namespaces"),
        (
            service("a/x", {"kube-vip.io/loadbalancerIPs": FIRST}),
            service("b/y", {"kube-vip.io/loadbalancerIPs": FIRST}, "UDP"),
            "between namespaces",
        ),
        (service("a/x", {KEY: "k"}, **LOCAL), service("a/y", {KEY: "k"}, "UDP"), "same pods"),
        (service("a/x", {KEY: "k"}, **LOCAL), service("b/y", {KEY: "k"}, "UDP", **LOCAL), "same pods"),
    ],
)
def test_incompatible_service_cannot_share_or_take_an_address(addresses, owner, other, problem):
    assert addresses.allocate(owner) == (FIRST,)
    with pytest.raises(CloudError, match=problem) as caught:
        addresses.allocate({**other, "spec": {**other["spec"], "loadBalancerIP": FIRST}})
    assert "s3cret" not in str(caught.value)
    assert (addresses.addresses_of(owner), addresses.addresses_of(other)) == ((FIRST,), ())


def test_shared_address_survives_a_restart_and_is_freed_by_its_last_service(addresses):
    tcp, udp = (service(f"a/{port}", {KEY: "k"}, port, has=FIRST) for port in ("TCP", "UDP"))
    addresses.restore_allocations([tcp, udp])
    addresses.release(tcp)
    assert addresses.addresses_of(udp) == (FIRST,)
    assert addresses.allocate(service("b/one", {})) == (SECOND,)
    addresses.release(udp)
    assert addresses.allocate(service("b/two", {})) == (FIRST,)


def test_service_that_becomes_incompatible_leaves_the_shared_address(addresses):
    owner = service("a/x", {KEY: "k"})
    assert addresses.allocate(owner) == addresses.allocate(service("b/y", {KEY: "k"}, "UDP"))
    assert addresses.allocate(service("b/y", {KEY: "k"}, "TCP")) == (SECOND,)
    assert addresses.allocate(owner) == (FIRST,)


@pytest.mark.parametrize("annotations", [{IPS: PRIVATE}, {POOL: "private"}, {POOL: "gone"}, {IPS: "auto"}])
def test_upgrade_keeps_an_address_until_the_annotation_changes(addresses, annotations):
    old = service("a/old", annotations, has=SECOND)
    addresses.restore_allocations([old])
    assert addresses.allocate(old) == (SECOND,)
    assert addresses.postponed_annotations(old) == list(annotations)
    changed = service("a/old", {IPS: "10.0.0.5"}, has=SECOND)
    assert addresses.allocate(changed) == ("10.0.0.5",)
    assert addresses.postponed_annotations(old) == []


def test_work_for_services_with_one_sharing_key_grows_linearly(addresses, monkeypatch):
    comparisons, conflict_with = [], Sharing.conflict_with
    monkeypatch.setattr(Sharing, "conflict_with", lambda *pair: comparisons.append(1) or conflict_with(*pair))
    services = [service(f"a/{n}", {KEY: "k"}, has=FIRST, ports=[{"port": n}]) for n in range(1, 1001)]
    addresses.restore_allocations(services)
    assert len(comparisons) < 100 * len(services)
    with pytest.raises(CloudError, match="more than 256 Services"):
        addresses.allocate(service("a/more", {KEY: "k", IPS: FIRST}, "UDP"))
    assert addresses.allocate(services[0]) == (FIRST,)
    assert addresses.allocate(service("a/more", {KEY: "k"}, "UDP")) == (SECOND,)


def large_pool() -> Addresses:
    pools = (config.PoolSettings(name="large", addresses=("10.0.0.0/16",)),)
    return Addresses(config.parse_pools(config.MetalConfiguration(pools=pools)))


@pytest.mark.parametrize(
    "build",
    [
        pytest.param(lambda n: service(f"a/{n}", {KEY: f"k{n}"}), id="keys"),
        pytest.param(lambda n: service(f"a/{n}", {KEY: "k"}), id="same-port"),
        pytest.param(lambda n: service(f"n{n}/a", {CILIUM_KEY: "k"}, ports=[{"port": n}]), id="namespaces"),
        pytest.param(
            lambda n: service(
                f"a/{n}", {KEY: "k"}, ports=[{"port": n}], **LOCAL | {"selector": {"n": str(n)}}
            ),
            id="selectors",
        ),
    ],
)
def test_work_for_services_that_cannot_share_grows_linearly(monkeypatch, build):
    steps, conflict_with, contains = [], Sharing.conflict_with, config.Pool.__contains__
    monkeypatch.setattr(Sharing, "conflict_with", lambda *pair: steps.append(1) or conflict_with(*pair))
    monkeypatch.setattr(config.Pool, "__contains__", lambda *pair: steps.append(1) or contains(*pair))
    addresses = large_pool()
    assert len({addresses.allocate(build(number)) for number in range(1, 401)}) == 400
    assert len(steps) < 10 * 400


def test_service_gets_an_address_of_its_own_only_if_it_can_share_none():
    generator, addresses, users = random.Random(1), large_pool(), {}
    keys = [{KEY: "k"}, {CILIUM_KEY: "k"}, {CILIUM_KEY: "k", CILIUM_NAMESPACES: "a,b"}, {KEY: "l"}, {}]
    for number in range(400):
        if users and generator.random() < 0.4:
            addresses.release(users.pop(generator.choice(list(users)))[1])
        spec = {"ports": [{"port": generator.randrange(1, 5)}], **generator.choice([{}, {}, LOCAL])}
        new = service(f"{generator.choice('abc')}/{number}", generator.choice(keys), **spec)
        in_use = {address for address, _ in users.values()}
        conflicts = {
            address for address, old in users.values() if sharing_of(new).conflict_with(sharing_of(old))
        }
        users[number] = addresses.allocate(new), new
        assert (
            users[number][0] in in_use - conflicts if in_use - conflicts else users[number][0] not in in_use
        )
