"""Creates, lists and controls the podman containers that act as machines.

Each flag works around an observed problem:

- `--systemd=false --cgroupns=private`: on cgroup v1, podman's systemd mode puts PID 1 in the host's root
  cgroup.
- runc: crun rejects a hybrid cgroup v1 hierarchy.
- ulimits: podman's defaults exceed what a host without CAP_SYS_RESOURCE can grant.
- volumes: containerd cannot use overlay on overlay, and etcd needs them for fsync.
"""

import io
import resource
import tarfile
from collections.abc import Mapping
from pathlib import Path

import msgspec

from kubeforge.providers import interface
from kubeforge.providers.local import cgroups, command, network

LABEL_CLUSTER = "io.kubeforge.cluster"
LABEL_MACHINE = "io.kubeforge.machine"
LABEL_ADDRESS = "io.kubeforge.address"
LABEL_IMAGE = "io.kubeforge.image"
LABEL_KEY = "io.kubeforge.key"
LABEL_STATE = "io.kubeforge.state"
PODMAN = ("podman", "--runtime=runc", "--cgroup-manager=cgroupfs")
VOLUMES = ("/var/lib/containerd", "/var/lib/etcd", "/var/lib/kubelet", "/opt")
TMPFS = ("/run:exec,mode=755", "/run/lock", "/tmp:exec,mode=1777")
NOFILE_MAXIMUM = 1048576
PID_MAX = Path("/proc/sys/kernel/pid_max")
"""podman lowers its own process limit to this, and a container cannot have more than podman."""


