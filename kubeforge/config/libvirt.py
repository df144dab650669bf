"""Settings of virtual machines on a libvirt hypervisor: the key `libvirt` of the cluster settings."""

from collections.abc import Sequence
from urllib.parse import urlsplit

import msgspec

from control_plane.api import address_ranges
from kubeforge.config import families, local_machines

USER = "kubeforge"
"""The account that cloud-init creates, with sudo and without a password."""


class Sizes(msgspec.Struct, frozen=True, kw_only=True):
    """The size of each group's VMs. A resource that a size omits keeps the default."""

    control_plane: str = "cpu=2,memory=4Gi,disk=30Gi"
    """The size of each control-plane VM."""
    workers: str = "cpu=2,memory=4Gi,disk=30Gi"
    """The size of each worker, and the default for pools."""
    etcd: str = "cpu=2,memory=2Gi,disk=20Gi"
    """The size of each etcd VM."""
    load_balancer: str = "cpu=1,memory=1Gi,disk=10Gi"
    """The size of each load balancer."""


class LibvirtSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The hypervisor, and the image, network and sizes of its VMs; see docs/libvirt.md."""

    uri: str = "qemu:///system"
    """The hypervisor of [`provider: libvirt`](libvirt.md). `qemu+ssh://USER@HOST/system` requires
    `bridge`."""
    image: str = ""
    """The URL or path of a qcow2 cloud image. Defaults to the latest Debian 13 image."""
    image_checksum: str = ""
    """`sha256:DIGEST`, `sha512:DIGEST` or the https URL of a checksum list. Required with a URL."""
    storage_directory: str = "/var/lib/libvirt/images"
    """The hypervisor's directory for the cluster's storage pool."""
    network: families.Networks = families.parse("10.78.0.0/24")
    """The VMs' subnet, or one of each IP family."""
    bridge: str = ""
    """An existing Linux bridge on the hypervisor, instead of a NAT network."""
    gateway: families.Address | None = None
    """The IP address of the bridge's router. Defaults to the subnet's first address."""
    dns_servers: tuple[str, ...] = ()
    """The DNS servers of new VMs. Defaults to the gateway."""
    sizes: Sizes = Sizes()
    """The CPUs, memory and disk of each group's VMs."""
    pools: tuple[local_machines.LocalPool, ...] = ()
    """Pools of workers, with the [keys of local pools](#each-of-localpools). A pool's `size` overrides parts
    of `sizes.workers`."""
    pool_addresses: str = ""
    """The range or subnet from which pools get addresses. Required for pools on a bridge."""

    @property
    def is_remote(self) -> bool:
        """Whether the hypervisor is another computer."""
        return urlsplit(self.uri).hostname not in (None, "localhost", "127.0.0.1", "::1")

    def pool_range(self) -> address_ranges.AddressRange:
        """Return `pool_addresses`.

        Raises: ValueError.
        """
        return address_ranges.parse_all([self.pool_addresses])[0]

    def vm_size(self, groups: Sequence[str], pool_size: str = "") -> local_machines.Size:
        """Return a VM's complete size. In several groups, it gets the largest amount of each resource."""
        candidates = [
            parse_size(f"{getattr(Sizes(), group)},{getattr(self.sizes, group)},{pool_size}")
            for group in groups
        ]
        return local_machines.Size(*map(max, zip(*map(msgspec.structs.astuple, candidates), strict=True)))


def parse_size(text: str) -> local_machines.Size:
    """Read `cpu=2,memory=4Gi,disk=30Gi`.

    Raises: ValueError.
    """
    size = local_machines.parse_size(text, has_disk=True)
    if size.cpu is not None and not size.cpu.is_integer():
        raise ValueError(f"a VM cannot have {size.cpu} CPUs; use a whole number")
    return size
