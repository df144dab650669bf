"""The `network` setting: the plugin, mode and encryption of the pod network."""

from typing import Annotated, Literal

import msgspec

from kubeforge.config.bgp import BgpSettings

VXLAN_PORT = 8472
"""The default of flannel and Cilium too. Calico is configured to use it."""


class NetworkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The pod network.

    `routes` requires all machines in one subnet, and `vxlan` does not. An `mtu` of 0 is autodetected. With
    `plugin: none`, users install their own CNI plugin.
    """

    plugin: Literal["kubeforge", "none", "flannel", "calico", "cilium"] = "kubeforge"
    """The CNI plugin: `kubeforge`, the [add-ons](networking.md#third-party-cni-plugins) `flannel`, `calico`
    or `cilium`, or `none` to install your own."""
    mode: Literal["routes", "vxlan"] = "routes"
    """Use `routes` if the machines share a subnet, and `vxlan` if they do not. Clouds always use `vxlan`."""
    mtu: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    """The pods' MTU. `0` detects it."""
    vxlan_port: Annotated[int, msgspec.Meta(ge=1024, le=65535)] = VXLAN_PORT
    """The UDP port of VXLAN."""
    vxlan_checksum_offload: bool | None = None
    """Whether VXLAN leaves checksums to the network card. The built-in network does, [except with
    vmxnet3](networking.md#vxlan-on-vmware)."""
    encryption: Literal["none", "wireguard", "ipsec"] = "none"
    """[Encrypts pod traffic](networking.md#encryption-with-wireguard-or-ipsec) between machines."""
    bgp: BgpSettings = BgpSettings()
    """Announces Service addresses and pod networks to your routers."""
