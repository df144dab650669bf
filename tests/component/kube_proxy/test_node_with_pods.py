"""The node of the kube-proxy tests is reachable whatever other test runs have on this computer."""

from contextlib import closing

from tests.component.kube_proxy.node_with_pods import NodeWithPods
from tests.component.netns import run


def assert_reachable_from_outside(node: NodeWithPods, answer: str) -> None:
    node.spaces.serve(node.node, 8080, answer)
    assert node.request_from("outside", node.address, 8080) == [answer, node.external_address]
    assert node.request_from("outside", node.address6, 8080) == [answer, node.external_address6]


def test_nodes_that_exist_at_once_are_both_reachable() -> None:
    with closing(NodeWithPods()) as first, closing(NodeWithPods()) as second:
        assert_reachable_from_outside(first, "first")
        assert_reachable_from_outside(second, "second")


def test_node_avoids_the_subnet_that_a_killed_test_run_left() -> None:
    with closing(NodeWithPods()) as killed:
        # A killed process loses its reservation, and its links stay.
        killed.subnet.close()
        assert killed.external_address in run("ip", "address", "show", killed.link)
        with closing(NodeWithPods()) as node:
            assert node.address != killed.address
            assert_reachable_from_outside(node, "new")
