"""The `network` setting: the plugin, mode and encryption of the pod network."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from kubeforge.config import bgp

VXLAN_PORT = 8472
"""The default of flannel and Cilium too. Calico is configured to use it."""


class NetworkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The pod network.

    `routes` requires all machines in one subnet, and `vxlan` does not. An `mtu` of 0 is autodetected. With
    `plugin: none`, users install their own CNI plugin.
    """

    plugin: Literal["kubeforge", "none", "flannel", "calico", "cilium"] = "kubeforge"
    mode: Literal["routes", "vxlan"] = "routes"
    mtu: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    vxlan_port: Annotated[int, msgspec.Meta(ge=1024, le=65535)] = VXLAN_PORT
    vxlan_checksum_offload: bool | None = None
    encryption: Literal["none", "wireguard", "ipsec"] = "none"
    bgp: bgp.BgpSettings = bgp.BgpSettings()
