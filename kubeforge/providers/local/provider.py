"""The local provider, which creates machines in parallel as containers on the admin host.

What exists is read from podman each time. The state directory holds only keys and the image's build log.

Source: the invariants in `kubeforge.providers.interface`.
"""

import contextlib
import shutil
import socket
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from kubeforge import fan_out, waiting
from kubeforge.providers import interface
from kubeforge.providers.local import (
    cgroups,
    host,
    host_kernel,
    host_protection,
    image,
    keys,
    network,
    podman_containers,
)
from kubeforge.software import apt_sources

SSH_TIMEOUT = 60.0
"""Seconds that a machine may take to accept SSH. It usually takes two."""
SSH_POLL = 0.05


class LocalProvider:
    """Creates, stops, starts and removes one cluster's local machines."""

    def __init__(self, settings: interface.ProvisionSettings) -> None:
        self.cluster_name = settings.cluster_name
        self.settings = settings.local
        self.machines_dir = settings.state_dir / "machines"
        self.network = network.Network(
            cluster=self.cluster_name, subnet=settings.local.network, second=settings.local.network_second
        )

    def ensure(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Machine, ...]:
        """Create or start `specs` and wait until they are reachable. Other machines are left alone."""
        self._check_owner()
        host.prepare(progress, self.settings.release)
        spec = image.image_spec(self.settings.image, self.settings.release)
        image_name = image.ensure_image(spec, progress, self.machines_dir / "image.log")
        existing_containers = {
            container.machine: container for container in podman_containers.list_containers(self.cluster_name)
        }
        assigned_addresses = {name: container.address for name, container in existing_containers.items()}
        addresses = network.assign_addresses(specs, self.network, assigned_addresses)
        self._prepare_host(progress)
        admin_key = keys.load_or_generate(self.machines_dir / "id_ed25519")
        key_directory = self.machines_dir / "host_keys"
        begun_names = {name for name, container in existing_containers.items() if container.begun}
        public_keys = {
            address: keys.public_host_key(key_directory / name, is_new=name not in begun_names)
            for name, address in addresses.items()
        }
        (self.machines_dir / "known_hosts").write_text(keys.render_known_hosts(public_keys))
        initial_files: dict[str, dict[str, tuple[int, bytes]]] = {}
        stopped_names: list[str] = []

        def prepare_machine(spec: interface.MachineSpec) -> None:
            port = self.network.machine_port(spec.name, addresses[spec.name])
            container = existing_containers.get(spec.name)
            if container and container.address != port.address:
                raise interface.ProvisionError(
                    f"exists with address {container.address}, not {port.address}",
                    machine=spec.name,
                    hint="run `kubeforge down`, then `kubeforge up`",
                )
            if container and container.running:
                network.ensure_secondary_address(self.network, port)
                progress(spec.name, "running")
                return
            progress(spec.name, "starting")
            network.connect_port(self.network, port)
            # An existing container is never recreated. If its creation was interrupted, it only lacks files.
            files = dict(host_protection.FILES)
            if not (container and container.begun):
                host_key = keys.load_or_generate(key_directory / spec.name)
                files |= machine_files(spec.name, port.address, admin_key, host_key)
                files |= resolver_files(
                    apt_sources.RELEASES[self.settings.release].distribution, read_host_resolv_conf()
                )
            if container:
                podman_containers.copy_files(self.cluster_name, spec.name, files)
            else:
                owner = podman_containers.Owner(admin_key.public, str(self.machines_dir.parent))
                podman_containers.create(self.cluster_name, spec, port, image_name, owner, {})
                initial_files[spec.name] = files
            stopped_names.append(spec.name)

        def start_machine(name: str) -> None:
            podman_containers.start(self.cluster_name, name)
            wait_for_ssh(name, addresses[name])
            progress(name, "running")

        run_in_parallel(prepare_machine, specs)
        podman_containers.write_initial_files(self.cluster_name, initial_files)
        run_in_parallel(start_machine, stopped_names)
        return tuple(
            interface.Machine(
                name=spec.name,
                address=addresses[spec.name],
                ssh_key=self.machines_dir / "id_ed25519",
                known_hosts=self.machines_dir / "known_hosts",
            )
            for spec in specs
        )

    def _prepare_host(self, progress: interface.Progress) -> None:
        """Set up what a reboot of the host removes. The bridge comes first: it marks the kernel as in use."""
        network.ensure_bridge(self.network)
        host_kernel.configure(("overlay", *self.settings.modules), progress)

    def _check_owner(self) -> None:
        """Check the containers' owner, because two directories can have clusters of the same name.

        Raises: interface.ProvisionError if they belong to another state directory.
        """
        if not shutil.which("podman"):
            return
        key = self.machines_dir / "id_ed25519"
        public_key = keys.load_or_generate(key).public if key.exists() else ""
        for container in podman_containers.list_containers(self.cluster_name):
            if not public_key or container.key not in ("", public_key):
                directory = container.state or "another directory"
                raise interface.ProvisionError(
                    (
                        f"another cluster named {self.cluster_name} is running on this computer; its state "
                        f"is in {directory}"
                    ),
                    hint=(
                        "rename this cluster, or manage that one with its own inventory; if its "
                        "state directory is lost, remove its machines with: podman rm --force "
                        "--volumes $(podman ps --all --quiet --filter "
                        f"label={podman_containers.LABEL_CLUSTER}={self.cluster_name})"
                    ),
                )

    def exists(self) -> bool:
        """Return whether any machine of this cluster exists, running or not."""
        return bool(self.describe())

    def describe(self) -> tuple[interface.MachineState, ...]:
        """Return the machines that exist now, by name."""
        if not shutil.which("podman"):
            return ()
        return tuple(
            interface.MachineState(
                name=container.machine, address=container.address, running=container.running
            )
            for container in podman_containers.list_containers(self.cluster_name)
        )

    def preview(
        self, specs: Sequence[interface.MachineSpec], progress: interface.Progress
    ) -> tuple[interface.Change, ...]:
        """Return the machines that would be made or started."""
        running_by_name = {machine.name: machine.running for machine in self.describe()}
        return tuple(
            interface.Change(
                action="update" if spec.name in running_by_name else "create",
                kind="machine",
                name=spec.name,
                machine=spec.name,
            )
            for spec in specs
            if not running_by_name.get(spec.name)
        )

    def delete_machines(self, progress: interface.Progress, names: Sequence[str] = ()) -> None:
        """Delete the machines `names`; others stay, whether they are in the inventory or not."""
        self._check_owner()
        run_in_parallel(
            lambda container: self._remove_machine(container, progress),
            [
                container
                for container in podman_containers.list_containers(self.cluster_name)
                if container.machine in names
            ],
        )

    def destroy(self, progress: interface.Progress) -> None:
        """Remove the cluster's machines, volumes, network, rules and keys, and revert the kernel settings.

        The machine image stays for the next cluster.
        """
        self._check_owner()
        if shutil.which("podman"):
            containers = podman_containers.list_containers(self.cluster_name)
            run_in_parallel(lambda container: self._remove_machine(container, progress), containers)
        if shutil.which("ip"):
            for port in network.leftover_ports(self.network):
                network.disconnect(port)
                cgroups.remove(podman_containers.container_name(self.cluster_name, port.machine))
            network.remove_bridge(self.network)
        host_kernel.revert_kernel_changes()
        shutil.rmtree(self.machines_dir, ignore_errors=True)  # noqa: TID251  (for `down`)

    def _remove_machine(self, container: podman_containers.Container, progress: interface.Progress) -> None:
        progress(container.machine, "removing")
        podman_containers.remove(container)
        network.disconnect(self.network.machine_port(container.machine, container.address))
        cgroups.remove(podman_containers.container_name(self.cluster_name, container.machine))

    def power_off(self, name: str) -> None:
        """Cut the machine's power."""
        container = self._find_container(name)
        if container.running:
            podman_containers.kill(self.cluster_name, name)
        network.disconnect(self.network.machine_port(name, container.address))

    def power_on(self, name: str) -> None:
        """Start a stopped machine and wait until it answers over SSH."""
        container = self._find_container(name)
        if container.running:
            return
        self._prepare_host(lambda machine, step: None)
        network.connect_port(self.network, self.network.machine_port(name, container.address))
        podman_containers.copy_files(self.cluster_name, name, host_protection.FILES)
        podman_containers.start(self.cluster_name, name)
        wait_for_ssh(name, container.address)

    def _find_container(self, name: str) -> podman_containers.Container:
        for container in podman_containers.list_containers(self.cluster_name):
            if container.machine == name:
                return container
        raise interface.ProvisionError("there is no such machine", machine=name, hint="run `kubeforge up`")


