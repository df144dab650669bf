"""The `metal_load_balancer` setting: `LoadBalancer` Services on bare metal."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec

from control_plane.api import address_ranges
from kubeforge.config import families

POOL = "default"
_CONFIGURATION_TYPE = {"apiVersion": "metal.kubeforge.io/v1", "kind": "MetalConfiguration"}
POOL_NAME = r"^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"


class MetalPool(msgspec.Struct, frozen=True, kw_only=True):
    """A named address pool, which Services select with the annotation `kubeforge.io/address-pool`.

    With `auto_assign`, other Services also use it once the earlier pools are exhausted.
    """

    name: Annotated[str, msgspec.Meta(pattern=POOL_NAME, description="lowercase letters, digits and dashes")]
    addresses: tuple[str, ...]
    auto_assign: bool = True
    avoid_buggy_addresses: bool = False


class MetalLoadBalancerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Unused addresses in the nodes' network to assign to `LoadBalancer` Services.

    `addresses` is the pool `default` and accepts ranges (10.0.0.10-10.0.0.20), CIDRs and single addresses.
    `pools` adds more. Without addresses the feature is off. Dual-stack Services get one of each family.
    `avoid_buggy_addresses` skips those that end in .0 and .255.

    keepalived announces them on `interface`, by default the one with the machine's address. Within an IP
    family, each address uses one virtual router ID from `router_ids`.

    With `node_addresses`, Services get ports on the nodes' own addresses instead.
    """

    node_addresses: bool = False
    addresses: tuple[str, ...] = ()
    avoid_buggy_addresses: bool = False
    pools: tuple[MetalPool, ...] = ()
    interface: Annotated[
        str, msgspec.Meta(pattern=r"^[^\s/]{0,15}$", description="the name of a network interface, like eth0")
    ] = ""
    router_ids: Annotated[
        str, msgspec.Meta(pattern=r"^[0-9]{1,3}-[0-9]{1,3}$", description="a range like 100-250")
    ] = "100-250"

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
