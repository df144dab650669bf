"""One cluster's domains and NAT network on the hypervisor. They are always addressed by UUID."""

from __future__ import annotations

from typing import Literal

import msgspec

from kubeforge.stages.provision import interface
from kubeforge.stages.provision.libvirt import documents, model, storage
from kubeforge.stages.provision.libvirt.virsh import Virsh


class Domain(msgspec.Struct, frozen=True):
    """A VM that exists."""

    vm: model.Vm
    state: Literal["running", "paused", "off"]

    @property
    def is_unfinished(self) -> bool:
        """Whether its first boot was cut short. cloud-init would not repeat the steps that it had begun."""
        return self.vm.new and self.state == "off"


class Hypervisor:
    """Manages a cluster's domains and network. Any method may raise interface.ProvisionError."""

    def __init__(self, virsh: Virsh, owner: model.Owner) -> None:
        self.virsh, self.owner, self.pool = virsh, owner, storage.Pool(virsh, owner)
        self._network = owner.uuid("/network")

    def _uuids(self, *selection: str) -> list[str]:
        return [one for one in self.virsh.lines("list", "--uuid", *selection) if self.owner.owns(one)]

    def domains(self) -> dict[str, Domain]:
        """Return the cluster's VMs by name, with the same number of connections for any number of VMs."""
        uuids = self._uuids("--all") if self.owner.id else []
        if not uuids:
            return {}
        active, paused = set(self._uuids()), set(self._uuids("--state-paused"))
        described = self.virsh.documents("; ".join(f"dumpxml --inactive {one}" for one in uuids))
        records = {
            one.findtext("uuid"): one.find(f"metadata/{{{documents.NAMESPACE}}}machine") for one in described
        }
        found = {}
        for one in uuids:
            try:
                vm = msgspec.convert(getattr(records.get(one), "attrib", {}), model.Vm, strict=False)
            except msgspec.ValidationError as error:
                raise interface.ProvisionError(
                    f"cannot read KubeForge's metadata of the domain {one}: {error}",
                    hint="if the domain was edited, restore its <metadata> element with virsh edit",
                ) from error
            found[vm.name] = Domain(vm, "paused" if one in paused else "running" if one in active else "off")
        return dict(sorted(found.items()))

    def command(self, command: str, machine: str, *arguments: str) -> str:
        """Run a virsh command on a VM."""
        return self.virsh.run(command, self.owner.uuid(machine), *arguments, machine=machine)

    def record(self, vm: model.Vm) -> None:
        """Store `vm` in its domain's metadata."""
        arguments = ("--config", "--key", "kubeforge", "--set", documents.metadata(vm))
        self.command("metadata", vm.name, documents.NAMESPACE, *arguments)

    def start(self, domain: Domain) -> None:
        if domain.state != "running":
            self.command("resume" if domain.state == "paused" else "start", domain.vm.name)

    def resize(self, domain: Domain, wanted: model.Vm) -> None:
        """Change the size that the VM has from its next start."""
        name = wanted.name
        self.command("setvcpus", name, str(wanted.cpus), "--config", "--maximum")
        self.command("setvcpus", name, str(wanted.cpus), "--config")
        self.command("setmaxmem", name, f"{wanted.memory}B", "--config")
        self.command("setmem", name, f"{wanted.memory}B", "--config")
        if wanted.disk > domain.vm.disk:
            if domain.state == "off":
                self.pool.expand_disk(wanted)
            else:
                self.command("blockresize", name, "vda", f"{wanted.disk}B")
        self.record(msgspec.structs.replace(wanted, new=domain.vm.new))

    def remove_domain(self, domain: Domain) -> None:
        """Remove a VM, but none of its disks."""
        if domain.state != "off":
            self.command("destroy", domain.vm.name)
        self.command("undefine", domain.vm.name, "--managed-save", "--snapshots-metadata", "--nvram")

    def has_network(self, *, active: bool) -> bool:
        return self._network in self.virsh.lines("net-list", "--uuid", *(() if active else ("--all",)))

    def ensure_network(self, network: model.Network) -> None:
        if not network.bridge and not self.has_network(active=True):
            self.virsh.send("net-define", document=documents.network(self.owner, network))
            self.virsh.run("net-autostart", self._network)
            self.virsh.run("net-start", self._network)

    def remove_network(self) -> None:
        if self.has_network(active=True):
            self.virsh.run("net-destroy", self._network)
        if self.has_network(active=False):
            self.virsh.run("net-undefine", self._network)