def machine_files(
    name: str, address: str, operator: keys.KeyPair, host_key: keys.KeyPair
) -> dict[str, tuple[int, bytes]]:
    """Return a machine's hosts file and SSH keys (path: mode, content)."""
    hosts = f"127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n{address} {name}\n"
    return {
        "/etc/hosts": (0o644, hosts.encode()),
        "/etc/ssh/ssh_host_ed25519_key": (0o600, host_key.private),
        "/etc/ssh/ssh_host_ed25519_key.pub": (0o644, f"{host_key.public}\n".encode()),
        "/root/.ssh/authorized_keys": (0o600, f"{operator.public} kubeforge\n".encode()),
    }


def resolver_files(distribution: apt_sources.Distribution, resolver: bytes) -> dict[str, tuple[int, bytes]]:
    """Return the resolver configuration file that the distribution uses (path: mode, content)."""
    if not distribution.resolved:
        return {"/etc/resolv.conf": (0o644, resolver)}
    lines = [line.split() for line in resolver.decode().splitlines()]
    servers = [line[1] for line in lines if len(line) > 1 and line[0] == "nameserver"]
    domains = [domain for line in lines if line[:1] == ["search"] for domain in line[1:]]
    content = f"[Resolve]\nDNS={' '.join(servers)}\nDomains={' '.join(domains)}\n"
    return {"/etc/systemd/resolved.conf.d/machine.conf": (0o644, content.encode())}


