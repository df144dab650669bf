"""Calico with VXLAN, from its own manifest."""

from collections.abc import Sequence

from kubeforge.config import addons as addon_settings
from kubeforge.config import network_plugins
from tests.e2e.cluster import Object, eventually
from tests.platform_stack.products import network_checks
from tests.platform_stack.stack import Stack

SETTINGS: Object = {"plugin": "calico", "mode": "vxlan"}
_TUNNEL_ADDRESS = "projectcalico.org/IPv4VXLANTunnelAddr"


def addons(stack: Stack) -> list[Object]:
    """The manifest that `network.plugin` installs by default."""
    [pinned] = network_plugins.PLUGINS["calico"].addon.manifests
    assert isinstance(pinned, addon_settings.Download)
    manifest = stack.manifest("calico", url=pinned.url, sha256=pinned.sha256)
    return [{"name": "calico", "manifests": [manifest], "timeout": "10m"}]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    for workload in ("daemonset/calico-node", "deployment/calico-kube-controllers"):
        cluster.kubectl("-n", "kube-system", "rollout", "status", workload, "--timeout=300s", seconds=310)
    [pool] = cluster.get("ippools.crd.projectcalico.org")["items"]
    assert pool["spec"]["vxlanMode"] == "Always", pool
    assert stack.memory.setdefault("calico-pool", pool["metadata"]["uid"]) == pool["metadata"]["uid"]
    eventually(
        lambda: {node["metadata"]["name"]: _tunnel_address(node) for node in cluster.get("nodes")["items"]},
        lambda addresses: all(addresses.values()),
        seconds=120,
        what="a tunnel address for each node",
    )
    network_checks.check(stack, _gateway_policy)


def _tunnel_address(node: Object) -> str:
    return str(node["metadata"].get("annotations", {}).get(_TUNNEL_ADDRESS, ""))


def _gateway_policy(nodes: Sequence[Object]) -> Object:
    """The advice of docs/networking.md: the nodes' own addresses and those of their tunnels."""
    addresses = [_tunnel_address(node) for node in nodes] + [
        entry["address"]
        for node in nodes
        for entry in node["status"]["addresses"]
        if entry["type"] == "InternalIP"
    ]
    peers = [{"ipBlock": {"cidr": f"{address}/32"}} for address in addresses]
    return network_checks.network_policy("gateway", network_checks.app("web"), ingress=[{"from": peers}])
