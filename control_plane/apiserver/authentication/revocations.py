"""Rejects the credentials of removed nodes, and the gateway's on nodes that may not run it.

The records come from the store's cache, which every worker of every API server has loaded before it serves.
A request costs a dictionary lookup. See ``control_plane.api.node_credentials`` for the records.
"""

from collections.abc import Callable

from control_plane.api import errors, node_credentials
from control_plane.apiserver.authentication import service_account
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.storage.interface import Event, Store

_RECORDS = (node_credentials.REVOCATIONS_CONFIG_MAP, node_credentials.MACHINES_CONFIG_MAP)


class Revocations:
    """Follows the records. ``on_revoked`` gets a test for the users whose open requests must be closed."""

    def __init__(self, store: Store) -> None:
        self._by_node: dict[str, node_credentials.Revocation] = {}
        self._gateways: frozenset[str] | None = None
        self.on_revoked: Callable[[Callable[[UserInfo], bool]], None] = lambda is_affected: None
        store.subscribe("configmaps", self._on_config_map)

    def check(self, user: UserInfo, issued_at: float) -> None:
        """Checks a verified certificate or token, which was issued at this POSIX time.

        Raises: StatusError 401.
        """
        if self._by_node:
            node = _node_of(user)
            if (revocation := self._by_node.get(node)) and revocation.covers(issued_at):
                raise errors.unauthorized(f"the credentials of the node {node} have been revoked")
        if self._gateways is not None and self._is_excluded_gateway(user):
            raise errors.unauthorized(f"the node {_node_of(user)} may not run the gateway")

    def _is_excluded_gateway(self, user: UserInfo) -> bool:
        return (
            self._gateways is not None
            and user.name.startswith(node_credentials.GATEWAY_USER_PREFIX)
            and _node_of(user) not in self._gateways
        )

    def _on_config_map(self, event: Event) -> None:
        entry = event.entry
        if entry.name not in _RECORDS or entry.namespace != node_credentials.NAMESPACE:
            return
        data = {} if event.type == "DELETED" else entry.decode().get("data") or {}
        if entry.name == node_credentials.MACHINES_CONFIG_MAP:
            self._gateways = node_credentials.parse_gateways(data)
            self.on_revoked(self._is_excluded_gateway)
            return
        previous, self._by_node = self._by_node, node_credentials.parse_revocations(data)
        changed_nodes = {node for node, value in self._by_node.items() if previous.get(node) != value}
        # Clients whose credentials are newer than the entry reconnect.
        self.on_revoked(lambda user: _node_of(user) in changed_nodes)


def _node_of(user: UserInfo) -> str:
    """Returns the node of a certificate, or of a token that is bound to it or to one of its pods."""
    if names := user.extra.get(service_account.NODE_NAME):
        return names[0]
    return node_credentials.node_of(user.name, user.groups)
