"""Builds the CNI configuration of the pod network: the bridge, IP address allocation and hostPorts.

Source: CNI specification 1.0.0.
"""

from collections.abc import Sequence

import msgspec

BRIDGE = "cni0"
CNI_VERSION = "1.0.0"
IPAM = "host-local"
NETWORK_NAME = "kubeforge"
PORTMAP = {"type": "portmap", "capabilities": {"portMappings": True}, "snat": True}


def cni_config(cidrs: Sequence[str], mtu: int, *, sets_gateways: bool = True, ipam: str = IPAM) -> bytes:
    """The network configuration list that the container runtime reads: pods get an address of each range.

    With ``sets_gateways``, the plugin gives the bridge its addresses, and removes those of other ranges.
    ``ipam`` is ``host-local``, or a plugin that runs it.
    """
    config = {
        "cniVersion": CNI_VERSION,
        "name": NETWORK_NAME,
        "plugins": [
            {
                "type": "bridge",
                "bridge": BRIDGE,
                "isGateway": sets_gateways,
                # The bridge follows when the node gets another podCIDR, as after a restore.
                "forceAddress": True,
                "hairpinMode": True,
                "mtu": mtu,
                "ipam": {
                    "type": ipam,
                    "ranges": [[{"subnet": cidr}] for cidr in cidrs],
                    "routes": [{"dst": "::/0" if ":" in cidr else "0.0.0.0/0"} for cidr in cidrs],
                    "dataDir": "/run/cni-ipam-state",
                },
            },
            PORTMAP,
        ],
    }
    return msgspec.json.format(msgspec.json.encode(config), indent=2) + b"\n"
