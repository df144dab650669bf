"""Chooses the node's IP addresses."""

from control_plane.component_base.flags import UsageError
from control_plane.node.kubelet import machine
from control_plane.node.kubelet.options import Options


def node_addresses(options: Options) -> tuple[str, ...]:
    """Returns the --node-ip addresses, or else a detected address.

    ``--node-ip=0.0.0.0`` and ``--node-ip=::`` only choose the family of the detected address.

    Raises: UsageError.
    """
    if options.node_ips and options.node_ips[0] not in ("0.0.0.0", "::"):
        return options.node_ips
    prefer_ipv6 = options.node_ips == ("::",)
    address = machine.resolve_node_address(
        options.node_name, prefer_ipv6=prefer_ipv6
    ) or machine.default_address(prefer_ipv6=prefer_ipv6)
    if not address:
        raise UsageError("cannot find this node's address; set it with --node-ip")
    return (address,)
