"""A cluster's names on the hypervisor, its network and its VMs, as values; pure."""

import hashlib
import ipaddress
import uuid

import msgspec

from kubeforge.config import families, libvirt

MIB = 1024**2
GIB = 1024**3


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()


class Owner(msgspec.Struct, frozen=True):
    """A cluster. The first half of each of its objects' UUIDs is derived from its ID.

    That marks an object from the moment it exists, survives a rename, and is not inherited by a clone.
    """

    name: str
    id: str

    def uuid(self, object_name: str) -> str:
        return str(uuid.UUID(bytes=_digest(self.id)[:8] + _digest(object_name)[:8], version=5))

    def owns(self, object_uuid: str) -> bool:
        return bool(self.id) and uuid.UUID(object_uuid).bytes[:8] == uuid.UUID(self.uuid("")).bytes[:8]

    @property
    def network_and_pool_name(self) -> str:
        """The name of the cluster's network and of its storage pool."""
        return f"kubeforge-{self.name}-{self.id[:8]}"

    @property
    def bridge_name(self) -> str:
        """The interface of the NAT network."""
        return f"kfv{_digest(self.name).hex()[:8]}"

    def domain_name(self, machine: str) -> str:
        return f"{self.name}-{machine}"

    def mac_address(self, machine: str) -> str:
        """Return a VM's MAC address. A replacement keeps it, so that ARP caches stay valid."""
        return (b"\x52" + _digest(f"{self.id}/{machine}")[:5]).hex(":")


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """The VMs' network: an existing `bridge`, or else a NAT network."""

    subnets: families.Networks
    bridge: str
    gateways: tuple[str, ...]
    dns_servers: tuple[str, ...]

    @classmethod
    def from_settings(cls, settings: libvirt.LibvirtSettings) -> Network:
        gateways = tuple(str(subnet[1]) for subnet in settings.network.all_networks)
        if settings.bridge:
            gateways = (str(settings.gateway or gateways[0]),)
        servers = settings.dns_servers or gateways[:1]
        return cls(subnets=settings.network, bridge=settings.bridge, gateways=gateways, dns_servers=servers)

    def cidr_addresses(self, address: str) -> list[str]:
        """Return a VM's addresses in CIDR notation. It has the same position in both subnets."""
        position = int(ipaddress.ip_address(address)) - int(self.subnets.first[0])
        return [f"{subnet[position]}/{subnet.prefixlen}" for subnet in self.subnets.all_networks]

    def __str__(self) -> str:
        return f"{self.subnets} ({f'bridge {self.bridge}' if self.bridge else 'NAT'})"


class Vm(msgspec.Struct, frozen=True, kw_only=True):
    """A VM as its domain's metadata records it. `memory` and `disk` are bytes.

    It is `new` until its first boot has finished, and holds no data until then.
    """

    name: str
    address: str
    network: str
    cpus: int
    memory: int
    disk: int
    new: bool = False

    @property
    def size_spec(self) -> str:
        return f"cpu={self.cpus},memory={_format_quantity(self.memory)},disk={_format_quantity(self.disk)}"


def _format_quantity(amount: int) -> str:
    return f"{amount // MIB}Mi" if amount % GIB else f"{amount // GIB}Gi"
