"""The proxy subresources dial only the addresses of the node or of the namespace's pods.

Nothing is dialed here: the tests stop at the destination that the locator returns.
"""

from typing import Any, cast

import msgspec
import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.endpoints.connect import kubelet, proxy
from control_plane.apiserver.storage.interface import Store
from tests.unit.control_plane.apiserver.fake_store import FakeStore


def locator(store: FakeStore, *, allow_loopback: bool = False) -> proxy.Locator:
    settings = kubelet.KubeletSettings(preferred_address_types=("Hostname",), allow_loopback=allow_loopback)
    return proxy.Locator(cast(Store, store), kubelet.Kubelets(settings, cast(Store, store)))


def store_with_node(address: str) -> FakeStore:
    store = FakeStore()
    store.put(
        "minions",
        {"metadata": {"name": "n"}, "status": {"addresses": [{"type": "Hostname", "address": address}]}},
    )
    return store


@pytest.mark.parametrize("name", ["n", "n:10250", "n:80"])
@pytest.mark.parametrize(
    "address", ["127.0.0.1", "localhost", "::1", "::ffff:127.0.0.1", "127.1", "0.0.0.0", "fe80::1"]
)
async def test_node_proxy_rejects_address_of_control_plane_host(address: str, name: str) -> None:
    with pytest.raises(StatusError, match="address not allowed"):
        await locator(store_with_node(address)).locate_node(name)


async def test_dev_cluster_node_proxy_allows_only_kubelet_port_on_loopback() -> None:
    local = locator(store_with_node("127.0.0.1"), allow_loopback=True)
    assert (await local.locate_node("n")).addresses == ("127.0.0.1",)
    with pytest.raises(StatusError, match="address not allowed"):
        await local.locate_node("n:2379")


def store_with_service(address: str, target: dict[str, str] | None) -> FakeStore:
    store = FakeStore()
    store.put(
        "services/specs", {"metadata": {"name": "s", "namespace": "shop"}, "spec": {"ports": [{"port": 80}]}}
    )
    for namespace, ip in (("shop", "10.244.0.5"), ("bank", "10.244.0.6")):
        store.put(
            "pods", {"metadata": {"name": "p", "namespace": namespace}, "status": {"podIPs": [{"ip": ip}]}}
        )
    endpoints: dict[str, Any] = {
        "ports": [{"port": 8080}],
        "endpoints": [{"addresses": [address], "targetRef": target}],
    }
    entry = store.put("endpointslices", {"metadata": {"name": "s-1", "namespace": "shop"}, **endpoints})
    store.entries["endpointslices", "shop", "s-1"] = msgspec.structs.replace(
        entry, labels={"kubernetes.io/service-name": "s"}
    )
    return store


def test_service_proxy_resolves_to_pod_endpoint() -> None:
    target = locator(store_with_service("10.244.0.5", {"namespace": "shop", "name": "p"})).locate_service(
        "shop", "s"
    )
    assert (target.host, target.port) == ("10.244.0.5", 8080)


@pytest.mark.parametrize(
    "target",
    [
        None,
        {"namespace": "bank", "name": "p"},
        {"namespace": "shop", "name": "p"},
        {"namespace": "shop", "name": "gone"},
    ],
)
def test_service_proxy_skips_endpoint_not_backed_by_pod_in_its_namespace(
    target: dict[str, str] | None,
) -> None:
    with pytest.raises(StatusError, match="no endpoints available"):
        locator(store_with_service("10.244.0.6", target)).locate_service("shop", "s")
