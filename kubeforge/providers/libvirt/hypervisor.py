"""One cluster's domains and NAT network on the hypervisor. They are always addressed by UUID."""

from typing import Literal

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.libvirt import documents, model, storage
from kubeforge.providers.libvirt.virsh import Virsh


class Domain(msgspec.Struct, frozen=True):
    """A VM that exists."""

    vm: model.Vm
    state: Literal["running", "paused", "off"]

    @property
    def is_first_boot_incomplete(self) -> bool:
        """Whether its first boot was cut short. cloud-init would not repeat the steps that it had begun."""
        return self.vm.new and self.state == "off"


class Hypervisor:
    """Manages a cluster's domains and network. Any method may raise interface.ProvisionError."""

    def __init__(self, virsh: Virsh, owner: model.Owner) -> None:
        self.virsh, self.owner, self.storage_pool = virsh, owner, storage.Pool(virsh, owner)
        self._network_uuid = owner.uuid("/network")

    def _list_domain_uuids(self, *selection: str) -> list[str]:
        return [
            domain_uuid
            for domain_uuid in self.virsh.output_lines("list", "--uuid", *selection)
            if self.owner.owns(domain_uuid)
        ]

    def domains(self) -> dict[str, Domain]:
        """Return the cluster's VMs by name, with the same number of connections for any number of VMs."""
        uuids = self._list_domain_uuids("--all") if self.owner.id else []
        if not uuids:
            return {}
        active_uuids, paused_uuids = (
            set(self._list_domain_uuids()),
            set(self._list_domain_uuids("--state-paused")),
        )
        domain_documents = self.virsh.output_xml_documents(
            "; ".join(f"dumpxml --inactive {uuid}" for uuid in uuids)
        )
        records = {
            document.findtext("uuid"): document.find(f"metadata/{{{documents.NAMESPACE}}}machine")
            for document in domain_documents
        }
        by_name = {}
        for uuid in uuids:
            try:
                vm = msgspec.convert(getattr(records.get(uuid), "attrib", {}), model.Vm, strict=False)
            except msgspec.ValidationError as error:
                raise interface.ProvisionError(
                    f"cannot read KubeForge's metadata of the domain {uuid}: {error}",
                    hint="if the domain was edited, restore its <metadata> element with virsh edit",
                ) from error
            by_name[vm.name] = Domain(
                vm, "paused" if uuid in paused_uuids else "running" if uuid in active_uuids else "off"
            )
        return dict(sorted(by_name.items()))

    def run_domain_command(self, command: str, machine: str, *arguments: str) -> str:
        """Run a virsh command on a VM."""
        return self.virsh.run(command, self.owner.uuid(machine), *arguments, machine=machine)

    def save_vm_metadata(self, vm: model.Vm) -> None:
        """Store `vm` in its domain's metadata."""
        arguments = ("--config", "--key", "kubeforge", "--set", documents.metadata_xml(vm))
        self.run_domain_command("metadata", vm.name, documents.NAMESPACE, *arguments)

    def start(self, domain: Domain) -> None:
        if domain.state != "running":
            self.run_domain_command("resume" if domain.state == "paused" else "start", domain.vm.name)

    def resize(self, domain: Domain, desired: model.Vm) -> None:
        """Change the size that the VM has from its next start."""
        name = desired.name
        self.run_domain_command("setvcpus", name, str(desired.cpus), "--config", "--maximum")
        self.run_domain_command("setvcpus", name, str(desired.cpus), "--config")
        self.run_domain_command("setmaxmem", name, f"{desired.memory}B", "--config")
        self.run_domain_command("setmem", name, f"{desired.memory}B", "--config")
        if desired.disk > domain.vm.disk:
            if domain.state == "off":
                self.storage_pool.expand_disk(desired)
            else:
                self.run_domain_command("blockresize", name, "vda", f"{desired.disk}B")
        self.save_vm_metadata(msgspec.structs.replace(desired, new=domain.vm.new))

    def remove_domain(self, domain: Domain) -> None:
        """Remove a VM, but none of its disks."""
        if domain.state != "off":
            self.run_domain_command("destroy", domain.vm.name)
        self.run_domain_command(
            "undefine", domain.vm.name, "--managed-save", "--snapshots-metadata", "--nvram"
        )

    def has_network(self, *, active: bool) -> bool:
        return self._network_uuid in self.virsh.output_lines(
            "net-list", "--uuid", *(() if active else ("--all",))
        )

    def ensure_network(self, network: model.Network) -> None:
        if not network.bridge and not self.has_network(active=True):
            self.virsh.send("net-define", document=documents.network_xml(self.owner, network))
            self.virsh.run("net-autostart", self._network_uuid)
            self.virsh.run("net-start", self._network_uuid)

    def remove_network(self) -> None:
        if self.has_network(active=True):
            self.virsh.run("net-destroy", self._network_uuid)
        if self.has_network(active=False):
            self.virsh.run("net-undefine", self._network_uuid)
