"""Decides which SANs a kubelet's serving certificate may have.

A kubelet writes its own Node's addresses, so they cannot be trusted. The installer therefore records the
addresses of each machine and of the API server in a ConfigMap that kubelets cannot modify. An unrecorded
node, such as one from another installer, may use the addresses that it reports unless they belong to another
node or the API server.
"""

import ipaddress
from collections.abc import Iterable

import msgspec

from control_plane.api import node_credentials, v1
from control_plane.api.meta import name_of

#: The name of the ConfigMap in kube-system.
RECORD_CONFIG_MAP = node_credentials.MACHINES_CONFIG_MAP
_API_SERVER_NAMES = frozenset(("kubernetes", "localhost", "127.0.0.1", "::1"))
_TOKEN_USER = "system:bootstrap:"
_API_PREFIX = "kubernetes.default"


class MachineRecord(msgspec.Struct, frozen=True):
    """The installer's record of the cluster's machines.

    ``machines`` maps node names to addresses, ``api`` lists the API server's names and addresses, and
    ``joining`` maps bootstrap token IDs to the nodes that may use them. ``gateways`` has the nodes that may
    run the gateway, or None if all may.
    """

    machines: dict[str, list[str]] = {}
    api: list[str] = []
    joining: dict[str, list[str]] = {}
    gateways: frozenset[str] | None = None


def read(config_map: v1.ConfigMap | None) -> MachineRecord:
    """Parses the record from its ConfigMap.

    Raises: msgspec.DecodeError.
    """
    data = (config_map or {}).get("data") or {}
    return MachineRecord(
        msgspec.json.decode(data.get("machines") or "{}", type=dict[str, list[str]]),
        msgspec.json.decode(data.get("api") or "[]", type=list[str]),
        msgspec.json.decode(data.get("joining") or "{}", type=dict[str, list[str]]),
        node_credentials.parse_gateways(data),
    )


def can_token_join_node(user: str, node: str, record: MachineRecord) -> bool:
    """Returns whether a bootstrap token may be used for this node. Unrecorded tokens allow any node."""
    awaited_machine = record.joining.get(user.removeprefix(_TOKEN_USER))
    return not user.startswith(_TOKEN_USER) or awaited_machine is None or node in awaited_machine


def canonical_san(name: str) -> str:
    """One spelling for all forms of a DNS name or IP address that TLS clients treat as equal."""
    try:
        address = ipaddress.ip_address(name)
    except ValueError:
        return name.lower().rstrip(".")
    return str(getattr(address, "ipv4_mapped", None) or address)


def addresses_of(node: v1.Node) -> set[str]:
    reported_addresses = (item["address"] for item in (node.get("status") or {}).get("addresses") or ())
    return {canonical_san(item) for item in (name_of(node), *reported_addresses)}


def permitted_sans(node: v1.Node, nodes: Iterable[v1.Node], record: MachineRecord) -> set[str]:
    """The names and addresses that the node's certificate may have, in canonical form."""
    name = name_of(node)
    if name in record.machines:
        # Earlier releases let a worker record another machine's address in its IPv4-mapped form.
        own = (item for item in record.machines[name] if (":" in item) == (":" in canonical_san(item)))
        return {canonical_san(item) for item in (name, *own)}
    other_addresses = {
        item for other_node in nodes if name_of(other_node) != name for item in addresses_of(other_node)
    }
    recorded_sans = {item for machine, addresses in record.machines.items() for item in (machine, *addresses)}
    reserved_sans = (
        other_addresses | {canonical_san(item) for item in (*recorded_sans, *record.api)} | _API_SERVER_NAMES
    )
    # A wildcard could match other hosts' names.
    return {
        item
        for item in addresses_of(node) - reserved_sans
        if "*" not in item and not item.startswith(_API_PREFIX)
    }
