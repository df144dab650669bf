"""Cilium with VXLAN, from its own chart. This module has not run against a cluster yet."""

from collections.abc import Sequence

from kubeforge.config import network_plugins
from tests.e2e.cluster import Object, eventually, names
from tests.platform_stack.products import network_checks
from tests.platform_stack.stack import Stack

SETTINGS: Object = {"plugin": "cilium", "mode": "vxlan"}


def addons(stack: Stack) -> list[Object]:
    """The chart that `network.plugin` installs by default."""
    pinned = network_plugins.PLUGINS["cilium"].addon
    chart = stack.chart("cilium", repository=pinned.chart.repository, version=pinned.chart.version)
    return [{"name": "cilium", "namespace": pinned.namespace, "chart": chart, "timeout": "10m"}]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    for workload in ("daemonset/cilium", "deployment/cilium-operator"):
        cluster.kubectl("-n", "kube-system", "rollout", "status", workload, "--timeout=300s", seconds=310)
    nodes = set(names(cluster.get("nodes")["items"]))
    eventually(
        lambda: set(names(cluster.get("ciliumnodes")["items"])),
        lambda known: known == nodes,
        seconds=120,
        what="a CiliumNode for each node",
    )
    network_checks.check(stack, _gateway_policy)


def _gateway_policy(_nodes: Sequence[Object]) -> Object:
    """The advice of docs/networking.md: Cilium identifies nodes by entities, not by addresses."""
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "gateway"},
        "spec": {
            "endpointSelector": network_checks.app("web"),
            "ingress": [{"fromEntities": ["host", "remote-node"]}],
        },
    }
