"""A node with pods in network namespaces, and the real kube-proxy on it beside a real API server."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.kube_proxy.proxy_machine import NODE, SERVICE_CIDR, ProxyNode
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)


@pytest.fixture(scope="module")
def proxy_machine(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProxyNode]:  # noqa: F811
    server = launcher(bind_address="0.0.0.0", service_cluster_ip_range=SERVICE_CIDR)
    node_fixture = ProxyNode(server, tmp_path_factory.mktemp("proxy"))
    try:
        node = {
            "metadata": {"name": NODE},
            "status": {
                "addresses": [
                    {"type": "InternalIP", "address": address}
                    for address in (node_fixture.address, node_fixture.address6)
                ]
            },
        }
        assert server.admin.post("/api/v1/nodes", node).status == 201
        node_fixture.start()
        yield node_fixture
    finally:
        node_fixture.close()
        server.stop()


@pytest.fixture(scope="module")
def proxy_node(proxy_machine: ProxyNode) -> ProxyNode:
    """Uses nftables mode unless the test module overrides it."""
    return proxy_machine
