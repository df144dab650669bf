"""Local machines that stand in for a user's own servers: they exist before `up` and outlive `down`."""

import contextlib
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from kubeforge.providers import interface, provider_for
from kubeforge.providers.local import podman_containers
from tests.e2e.cluster import CHEAP_LOGINS, ON_THIS_DISK, Object, run
from tests.support import egress


@dataclass(frozen=True)
class Servers:
    name: str
    addresses: Mapping[str, str]
    key: Path

    def shell(self, machine: str, script: str, expect: int | None = 0) -> str:
        """Runs a script as root without SSH, as at the machine's console."""
        container = podman_containers.container_name(self.name, machine)
        return run(*podman_containers.PODMAN, "exec", container, "sh", "-ec", script, expect=expect).stdout

    def add_sudo_user(self, user: str) -> None:
        script = f"""
            useradd --create-home --shell /bin/bash {user}
            install -d -o {user} /home/{user}/.ssh
            install -o {user} -m 600 /root/.ssh/authorized_keys /home/{user}/.ssh/
            echo '{user} ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/{user}
            rm /root/.ssh/authorized_keys
        """
        for machine in self.addresses:
            self.shell(machine, script)

    def add_connection_settings(self, inventory: Object) -> Object:
        """Adds what an inventory needs to use these machines."""
        access = {"ansible_ssh_private_key_file": str(self.key), "kubelet": ON_THIS_DISK}
        inventory["all"]["vars"] |= access | CHEAP_LOGINS
        return inventory


@contextlib.contextmanager
def provision_servers(
    directory: Path,
    name: str,
    subnet: str,
    addresses: Mapping[str, str],
    image: str = "",
    *,
    mirror: bool = False,
) -> Iterator[Servers]:
    release, image = (
        os.environ.get("E2E_RELEASE") or "bookworm",
        image or os.environ.get("E2E_IMAGE") or "full",
    )
    local = interface.LocalSettings(network=subnet, release=release, image=image)
    settings = interface.ProvisionSettings(
        cluster_name=name, state_dir=directory / name, provider="local", local=local
    )
    provider = provider_for(settings)
    assert provider is not None
    egress.restrict_inventory(
        {"name": name, "local": {"network": subnet, "release": release, "image": image}}, mirror=mirror
    )
    try:
        specs = [interface.MachineSpec(name=host, address=address) for host, address in addresses.items()]
        key = provider.ensure(specs, lambda machine, step: None)[0].ssh_key
        assert key is not None
        yield Servers(name, addresses, key)
    finally:
        provider.destroy(lambda machine, step: None)
        egress.remove_egress_rules(name)
