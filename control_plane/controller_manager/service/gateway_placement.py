"""Follows the installer's list of the nodes that run the gateway.

Node labels would not do: a kubelet sets most of them itself, and they are lost with a deleted Node.
"""

from collections.abc import Callable

from control_plane.api import node_credentials, v1
from control_plane.api.resources import CONFIG_MAPS
from control_plane.client.informer import Informer, SharedInformerFactory


class GatewayPlacement:
    """``nodes`` has the names, or None if every node runs the gateway. Wait for ``informer`` first."""

    def __init__(self, informers: SharedInformerFactory, on_change: Callable[[], None]) -> None:
        self.nodes: frozenset[str] | None = None
        self._on_change = on_change
        self.informer: Informer[v1.ConfigMap] = informers.informer(
            CONFIG_MAPS,
            namespace=node_credentials.NAMESPACE,
            field_selector=f"metadata.name={node_credentials.MACHINES_CONFIG_MAP}",
        )
        self.informer.on_change(self._update)

    def _update(self, _: v1.ConfigMap) -> None:
        record = self.informer.lister.get(node_credentials.MACHINES_CONFIG_MAP, node_credentials.NAMESPACE)
        nodes = node_credentials.parse_gateways((record or {}).get("data") or {})
        if nodes != self.nodes:
            self.nodes = nodes
            self._on_change()