class Container(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's container as podman lists it. If it has not `begun`, it was never started.

    `key` and `state` identify its owner: the authorized SSH key and the state directory. Machines from
    release 0.1.0 have neither.
    """

    id: str
    machine: str
    address: str
    image: str
    running: bool
    begun: bool
    key: str = ""
    state: str = ""


class PodmanPsEntry(msgspec.Struct, frozen=True, rename="pascal"):
    """The fields read of `podman ps --format json`."""

    id: str
    state: str
    labels: dict[str, str] | None = None
    started_at: int = 0


def container_name(cluster: str, machine: str) -> str:
    """Return the container's name."""
    return f"kubeforge-{cluster}-{machine}"


def parse_container_list(text: str) -> tuple[Container, ...]:
    """Parse `podman ps --all --format json`, machines in order of their names."""
    entries = msgspec.json.decode(text or "[]", type=list[PodmanPsEntry])
    containers = [
        Container(
            id=entry.id,
            machine=(entry.labels or {})[LABEL_MACHINE],
            address=(entry.labels or {})[LABEL_ADDRESS],
            image=(entry.labels or {}).get(LABEL_IMAGE, ""),
            running=entry.state == "running",
            # After a reboot of the host, podman 4 reports containers that were running as created.
            begun=entry.state != "created" or entry.started_at > 0,
            key=(entry.labels or {}).get(LABEL_KEY, ""),
            state=(entry.labels or {}).get(LABEL_STATE, ""),
        )
        for entry in entries
    ]
    return tuple(sorted(containers, key=lambda container: container.machine))


def list_containers(cluster: str) -> tuple[Container, ...]:
    """Return the cluster's containers."""
    return parse_container_list(
        command.run(
            [*PODMAN, "ps", "--all", "--format", "json", "--filter", f"label={LABEL_CLUSTER}={cluster}"]
        )
    )


class Owner(msgspec.Struct, frozen=True):
    """The owner of local machines: the admin's public key and the state directory that holds it."""

    key: str
    state: str


def create_command(
    cluster: str,
    spec: interface.MachineSpec,
    port: network.Port,
    image: str,
    owner: Owner,
    *,
    nofile: int,
    nproc: int,
) -> list[str]:
    """Return the podman command that creates a machine's container without starting it."""
    arguments = [*PODMAN, "create", "--name", container_name(cluster, spec.name), "--hostname", spec.name]
    arguments += ["--label", f"{LABEL_CLUSTER}={cluster}", "--label", f"{LABEL_MACHINE}={spec.name}"]
    arguments += ["--label", f"{LABEL_ADDRESS}={port.address}", "--label", f"{LABEL_IMAGE}={image}"]
    arguments += ["--label", f"{LABEL_KEY}={owner.key}", "--label", f"{LABEL_STATE}={owner.state}"]
    arguments += ["--systemd=false", "--privileged", "--cgroupns=private", "--stop-signal=SIGRTMIN+3"]
    arguments += ["--cgroup-parent", cgroups.cgroup_parent(container_name(cluster, spec.name))]
    arguments += ["--env", "container=podman", "--pids-limit=-1"]
    arguments += [f"--ulimit=nofile={nofile}:{nofile}", f"--ulimit=nproc={nproc}:{nproc}"]
    arguments += ["--network", f"ns:/run/netns/{port.namespace}", "--no-hosts", "--dns=none"]
    for path in TMPFS:
        arguments += ["--tmpfs", path]
    for path in VOLUMES:
        arguments += ["--volume", path]
    if spec.memory is not None:
        arguments += ["--memory", str(spec.memory)]
    if spec.cpus is not None:
        arguments += ["--cpus", str(spec.cpus)]
    return [*arguments, image, "/sbin/init"]


def create(
    cluster: str,
    spec: interface.MachineSpec,
    port: network.Port,
    image: str,
    owner: Owner,
    files: Mapping[str, tuple[int, bytes]],
) -> None:
    """Create a machine's container and copy `files` (path: mode, content) into it.

    Raises: interface.ProvisionError.
    """
    nofile = hard_limit(resource.RLIMIT_NOFILE, NOFILE_MAXIMUM)
    nproc = hard_limit(resource.RLIMIT_NPROC, int(PID_MAX.read_text()))
    command.run(
        create_command(cluster, spec, port, image, owner, nofile=nofile, nproc=nproc), machine=spec.name
    )
    if files:
        copy_files(cluster, spec.name, files)


def write_initial_files(cluster: str, files: Mapping[str, Mapping[str, tuple[int, bytes]]]) -> None:
    """Write each machine's files (path: mode, content) into containers that have never run.

    This takes two podman calls in all, while `podman cp` costs more than creating and starting a container.

    Raises: interface.ProvisionError.
    """
    if not files:
        return
    names = [container_name(cluster, machine) for machine in files]
    try:
        roots = command.run([*PODMAN, "mount", *names]).splitlines()
        for machine, root in zip(files, roots, strict=True):
            for path, (mode, content) in files[machine].items():
                try:
                    _write_below(Path(root), path, mode, content)
                except OSError as error:
                    raise interface.ProvisionError(
                        f"cannot write {path}: {error}", machine=machine
                    ) from error
    finally:
        command.succeeds([*PODMAN, "unmount", *names])


def _write_below(root: Path, path: str, mode: int, content: bytes) -> None:
    """Write a file without following the image's symbolic links, which would lead to the host's files."""
    *parents, name = path.lstrip("/").split("/")
    directory = root
    for parent in parents:
        directory /= parent
        if directory.is_symlink():
            raise NotADirectoryError(f"{parent} is a symbolic link")
        if not directory.exists():
            directory.mkdir()
            directory.chmod(0o755)
    file = directory / name
    file.unlink(missing_ok=True)
    file.touch(mode=0o600)
    file.write_bytes(content)
    file.chmod(mode)


def copy_files(cluster: str, machine: str, files: Mapping[str, tuple[int, bytes]]) -> None:
    """Copy `files` (path: mode, content) into a machine's container."""
    command.run(
        [*PODMAN, "cp", "-", f"{container_name(cluster, machine)}:/"], stdin=pack_tar(files), machine=machine
    )


def hard_limit(kind: int, maximum: int) -> int:
    """Return this process's hard limit for a resource, capped at `maximum`."""
    limit = resource.getrlimit(kind)[1]
    return maximum if limit == resource.RLIM_INFINITY else min(limit, maximum)


def pack_tar(files: Mapping[str, tuple[int, bytes]]) -> bytes:
    """Pack files (path: mode, content) owned by root into a tar."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for path, (mode, content) in files.items():
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.mode, entry.size = mode, len(content)
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def start(cluster: str, machine: str) -> None:
    """Start the machine's container."""
    command.run([*PODMAN, "start", container_name(cluster, machine)], machine=machine)


def kill(cluster: str, machine: str) -> None:
    """Stop the machine's container at once, as if its power were cut."""
    command.run([*PODMAN, "kill", "--signal", "KILL", container_name(cluster, machine)], machine=machine)
    command.run([*PODMAN, "wait", container_name(cluster, machine)], machine=machine)


def remove(container: Container) -> None:
    """Remove a container and its volumes, running or not."""
    command.run(
        [*PODMAN, "rm", "--force", "--time=0", "--volumes", "--ignore", container.id],
        machine=container.machine,
    )
