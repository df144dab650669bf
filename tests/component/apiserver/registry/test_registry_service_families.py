"""Service IP families on a dual-stack cluster, and on one that just became dual-stack.

Source: kubernetes test/e2e/network/dual_stack.go, pkg/registry/core/service/storage/storage_test.go.
"""

import ipaddress
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.registry import registries
from control_plane.apiserver.storage import factory
from control_plane.lib.clock import FakeClock
from tests.component.apiserver.registry.registry_api import Api, allocated_ips, service

IPV4, IPV6 = "10.96.0.0/16", "fd00:10:96::/112"


async def start(api: Api, *cidrs: str) -> Api:
    """Starts an API server with these Service CIDRs on the same datastore."""
    options = registries.RegistryOptions(service_cidrs=cidrs, node_port_range=(30000, 30063), clock=api.clock)
    built = registries.build_registries(api.store, options)
    await built.start()
    return Api(api.store, built, api.clock)


@pytest.fixture
async def empty(tmp_path: Path) -> AsyncIterator[Api]:
    store = factory.create_store(factory.create_backend(datastore_url=f"sqlite://{tmp_path}/store.db"))
    clock = FakeClock()
    built = registries.build_registries(store, registries.RegistryOptions(clock=clock))
    await store.start()
    yield Api(store, built, clock)
    await store.close()


@pytest.fixture
async def dual_stack_api(empty: Api) -> Api:
    return await start(empty, IPV4, IPV6)


def ip_versions(obj: dict[str, Any]) -> list[int]:
    spec = obj["spec"]
    assert spec["clusterIP"] == spec["clusterIPs"][0]
    families = [ipaddress.ip_address(text).version for text in spec["clusterIPs"]]
    assert spec["ipFamilies"] == [f"IPv{version}" for version in families]
    return families


@pytest.mark.parametrize(
    ("spec", "expected", "policy"),
    [
        pytest.param({}, [4], "SingleStack", id="from-the-first-range"),
        pytest.param({"ipFamilies": ["IPv4"]}, [4], "SingleStack", id="ipv4"),
        pytest.param({"ipFamilies": ["IPv6"]}, [6], "SingleStack", id="ipv6"),
        pytest.param({"clusterIP": "fd00:10:96::77"}, [6], "SingleStack", id="told-by-the-address"),
        pytest.param({"ipFamilyPolicy": "PreferDualStack"}, [4, 6], "PreferDualStack", id="both-preferred"),
        pytest.param(
            {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"]},
            [6, 4],
            "RequireDualStack",
            id="ipv6-first",
        ),
        pytest.param(
            {"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6"]},
            [6, 4],
            "RequireDualStack",
            id="the-other-joins",
        ),
    ],
)
async def test_service_gets_cluster_ip_for_each_requested_ip_family(
    dual_stack_api: Api, spec: dict[str, Any], expected: list[int], policy: str
) -> None:
    created = await dual_stack_api.create("services", service("s", **spec))
    assert ip_versions(created) == expected
    assert created["spec"]["ipFamilyPolicy"] == policy
    assert sorted(await allocated_ips(dual_stack_api)) == sorted(created["spec"]["clusterIPs"])


async def test_ip_family_policy_change_allocates_and_releases_second_ip(dual_stack_api: Api) -> None:
    first = (await dual_stack_api.create("services", service("s", type="NodePort")))["spec"]
    dual_stack = await dual_stack_api.patch("services", "s", {"spec": {"ipFamilyPolicy": "PreferDualStack"}})
    assert ip_versions(dual_stack) == [4, 6]
    assert dual_stack["spec"]["clusterIP"] == first["clusterIP"]
    assert dual_stack["spec"]["ports"] == first["ports"]
    with pytest.raises(StatusError, match="must be 'SingleStack' to release the secondary"):
        await dual_stack_api.patch("services", "s", {"spec": {"clusterIPs": [first["clusterIP"]]}})
    with pytest.raises(StatusError, match=r"expected an IPv6 value as indicated by `ipFamilies\[0\]`"):
        await dual_stack_api.patch("services", "s", {"spec": {"ipFamilies": ["IPv6", "IPv4"]}})
    single_stack = await dual_stack_api.patch("services", "s", {"spec": {"ipFamilyPolicy": "SingleStack"}})
    assert single_stack["spec"]["clusterIPs"] == [first["clusterIP"]]
    assert await allocated_ips(dual_stack_api) == [first["clusterIP"]]


async def test_enabling_dual_stack_leaves_existing_services_unchanged(empty: Api) -> None:
    single = await start(empty, IPV4)
    with pytest.raises(StatusError, match="this cluster is not configured for dual-stack services"):
        await single.create("services", service("s", ipFamilyPolicy="RequireDualStack"))
    before = await single.create("services", service("s", ipFamilyPolicy="PreferDualStack"))
    dual_stack_api = await start(single, IPV4, IPV6)
    cidr = await dual_stack_api.get("servicecidrs", "kubernetes", "")
    assert cidr["spec"]["cidrs"] == [IPV4, IPV6]
    after = await dual_stack_api.patch("services", "s", {"metadata": {"labels": {"a": "b"}}})
    assert after["spec"] == before["spec"]
    dual_stack = await dual_stack_api.patch("services", "s", {"spec": {"ipFamilyPolicy": "RequireDualStack"}})
    assert ip_versions(dual_stack) == [4, 6]
