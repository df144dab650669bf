"""A node with kube-network and kube-proxy, a real API server, and pods on this and another node."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)
from tests.component.network.policy_machine import PolicyNode


@pytest.fixture(scope="module")
def policy_node(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PolicyNode]:  # noqa: F811
    server = launcher(bind_address="0.0.0.0")
    node = PolicyNode(server, tmp_path_factory.mktemp("policy"))
    try:
        node.start()
        node.start_network()
        yield node
    finally:
        node.close()
        server.stop()


@pytest.fixture
def policies(policy_node: PolicyNode) -> Iterator[PolicyNode]:
    """Deletes all NetworkPolicies after the test."""
    yield policy_node
    policy_node.clear()
