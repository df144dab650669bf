"""The `metal_load_balancer` setting: `LoadBalancer` Services on bare metal."""

from typing import Annotated, Any

import msgspec

from control_plane.api import address_ranges
from kubeforge.config import families

POOL = "default"
_CONFIGURATION_TYPE = {"apiVersion": "metal.kubeforge.io/v1", "kind": "MetalConfiguration"}
POOL_NAME = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"


class MetalPool(msgspec.Struct, frozen=True, kw_only=True):
    """A named address pool, which Services select with the annotation `kubeforge.io/address-pool`."""

    name: Annotated[str, msgspec.Meta(pattern=POOL_NAME, description="lowercase letters, digits and dashes")]
    """The name for the annotation `kubeforge.io/address-pool`."""
    addresses: tuple[str, ...]
    """A list in the format of `metal_load_balancer.addresses`."""
    auto_assign: bool = True
    """Also serves Services that name no pool, once the earlier pools are exhausted."""
    avoid_buggy_addresses: bool = False
    """Skips addresses that end in .0 or .255."""


class MetalLoadBalancerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Unused addresses in the nodes' network to assign to `LoadBalancer` Services."""

    node_addresses: bool = False
    """Serves the Services on [the nodes' own addresses](services.md#on-the-nodes-own-addresses), instead of
    address pools."""
    addresses: tuple[str, ...] = ()
    """The pool `default`: unused addresses in the machines' network, as ranges (`192.0.2.100-192.0.2.120`),
    CIDRs or single addresses. Without any, load balancers are disabled."""
    avoid_buggy_addresses: bool = False
    """Skips addresses that end in .0 or .255."""
    pools: tuple[MetalPool, ...] = ()
    """Additional [address pools](#each-of-metal_load_balancerpools)."""
    interface: Annotated[
        str, msgspec.Meta(pattern=r"^[^\s/]{0,15}$", description="the name of a network interface, like eth0")
    ] = ""
    """The interface that announces the addresses. Defaults to the one with the machine's address."""
    router_ids: Annotated[
        str, msgspec.Meta(pattern=r"^[0-9]{1,3}-[0-9]{1,3}$", description="a range like 100-250")
    ] = "100-250"
    """The VRRP router IDs. Each address of an IP family needs one. `api.vip` uses 51, so exclude that."""

    @property
    def parsed_ranges(self) -> tuple[address_ranges.AddressRange, ...]:
        """The parsed address ranges of all pools.

        Raises: ValueError.
        """
        return address_ranges.parse_all(self.all_addresses)

    @property
    def all_addresses(self) -> tuple[str, ...]:
        """The addresses of all pools, in order."""
        return (*self.addresses, *(text for pool in self.pools for text in pool.addresses))

    def has_ip_family(self, version: int) -> bool:
        """Whether there are addresses of an IP family."""
        return any(address_range.is_ipv6 == (version == 6) for address_range in self.parsed_ranges)

    @property
    def router_id_range(self) -> tuple[int, int]:
        first_id, _, last_id = self.router_ids.partition("-")
        return int(first_id), int(last_id)


def cloud_config(settings: MetalLoadBalancerSettings) -> dict[str, Any]:
    """Return the configuration of the cloud-controller-manager's provider `metal`."""
    default_pool = MetalPool(
        name=POOL, addresses=settings.addresses, avoid_buggy_addresses=settings.avoid_buggy_addresses
    )
    pools = [
        {
            "name": pool.name,
            "addresses": list(pool.addresses),
            "autoAssign": pool.auto_assign,
            "avoidBuggyIPs": pool.avoid_buggy_addresses,
        }
        for pool in (*([default_pool] if default_pool.addresses else []), *settings.pools)
    ]
    return {**_CONFIGURATION_TYPE, "pools": pools}


def node_addresses_config(reserved_ports: list[dict[str, Any]], *, has_gateway: bool) -> dict[str, Any]:
    """Return the provider's configuration for `node_addresses`."""
    return {
        **_CONFIGURATION_TYPE,
        "nodeAddresses": {"reservedPorts": reserved_ports, "gateways": has_gateway},
    }


def to_address_range(network: families.Network) -> address_ranges.AddressRange:
    return address_ranges.AddressRange(int(network.network_address), int(network.broadcast_address))