def read_host_resolv_conf(
    default: Path = Path("/etc/resolv.conf"), upstream: Path = Path("/run/systemd/resolve/resolv.conf")
) -> bytes:
    """Return the host's resolv.conf, bypassing systemd-resolved's stub, which machines cannot reach."""
    content = default.read_bytes() if default.exists() else b""
    return upstream.read_bytes() if b"nameserver 127." in content and upstream.exists() else content


def wait_for_ssh(machine: str, address: str, port: int = 22) -> None:
    """Wait until the address responds with an SSH banner.

    Raises: interface.ProvisionError after SSH_TIMEOUT.
    """
    wait = waiting.ProgressTimeout(SSH_TIMEOUT, SSH_POLL)
    error = interface.ProvisionError(
        f"SSH on {address} did not respond within {SSH_TIMEOUT:.0f} s",
        machine=machine,
        hint=f"check `podman ps --all` and `podman logs` for {machine}",
    )
    while True:
        with contextlib.suppress(OSError), socket.create_connection((address, port), timeout=1) as connection:
            if connection.recv(4) == b"SSH-":
                return
        wait.sleep_sync("waiting for SSH", error=error)


def run_in_parallel[Item](function: Callable[[Item], None], items: Iterable[Item]) -> None:
    """Call the function for up to 16 items at a time. All calls finish before the first failure is raised."""
    fan_out.run(function, items, limit=16)
