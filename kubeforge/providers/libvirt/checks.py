"""Checks that run before anything is created or changed. Each raises interface.ProvisionError."""

import json
import socket
from collections.abc import Sequence
from pathlib import Path

from kubeforge.providers import interface
from kubeforge.providers.libvirt import model, virsh
from kubeforge.providers.libvirt.hypervisor import Hypervisor
from kubeforge.providers.local import command
from kubeforge.providers.local import network as local_network


def check_capabilities(hypervisor: Hypervisor, vms: Sequence[model.Vm]) -> bool:
    """Check that the hypervisor can run the VMs, and return whether it has KVM."""
    (document,) = hypervisor.virsh.output_xml_documents("capabilities")
    types = {domain.get("type") for domain in document.iterfind("guest/arch[@name='x86_64']/domain")}
    if not types:
        raise interface.ProvisionError(
            f"libvirt at {hypervisor.virsh.uri} has no QEMU for x86_64 VMs",
            hint=f"run on the hypervisor: {virsh.INSTALL_COMMAND}",
        )
    memory = sum(int(cell.text or 0) for cell in document.iterfind("host/topology/cells/cell/memory")) * 1024
    for vm in vms:
        if 0 < memory < vm.memory:
            raise interface.ProvisionError(
                f"its size is {vm.size_spec}, but the hypervisor has {memory / model.GIB:.1f} GiB of memory",
                machine=vm.name,
                hint="choose a smaller size",
            )
    return "kvm" in types


def check_names_available(hypervisor: Hypervisor, vms: Sequence[model.Vm]) -> None:
    desired_names = {hypervisor.owner.domain_name(vm.name) for vm in vms}
    if names_in_use := desired_names.intersection(hypervisor.virsh.output_lines("list", "--all", "--name")):
        raise interface.ProvisionError(
            f"these VMs exist already and do not belong to this cluster: {', '.join(sorted(names_in_use))}",
            hint="rename this cluster, or use the inventory and state directory that created them",
        )


def check_change_supported(existing: model.Vm, desired: model.Vm) -> None:
    if (existing.address, existing.network) != (desired.address, desired.network):
        raise interface.ProvisionError(
            f"the VM has {existing.address} in {existing.network}, and cannot move to {desired.address} in "
            f"{desired.network}",
            machine=desired.name,
            hint="undo the change; another address needs a new machine, and another network a new cluster",
        )
    if desired.disk < existing.disk:
        raise interface.ProvisionError(
            "a disk cannot shrink, so the size cannot change "
            f"from {existing.size_spec} to {desired.size_spec}",
            machine=desired.name,
            hint="restore the disk size in libvirt.sizes",
        )


def check_image_fits_disks(size: int, vms: Sequence[model.Vm]) -> None:
    for vm in vms:
        if vm.disk < size:
            raise interface.ProvisionError(
                f"its size is {vm.size_spec}, but the image needs a disk of {size / model.GIB:.1f} GiB",
                machine=vm.name,
                hint="choose a larger disk",
            )


def check_bridge_exists(hypervisor: Hypervisor, bridge: str, *, is_remote: bool) -> None:
    if is_remote:
        try:
            bridge_exists = bridge in [
                line.split()[0] for line in hypervisor.virsh.output_lines("iface-list", "--all")
            ]
        except interface.ProvisionError:
            return  # libvirt's interface driver is optional; starting the VM reports a missing bridge
    else:
        bridge_exists = Path("/sys/class/net", bridge, "bridge").exists()
    if not bridge_exists:
        raise interface.ProvisionError(
            f"the hypervisor has no bridge {bridge}",
            hint="set libvirt.bridge to one of those that `ip link show type bridge` lists there",
        )


def check_subnets_available(hypervisor: Hypervisor, network: model.Network) -> None:
    """Check that the NAT network, which is always local, overlaps none of the host's routes."""
    cluster_bridge = hypervisor.owner.bridge_name if hypervisor.has_network(active=True) else None
    for subnet in network.subnets.all_networks:
        for route in json.loads(command.run(["ip", "-json", f"-{subnet.version}", "route"]) or "[]"):
            if route.get("dev", "") != cluster_bridge and local_network.route_overlaps_subnet(route, subnet):
                raise interface.ProvisionError(
                    f"libvirt.network {subnet} overlaps this computer's route to {route['dst']}",
                    hint="choose another network, or set libvirt.bridge to join that one",
                )


def check_address_available(vm: model.Vm) -> None:
    """Check that no server on the bridge has a new VM's address, because the VM would disrupt it."""
    try:
        socket.create_connection((vm.address, 22), timeout=1).close()
    except OSError:
        return
    raise interface.ProvisionError(
        f"another machine already responds at {vm.address}", machine=vm.name, hint="choose a free address"
    )


def check_addresses_unassigned(existing: Sequence[model.Vm], new: Sequence[model.Vm]) -> None:
    """Check that no old VM has a new one's address. It keeps running until its replacement has joined."""
    owners = {vm.address: vm.name for vm in existing}
    for vm in new:
        if vm.address in owners:
            raise interface.ProvisionError(
                f"the VM {owners[vm.address]} still has the address {vm.address}",
                machine=vm.name,
                hint="choose another address, or remove that machine first",
            )
