"""Lists and downloads scheduled backups from the machines or object storage."""

from __future__ import annotations

import contextlib
import shlex
import shutil
import tempfile
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

import msgspec
import paramiko

from control_plane.lib.datastore_files import archive, retention
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket, credentials, signature
from kubeforge import errors
from kubeforge.config import backups
from kubeforge.inventory import connection, model
from kubeforge.operations.backup import restore_preparation
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states

TIMEOUT = 60.0
"""Seconds without any data from a machine."""


def folder(inventory: model.Inventory) -> Path | None:
    """Return the backup directory on the admin host, or None if `backup.target` is elsewhere."""
    own = inventory.settings.backup.on_operator
    return inventory.path.parent / Path(own).expanduser() if own else None


def missing(
    cluster: str, here: Collection[str], there: Mapping[str, Collection[str]], keep: int
) -> dict[str, str]:
    """Return those of the newest `keep` backups that are not `here`, each with its machine."""
    machines = {name: machine for machine, names in there.items() for name in names}
    newest = retention.backups_of(cluster, {*here, *machines})[-keep:]
    return {name: machines[name] for name in newest if name not in here}


def fetch(inventory: model.Inventory, state: states.ClusterState) -> tuple[list[str], list[str]]:
    """Download new backups to the admin host, and keep the newest `backup.keep`.

    Returns their names, and the errors of machines that could not be queried.

    Raises: errors.ConfigError if no local directory is configured or it is not writable.
    """
    target, settings = folder(inventory), inventory.settings
    if target is None:
        raise errors.ConfigError(
            ["backup.target is not a directory on this computer"],
            hint=f"write `target: {backups.OPERATOR}backups` into the inventory, then run: kubeforge up",
        )
    there, problems = _on_machines(inventory, state)
    try:
        target.mkdir(parents=True, exist_ok=True, mode=0o700)
        here = {path.name for path in target.iterdir()}
        wanted = missing(settings.name, here, there, settings.backup.keep)
        for name, machine in wanted.items():
            path = f"{settings.backup.on_machines}/{name}"
            _download(inventory, state, machine, path, target / name, verify=True)
        for name in retention.outdated(settings.name, {*here, *wanted}, settings.backup.keep):
            (target / name).unlink()
    except OSError as error:
        raise errors.ConfigError([f"{error.filename or target}: {error.strerror}"]) from error
    return list(wanted), problems


def listing(inventory: model.Inventory, state: states.ClusterState) -> tuple[list[str], list[str]]:
    """Return all scheduled backups, oldest first and named as `local_copy` expects, and any errors."""
    settings, name = inventory.settings.backup, inventory.settings.name
    if store := _store(settings):
        with _storage_errors():
            return [store.url(one) for one in retention.backups_of(name, store.names())], []
    there, problems = _on_machines(inventory, state)
    paths = {
        one: f"{machine}:{settings.on_machines}/{one}" for machine, names in there.items() for one in names
    }
    if (target := folder(inventory)) and target.is_dir():
        paths |= {path.name: str(path) for path in target.iterdir()}
    return [paths[one] for one in retention.backups_of(name, paths)], problems


@contextlib.contextmanager
def local_copy(name: str, inventory: model.Inventory, state: states.ClusterState) -> Iterator[Path]:
    """Yield a backup as a local file, downloading it from object storage or `MACHINE:/path`.

    Raises: errors.ConfigError, contents.InvalidBackup.
    """
    here = folder(inventory)
    for path in (Path(name), *([here / name] if here else [])):
        if path.is_file():
            yield path
            return
    settings = inventory.settings.backup
    with tempfile.TemporaryDirectory(prefix="backup-", dir=archive.scratch()) as scratch:
        target = Path(scratch, "backup.tar")
        machine, _, path_there = name.partition(":")
        store = _store(settings)
        if store and "/" not in (short := name.removeprefix(store.url(""))):
            with _storage_errors():
                store.get(short, target)
        elif path_there.startswith("/") and inventory.machine(machine):
            _download(inventory, state, machine, path_there, target)
        else:
            raise errors.ConfigError([f"the file {name} does not exist"], hint="see: kubeforge backup --list")
        yield target


def _store(settings: backups.BackupSettings) -> bucket.Bucket | None:
    """Return the target bucket, or None if the target is a directory.

    Raises: errors.ConfigError without credentials.
    """
    place = backups.store(settings)
    if place is None:
        return None
    if place.credentials == signature.Credentials():
        place = msgspec.structs.replace(place, credentials=credentials.of_environment())
    if place.credentials == signature.Credentials():
        raise errors.ConfigError(
            [f"{place.url}: the machines use their IAM role, and this computer has no credentials"],
            hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )
    return bucket.Bucket(place)


@contextlib.contextmanager
def _storage_errors() -> Iterator[None]:
    """Convert object storage errors to contents.InvalidBackup."""
    try:
        yield
    except bucket.StoreError as error:
        raise restore_preparation.InvalidBackup(
            str(error), hint="see backup.target and backup.s3 in the inventory"
        ) from error


def _on_machines(
    inventory: model.Inventory, state: states.ClusterState
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the backup files on each control-plane machine, and the errors of unreachable ones."""
    there: dict[str, list[str]] = {}
    problems = []
    place = shlex.quote(inventory.settings.backup.on_machines)
    for machine in provisioning.with_connections(inventory, state).control_plane:
        command, password = connection.as_root(
            machine, f"sh -c {shlex.quote(f'ls {place} 2>/dev/null || true')}"
        )
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                there[machine.name] = ssh.run(client, command, password).stdout.splitlines()
        except ssh.Unreachable as error:
            problems.append(str(error))
        except (OSError, EOFError, paramiko.SSHException) as error:
            problems.append(f"{machine.name}: the connection broke: {str(error) or type(error).__name__}")
    return there, problems


def _download(
    inventory: model.Inventory,
    state: states.ClusterState,
    name: str,
    path: str,
    target: Path,
    *,
    verify: bool = False,
) -> None:
    """Copy a machine's file, readable only by its owner. It gets its name once it is complete and verified.

    Raises: contents.InvalidBackup.
    """
    machine = provisioning.with_connections(inventory, state).machine(name)
    assert machine is not None
    command, password = connection.as_root(machine, f"cat -- {shlex.quote(path)}")
    with tempfile.TemporaryDirectory(prefix=".backup-", dir=target.parent) as folder:
        part = Path(folder, "part")
        try:
            with ssh.connect(machine, state.known_hosts) as client, part.open("xb") as out:
                running = framing.Command(client, command, TIMEOUT)
                running.send(password, last=True)
                shutil.copyfileobj(running.stdout, out, 1 << 20)
                code, said = running.finish()
        except ssh.Unreachable as error:
            raise restore_preparation.InvalidBackup(str(error), hint=error.hint) from error
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise restore_preparation.InvalidBackup(
                f"{name}: {path} could not be downloaded: {str(error) or type(error).__name__}",
                hint="try again",
            ) from error
        if code:
            raise restore_preparation.InvalidBackup(
                f"{name}: {said.strip() or f'exit code {code}'}", hint="see: kubeforge backup --list"
            )
        part.chmod(0o600)
        if verify:
            restore_preparation.verify(part, f"{name}:{path}")
        atomic_write.replace(part, target)
