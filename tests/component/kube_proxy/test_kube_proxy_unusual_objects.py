"""EndpointSlices that no controller would write, and node addresses that appear later."""

from contextlib import closing

import pytest

from tests.component.kube_proxy.proxy_machine import ProxyNode, eventually

_SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"


@pytest.fixture(scope="module")
def proxy_node(proxy_machine: ProxyNode) -> ProxyNode:
    """No periodic sync hides a missed change. Both CIDRs have host bits, which upstream ignores."""
    proxy_machine.stop()
    proxy_machine.start(
        nftables={"syncPeriod": "1h"},
        nodePortAddresses=["10.0.0.1/8", "0.0.0.0/0"],
        clusterCIDR="10.244.0.1/16",
    )
    return proxy_machine


def wait_for_rules(proxy_node: ProxyNode, service: dict, verdict: str) -> None:
    eventually(lambda: f"{service['spec']['clusterIP']} . tcp . 80 : goto {verdict}" in proxy_node.table())


def test_relabeled_endpoint_slice_leaves_its_old_service(proxy_node: ProxyNode) -> None:
    old, new = proxy_node.create_service("old"), proxy_node.create_service("new")
    proxy_node.set_endpoints("old", "pod-a")
    wait_for_rules(proxy_node, old, "service")
    endpoint_slice = proxy_node.server.admin.get(f"{_SLICES}/old").json
    endpoint_slice["metadata"]["labels"] = {"kubernetes.io/service-name": "new"}
    assert proxy_node.server.admin.request("PUT", f"{_SLICES}/old", endpoint_slice).status == 200
    wait_for_rules(proxy_node, new, "service")
    wait_for_rules(proxy_node, old, "reject-chain")


def test_node_ports_on_all_addresses_include_a_new_address_at_once(proxy_node: ProxyNode) -> None:
    service = proxy_node.create_service("floating", type="NodePort")
    proxy_node.set_endpoints("floating", "pod-a")
    wait_for_rules(proxy_node, service, "service")
    proxy_node.node.ip("address add 198.51.100.7/32 dev lo")
    with closing(proxy_node.serve("pod-a", 8080)):
        node_port = service["spec"]["ports"][0]["nodePort"]
        assert proxy_node.request_from("pod-b", "198.51.100.7", node_port)[0] == "pod-a"


@pytest.mark.parametrize("port", [-1, 65536])
def test_endpoint_port_out_of_range_does_not_block_other_services(proxy_node: ProxyNode, port: int) -> None:
    invalid, valid = (proxy_node.create_service(f"{name}{port}") for name in ("invalid", "valid"))
    proxy_node.set_endpoints(f"invalid{port}", "pod-a", port=port)
    proxy_node.set_endpoints(f"valid{port}", "pod-a")
    wait_for_rules(proxy_node, valid, "service")
    wait_for_rules(proxy_node, invalid, "reject-chain")
