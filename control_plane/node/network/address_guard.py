"""Configures the address guard, which stops a node that is cut off from taking or keeping LoadBalancer IPs.

The program is ``roles/keepalived/files/address_guard.py``. keepalived runs it, so it needs neither this
process nor the API server.
"""

from collections.abc import Iterable, Sequence

import msgspec

from control_plane.node.network import vrrp

MAX_WITNESSES = 7


def select_quorum_nodes(nodes: Iterable[vrrp.Node]) -> list[str]:
    """Selects the nodes that decide who is cut off. They are the same everywhere, so majorities overlap."""
    return sorted(node.address for node in vrrp.rank_nodes("witness", nodes)[:MAX_WITNESSES])


def render_config(
    instances: Iterable[vrrp.Instance], links: Sequence[vrrp.Link], nodes: Iterable[vrrp.Node], folder: str
) -> str:
    """Renders the guard's configuration. ``nodes`` are those of one IP family."""
    link_by_family = {":" in link.address: link for link in links}
    penalty_file = vrrp.guard_file_path(folder, vrrp.PENALTY_FILE)
    document = {
        "advert_interval": vrrp.ADVERTISE_SECONDS,
        "witnesses": select_quorum_nodes(nodes),
        "penalty_file": penalty_file,
        "instances": [
            {
                "address": instance.address,
                "interface": link_by_family[instance.is_ipv6].interface,
                "own": link_by_family[instance.is_ipv6].address,
                "peers": instance.peers,
                "router_id": instance.router_id,
                "priority": instance.priority,
                "offset_files": [penalty_file, f"{folder}/{vrrp.PROXY_FILE}"],
                "yield_file": vrrp.guard_file_path(folder, vrrp.yield_track_file_name(instance)),
            }
            for instance in instances
        ],
    }
    return msgspec.json.encode(document).decode()
