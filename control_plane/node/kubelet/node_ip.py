"""Chooses the node's IP addresses."""

from __future__ import annotations

from control_plane.component_base.flags import UsageError
from control_plane.node.kubelet import machine
from control_plane.node.kubelet.options import Options


def node_addresses(options: Options) -> tuple[str, ...]:
    """Returns the --node-ip addresses, or else a detected address.

    Raises: UsageError.
    """
    if options.node_ips:
        return options.node_ips
    found = machine.address_of_name(options.node_name) or machine.default_address()
    if not found:
        raise UsageError("cannot find this node's address; set it with --node-ip")
    return (found,)
