"""Checks what a node needs for its pods: a file system for overlayfs, and a suitable network. No I/O."""

from collections.abc import Iterator

from kubeforge.config import schema, software
from kubeforge.inventory import model
from kubeforge.preflight import facts, host_network

_NO_UPPER_LAYER = (
    *("overlay", "aufs", "ecryptfs", "ramfs", "vfat", "exfat", "ntfs", "ntfs3", "fuse", "fuseblk"),
    *("nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "vboxsf", "lustre", "gfs2", "ocfs2"),
)
"""File systems that cannot hold the writable layer of overlayfs. Source: Linux, filesystems/overlayfs.rst."""
_FIRST_ZFS_WITH_OVERLAYFS = (2, 2)
_HEADER_BYTES = {"vxlan": 50, "wireguard": 60, "ipsec": 65}
"""What each tunnel adds to a packet over IPv4. An IPv6 header is 20 bytes longer."""


def file_system_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Yield an error if containerd could not mount containers' root file systems."""
    if machine not in inventory.cluster or inventory.settings.container_runtime.endpoint:
        return
    if machine_facts.lacks_overlayfs:
        yield (
            f"kernel {machine_facts.kernel} has no overlayfs, so no container could start; reboot if the "
            "kernel was updated, or install its module overlay"
        )
    kind, _, detail = machine_facts.image_file_system.partition(" ")
    zfs_version = software.parse_version(detail)[:2]
    if (
        kind.partition(".")[0] in _NO_UPPER_LAYER
        or (kind, detail) == ("xfs", "ftype=0")
        or (kind == "zfs" and () < zfs_version < _FIRST_ZFS_WITH_OVERLAYFS)
    ):
        yield (
            f"/var/lib/containerd is on {machine_facts.image_file_system}, which overlayfs cannot use, so no "
            "container could start; mount ext4, Btrfs or XFS (with ftype=1) there"
        )


def mtu_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Yield an error if pods' largest packets would not fit through the interface to the other nodes."""
    mtu, host = inventory.settings.network.mtu, machine_facts.host
    interface = host.interface_of(machine.address)
    if not mtu or machine not in inventory.cluster or interface not in host.mtus:
        return
    tunnel = _tunnel(inventory.settings)
    overhead = _HEADER_BYTES[tunnel] + (20 if ":" in machine.address else 0) if tunnel else 0
    if mtu + overhead > host.mtus[interface]:
        headers = f" and {tunnel} adds {overhead} bytes" if tunnel else ""
        yield (
            f"network.mtu is {mtu}{headers}, but the MTU of {interface} is {host.mtus[interface]}, so large "
            f"packets would be lost; set network.mtu to {host.mtus[interface] - overhead} or less, or remove "
            "it to detect the MTU"
        )


def routing_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Yield an error if pods' packets would be routed unchanged into a VPN, which drops unknown addresses."""
    network, interface = inventory.settings.network, machine_facts.host.interface_of(machine.address)
    is_routed = network.mode == "routes" and network.encryption != "wireguard" and network.plugin != "none"
    has_peers = machine in inventory.cluster and len(inventory.cluster) > 1
    if is_routed and has_peers and interface in machine_facts.host.tunnels:
        yield (
            f"its address {machine.address} is on the VPN interface {interface}, which does not carry "
            "packets with pods' addresses, so pods could not reach other nodes; set network.mode: vxlan"
        )


def search_domain_problems(
    inventory: model.Inventory, machine: model.Machine, machine_facts: facts.Facts
) -> Iterator[str]:
    """Pods try the node's search domains first for a name with fewer than five dots."""
    settings, host = inventory.settings.dns, machine_facts.host
    if machine not in inventory.cluster or settings.resolv_conf:
        return
    wildcards = tuple(name[1:].lower().removesuffix(".") for name in settings.hosts if name.startswith("*."))
    for domain in host.search_domains:
        if domain in host.wildcard_domains or f".{domain}".endswith(wildcards):
            yield (
                f"its search domain {domain} has a wildcard record, so pods get that address for external "
                f"names, and even for web.default.svc.{inventory.settings.cluster_domain}; set "
                "dns.resolv_conf to a text without that domain, such as `nameserver 192.0.2.53`"
            )


def runs_with_mtu(inventory: model.Inventory, machine_facts: facts.Facts) -> bool:
    """Return whether the machine's pods already have the MTU of the inventory."""
    host = machine_facts.host
    mtus = [mtu for name, mtu in host.mtus.items() if host_network.is_pod_interface(name)]
    return inventory.settings.network.mtu in (host.pod_mtu, *mtus)


def _tunnel(settings: schema.ClusterSettings) -> str:
    """Return the tunnel whose headers come on top of `network.mtu`. Cilium subtracts them itself."""
    network = settings.network
    if network.encryption != "none":
        return network.encryption
    return "vxlan" if network.mode == "vxlan" and network.plugin != "cilium" else ""
