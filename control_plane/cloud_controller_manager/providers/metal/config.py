"""The cloud configuration: YAML, decoded strictly.

    apiVersion: metal.kubeforge.io/v1
    kind: MetalConfiguration
    pools:
    - name: default
      addresses: [10.0.0.10-10.0.0.20, 10.0.0.32/28]

``nodeAddresses`` replaces ``pools`` if Services use the nodes' own addresses:

    nodeAddresses:
      reservedPorts: [{protocol: TCP, first: 22, last: 22, purpose: SSH}]

Source: MetalLB's IPAddressPool for the words (autoAssign, avoidBuggyIPs).
"""

from collections.abc import Iterator
from typing import Literal

import msgspec

from control_plane.api import address_ranges, validation_names
from control_plane.api.address_ranges import AddressRange
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError

API_VERSION = "metal.kubeforge.io/v1"
KIND = "MetalConfiguration"


_NAMES = {"auto_assign": "autoAssign", "avoid_buggy_ips": "avoidBuggyIPs"}


class PoolSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename=_NAMES):
    """An address pool as it is written in the file.

    ``auto_assign`` offers it to Services that request no pool or address. ``avoid_buggy_ips`` skips addresses
    that end in .0 or .255.
    """

    name: str
    addresses: tuple[str, ...]
    auto_assign: bool = True
    avoid_buggy_ips: bool = False


class ReservedPorts(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A range of the nodes' ports that no Service gets. Events name its ``purpose``."""

    protocol: Literal["TCP", "UDP", "SCTP"]
    first: int
    last: int
    purpose: str


class NodeAddresses(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename="camel"):
    """Services use the nodes' own addresses. With ``gateways``, the listeners of Gateways do too."""

    reserved_ports: tuple[ReservedPorts, ...] = ()
    gateways: bool = False


class MetalConfiguration(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename="camel"
):
    """The contents of the ``--cloud-config`` file."""

    pools: tuple[PoolSettings, ...] = ()
    node_addresses: NodeAddresses | None = None


class Pool(msgspec.Struct, frozen=True, kw_only=True):
    """A validated pool of LoadBalancer IPs."""

    name: str
    ranges: tuple[AddressRange, ...]
    auto_assign: bool = True
    avoid_buggy: bool = False

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __iter__(self) -> Iterator[int]:
        return (address for ip_range in self.ranges for address in ip_range if address in self)

    def __contains__(self, address: object) -> bool:
        if not isinstance(address, int):
            return False
        for ip_range in self.ranges:
            if address in ip_range:
                return ip_range.is_ipv6 or not self.avoid_buggy or address & 255 not in (0, 255)
        return False

    def for_family(self, *, ipv6: bool) -> Pool:
        """The same pool with the addresses of one IP family."""
        ranges = tuple(ip_range for ip_range in self.ranges if ip_range.is_ipv6 == ipv6)
        return msgspec.structs.replace(self, ranges=ranges)


def load(path: str) -> tuple[Pool, ...]:
    """Loads the address pools from the configuration file.

    Raises: UsageError.
    """
    return load_with_node_addresses(path)[0]


def load_with_node_addresses(path: str) -> tuple[tuple[Pool, ...], NodeAddresses | None]:
    """Loads the address pools, or else the settings for the nodes' addresses.

    Raises: UsageError.
    """
    if not path:
        raise UsageError("--cloud-config: the provider metal needs a file with its address pools")
    settings = configfile.load(
        path, MetalConfiguration, api_version=API_VERSION, name=KIND, flag="cloud-config"
    )
    try:
        return parse_pools(settings), settings.node_addresses
    except ValueError as error:
        raise UsageError(f"--cloud-config {path}: {error}") from error


def parse_pools(settings: MetalConfiguration) -> tuple[Pool, ...]:
    """Validates and parses the pools. Raises: ValueError with the field and cause."""
    if settings.pools and settings.node_addresses:
        raise ValueError("nodeAddresses: cannot be combined with pools")
    if not settings.pools and not settings.node_addresses:
        raise ValueError("pools: at least one is needed")
    pools: list[Pool] = []
    for number, item in enumerate(settings.pools):
        field_path = f"pools[{number}]"
        if problems := validation_names.is_dns1123_label(item.name):
            raise ValueError(f"{field_path}.name: {item.name!r}: {'; '.join(problems)}")
        if any(item.name == other_pool.name for other_pool in pools):
            raise ValueError(f"{field_path}.name: {item.name} is used twice")
        try:
            ranges = address_ranges.parse_all(item.addresses)
        except ValueError as error:
            raise ValueError(f"{field_path}.addresses: {error}") from error
        pool = Pool(
            name=item.name, ranges=ranges, auto_assign=item.auto_assign, avoid_buggy=item.avoid_buggy_ips
        )
        if next(iter(pool), None) is None:
            raise ValueError(f"{field_path}.addresses: the list is empty")
        for other_pool in pools:
            for ip_range, other_range in (
                (own_range, pool_range)
                for own_range in ranges
                for pool_range in other_pool.ranges
                if own_range.overlaps(pool_range)
            ):
                raise ValueError(
                    f"{field_path}.addresses: {ip_range} overlaps {other_range} of pool {other_pool.name}"
                )
        pools.append(pool)
    return tuple(pools)
