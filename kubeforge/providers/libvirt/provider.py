"""The libvirt provider; see `kubeforge.providers.interface` for what it promises.

What exists is read from the hypervisor each time. The state directory holds only the cluster's ID and keys.
"""

import datetime
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from kubeforge.config import libvirt
from kubeforge.providers import interface
from kubeforge.providers.libvirt import boot, checks, documents, image, model, seed
from kubeforge.providers.libvirt.hypervisor import Domain, Hypervisor
from kubeforge.providers.libvirt.virsh import Virsh
from kubeforge.providers.local import keys
from kubeforge.state import identity
from kubeforge.state import local as states


class _VmChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The checked difference between the inventory and the hypervisor."""

    present: Mapping[str, Domain]
    create: Sequence[model.Vm]
    resize: Sequence[model.Vm]
    start: Sequence[model.Vm]
    kvm: bool


class LibvirtProvider:
    """Creates, starts, resizes and removes one cluster's VMs."""

    def __init__(self, settings: interface.ProvisionSettings) -> None:
        self._cluster_name = settings.cluster_name
        self._settings = settings.libvirt
        self._state = states.ClusterState(settings.state_dir)
        self._machines_dir = settings.state_dir / "machines"
        self._image_cache_dir = (settings.cache_dir or self._machines_dir) / "cloud-images"
        self._network = model.Network.from_settings(settings.libvirt)
        self._image_source = image.Source.from_settings(settings.libvirt)

    def _hypervisor(self) -> Hypervisor:
        cluster = identity.read(self._state)
        return Hypervisor(
            Virsh(self._settings.uri), model.Owner(self._cluster_name, cluster.id if cluster else "")
        )

    def _vm_from_spec(self, spec: interface.MachineSpec) -> model.Vm:
        return model.Vm(
            name=spec.name,
            address=spec.address or "",
            network=str(self._network),
            cpus=int(spec.cpus or 0),
            memory=(spec.memory or 0) // model.MIB * model.MIB,
            disk=(spec.disk or 0) // model.MIB * model.MIB,
        )

    def _machine_from_vm(self, vm: model.Vm) -> interface.Machine:
        return interface.Machine(
            name=vm.name,
            address=vm.address,
            ssh_user=libvirt.USER,
            ssh_key=self._machines_dir / "id_ed25519",
            known_hosts=self._machines_dir / "known_hosts",
        )

    def _host_key(self, vm: model.Vm) -> keys.KeyPair:
        return keys.load_or_generate(self._machines_dir / "host_keys" / vm.name)

    def _compute_vm_changes(self, hypervisor: Hypervisor, vms: Sequence[model.Vm]) -> _VmChanges:
        has_kvm = checks.check_capabilities(hypervisor, vms)
        existing_domains = hypervisor.domains()
        usable_domains = {
            name: domain for name, domain in existing_domains.items() if not domain.is_first_boot_incomplete
        }
        existing_vms, vms_to_create = (
            [vm for vm in vms if vm.name in usable_domains],
            [vm for vm in vms if vm.name not in usable_domains],
        )
        for vm in existing_vms:
            checks.check_change_supported(existing_domains[vm.name].vm, vm)
        if vms_to_create:
            checks.check_names_available(
                hypervisor, [vm for vm in vms_to_create if vm.name not in existing_domains]
            )
            checks.check_addresses_unassigned(
                [domain.vm for domain in usable_domains.values()], vms_to_create
            )
            if self._network.bridge:
                checks.check_bridge_exists(
                    hypervisor, self._network.bridge, is_remote=self._settings.is_remote
                )
                for vm in vms_to_create:
                    checks.check_address_available(vm)
            elif not usable_domains:
                checks.check_subnets_available(hypervisor, self._network)
            if not self._image_source.is_url:
                checks.check_image_fits_disks(
                    image.virtual_size(Path(self._image_source.location)), vms_to_create
                )
        return _VmChanges(
            present=existing_domains,
            create=vms_to_create,
            resize=[vm for vm in existing_vms if existing_domains[vm.name].vm.size_spec != vm.size_spec],
            start=[vm for vm in existing_vms if existing_domains[vm.name].state != "running"],
            kvm=has_kvm,
        )

    def ensure(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Machine, ...]:
        """Make `specs` exist, run and accept SSH connections. Other VMs are left alone."""
        vms = [self._vm_from_spec(spec) for spec in specs]
        vm_changes = self._compute_vm_changes(self._hypervisor(), vms)
        image_key = self._ensure_image(vm_changes.create, progress) if vm_changes.create else ""
        hypervisor = self._hypervisor()
        hypervisor.storage_pool.ensure(self._settings.storage_directory)
        if all(domain.is_first_boot_incomplete for domain in vm_changes.present.values()):
            hypervisor.remove_network()  # a failed run may have had other settings
        hypervisor.ensure_network(self._network)
        key_directory = self._machines_dir / "host_keys"
        public_keys = {
            vm.address: keys.public_host_key(key_directory / vm.name, is_new=vm in vm_changes.create)
            for vm in vms
        }
        states.write_atomic(self._machines_dir / "known_hosts", keys.render_known_hosts(public_keys))
        for vm in vm_changes.resize:
            hypervisor.resize(vm_changes.present[vm.name], vm)
            progress(vm.name, f"has the size {vm.size_spec} from its next start")
        for vm in vm_changes.start:
            progress(vm.name, "starting")
            hypervisor.start(vm_changes.present[vm.name])
        new_names = {
            vm.name for vm in vms if vm.name in vm_changes.present and vm_changes.present[vm.name].vm.new
        }
        for vm in vm_changes.create:
            if vm.name in vm_changes.present:
                self._remove_vm(hypervisor, vm.name, vm_changes.present[vm.name])
            if size := hypervisor.storage_pool.used_disk_size(vm.name):
                progress(vm.name, "defining the VM again with its existing disk")
                self._create_vm(
                    hypervisor, msgspec.structs.replace(vm, disk=size), image_key, kvm=vm_changes.kvm
                )
                hypervisor.run_domain_command("autostart", vm.name)
            else:
                progress(vm.name, "creating the VM")
                self._create_vm(
                    hypervisor, msgspec.structs.replace(vm, new=True), image_key, kvm=vm_changes.kvm
                )
                new_names.add(vm.name)
        # They all boot at once, so waiting for them in turn takes no longer.
        for vm in vms:
            is_new = vm.name in new_names
            if is_new or vm in vm_changes.start or vm in vm_changes.create:
                progress(
                    vm.name, "booting" if vm_changes.kvm else "booting slowly: the hypervisor has no KVM"
                )
                boot.wait(hypervisor, self._machine_from_vm(vm), first=is_new, kvm=vm_changes.kvm)
                progress(vm.name, "running")
            if is_new:
                hypervisor.run_domain_command("autostart", vm.name)
                hypervisor.save_vm_metadata(vm)
        return tuple(map(self._machine_from_vm, vms))

    def _ensure_image(self, vms: Sequence[model.Vm], progress: interface.Progress) -> str:
        """Put the image on the hypervisor, and return its key."""
        key = self._image_source.cache_key()
        if size := self._hypervisor().storage_pool.image_size(key):
            checks.check_image_fits_disks(size, vms)
            return key
        file = image.fetch_image(self._image_source, self._image_cache_dir, progress)
        checks.check_image_fits_disks(image.virtual_size(file), vms)
        # All checks have passed. The ID is saved before the first object that carries it exists.
        identity.ensure_cluster_identity(self._state, self._cluster_name, datetime.datetime.now(datetime.UTC))
        pool = self._hypervisor().storage_pool
        pool.ensure(self._settings.storage_directory)
        progress("", f"copying the image to the hypervisor ({file.stat().st_size // model.MIB} MiB)")
        pool.add_image(key, file)
        return key

    def _create_vm(self, hypervisor: Hypervisor, vm: model.Vm, image_key: str, *, kvm: bool) -> None:
        owner, admin = hypervisor.owner, keys.load_or_generate(self._machines_dir / "id_ed25519")
        content = seed.build_seed_iso(owner, vm, self._network, admin.public, self._host_key(vm))
        disk, iso = hypervisor.storage_pool.add_disks(vm, image_key, content)
        document = documents.domain_xml(owner, vm, disk=disk, seed=iso, bridge=self._network.bridge, kvm=kvm)
        hypervisor.virsh.send("define", document=document, machine=vm.name)
        hypervisor.run_domain_command("start", vm.name)

    def exists(self) -> bool:
        """Return whether any VM of this cluster exists, running or not."""
        return bool(self.describe())

    def describe(self) -> tuple[interface.MachineState, ...]:
        """Return the VMs that exist now, by name."""
        return tuple(
            interface.MachineState(name=name, address=domain.vm.address, running=domain.state == "running")
            for name, domain in self._hypervisor().domains().items()
        )

    def preview(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Change, ...]:
        """Return what `ensure` would do, after all of its checks that need no download."""
        hypervisor = self._hypervisor()
        vm_changes = self._compute_vm_changes(hypervisor, [self._vm_from_spec(spec) for spec in specs])
        changes = []
        if not hypervisor.storage_pool.exists():
            location = f"in {self._settings.storage_directory}"
            changes.append(interface.Change(action="create", kind="storage pool", name=location))
        if not self._network.bridge and not hypervisor.has_network(active=False):
            changes.append(interface.Change(action="create", kind="network", name=str(self._network)))
        mode = "KVM" if vm_changes.kvm else "emulated, because the hypervisor has no KVM"
        for vm in vm_changes.create:
            if vm.name in vm_changes.present:
                changes.append(_vm_change("replace", vm, "its first boot was interrupted"))
            elif hypervisor.storage_pool.used_disk_size(vm.name):
                changes.append(_vm_change("update", vm, "define it again with its existing disk"))
            else:
                changes.append(_vm_change("create", vm, f"{vm.address}; {vm.size_spec}; {mode}"))
        changes += [
            _vm_change("update", vm, f"{vm.size_spec} from its next start") for vm in vm_changes.resize
        ]
        changes += [_vm_change("update", vm, "start it") for vm in vm_changes.start]
        return tuple(changes)

    def delete_machines(self, progress: interface.Progress, names: Sequence[str] = ()) -> None:
        """Delete the VMs `names` and their disks."""
        hypervisor = self._hypervisor()
        existing_domains = hypervisor.domains()
        for name in names:
            progress(name, "removing")
            self._remove_vm(hypervisor, name, existing_domains.get(name))

    def _remove_vm(self, hypervisor: Hypervisor, name: str, domain: Domain | None) -> None:
        """Remove a VM and its disks. The domain goes last, because a disk without one would be used again."""
        if domain and domain.state != "off":
            hypervisor.run_domain_command("destroy", name)
        if hypervisor.storage_pool.exists():
            hypervisor.storage_pool.ensure(self._settings.storage_directory)
            hypervisor.storage_pool.remove_disks(name)
        if domain:
            hypervisor.remove_domain(Domain(domain.vm, "off"))

    def destroy(self, progress: interface.Progress) -> None:
        """Remove the VMs, volumes, storage pool and network that carry the cluster's ID."""
        hypervisor = self._hypervisor()
        if not hypervisor.owner.id:
            return
        for name, domain in hypervisor.domains().items():
            progress(name, "removing")
            hypervisor.remove_domain(domain)
        hypervisor.remove_network()
        if foreign_volumes := hypervisor.storage_pool.remove():
            progress(
                "",
                f"keeping the storage pool {hypervisor.owner.network_and_pool_name} "
                f"for {', '.join(foreign_volumes)}",
            )
        states.remove_tree(self._machines_dir)  # noqa: TID251  (for `down`)

    def power_off(self, name: str) -> None:
        """Cut the VM's power."""
        if self._find_domain(name).state != "off":
            self._hypervisor().run_domain_command("destroy", name)

    def power_on(self, name: str) -> None:
        """Start the VM unless it is running, and wait until it accepts SSH connections."""
        hypervisor, domain = self._hypervisor(), self._find_domain(name)
        hypervisor.ensure_network(self._network)
        hypervisor.start(domain)
        boot.wait(
            hypervisor,
            self._machine_from_vm(domain.vm),
            first=False,
            kvm=checks.check_capabilities(hypervisor, ()),
        )

    def _find_domain(self, name: str) -> Domain:
        if domain := self._hypervisor().domains().get(name):
            return domain
        raise interface.ProvisionError("there is no such machine", machine=name, hint="run `kubeforge up`")


def _vm_change(action: Literal["create", "update", "replace"], vm: model.Vm, reason: str) -> interface.Change:
    return interface.Change(action=action, kind="VM", name=vm.name, machine=vm.name, why=reason)
