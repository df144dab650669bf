"""Lists and downloads scheduled backups from the machines or object storage."""

import bisect
import contextlib
import datetime
import shutil
import tempfile
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

import msgspec
import paramiko

from control_plane.lib import backup_target
from control_plane.lib.datastore_files import archive, entries, history, retention
from control_plane.lib.files import atomic_write
from control_plane.lib.s3 import bucket, credentials, signature
from kubeforge import errors
from kubeforge.backups import restore_preparation
from kubeforge.config import backups
from kubeforge.inventory import model
from kubeforge.paths import expand_home
from kubeforge.providers import provisioning
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, shell
from kubeforge.state import local as states

TIMEOUT = 60.0
"""Seconds without any data from a machine."""


def local_directory(inventory: model.Inventory) -> Path | None:
    """Return the backup directory on the admin host, or None if `backup.target` is elsewhere."""
    configured_directory = inventory.settings.backup.admin_host_directory
    return inventory.path.parent / expand_home(configured_directory) if configured_directory else None


def missing_backups(
    cluster: str, local_names: Collection[str], by_machine: Mapping[str, Collection[str]], keep: int
) -> dict[str, str]:
    """Return those of the newest `keep` backups that are not `local_names`, each with its machine.

    Backups that are dated in the future are counted separately, because they would always be the newest.
    """
    machines = {name: machine for machine, names in by_machine.items() for name in names}
    backups: list[str] = []
    for name in retention.backups_of(cluster, {*local_names, *machines}):
        # Each machine takes its own backup of a run, and one of them is enough.
        if (
            not backups
            or retention.time_of(name) - retention.time_of(backups[-1]) >= retention.SAME_RUN
            or machines.get(name) == machines.get(backups[-1])
        ):
            backups.append(name)
        elif name in local_names or backups[-1] not in local_names:
            backups[-1] = name
    past_count = bisect.bisect(
        backups, retention.backup_file_name(cluster, datetime.datetime.now(datetime.UTC))
    )
    newest_backups = backups[:past_count][-keep:] + backups[past_count:][-keep:]
    return {name: machines[name] for name in newest_backups if name not in local_names}


def fetch_new_backups(inventory: model.Inventory, state: states.ClusterState) -> tuple[list[str], list[str]]:
    """Download new backups to the admin host, and keep the newest `backup.keep`.

    Returns their names, and the errors of machines that could not be queried.

    Raises: errors.ConfigError if no local directory is configured or it is not writable.
    """
    target, settings = local_directory(inventory), inventory.settings
    if target is None:
        raise errors.ConfigError(
            ["backup.target is not a directory on this computer"],
            hint=(
                f"write `target: {backups.ADMIN_HOST_PREFIX}backups` into the inventory, "
                "then run: kubeforge up"
            ),
        )
    by_machine, problems = _list_machine_backups(inventory, state)
    try:
        target.mkdir(parents=True, exist_ok=True, mode=0o700)
        local_names = {path.name for path in target.iterdir()}
        to_download = missing_backups(settings.name, local_names, by_machine, settings.backup.keep)
        for name, machine in to_download.items():
            path = f"{settings.backup.machine_target}/{name}"
            _download_from_machine(inventory, state, machine, path, target / name, verify=True)
        _prune_directory(target, settings.name, settings.backup.keep)
    except OSError as error:
        raise errors.ConfigError([f"{error.filename or target}: {error.strerror}"]) from error
    return list(to_download), problems


def _prune_directory(directory: Path, cluster: str, keep: int) -> None:
    """Delete the outdated backups of the datastore that the newest backup comes from. Damaged files stay."""
    names, now = {path.name for path in directory.iterdir()}, datetime.datetime.now(datetime.UTC)
    marked = retention.marked_histories(cluster, names)
    newest = None
    for name in retention.backups_of(cluster, names):
        if name not in marked:
            try:
                with archive.open_backup(directory / name) as backup:
                    found = history.read(backup.data)
            except entries.Damaged:
                continue
            marked[name] = found.id
            names.add(marker := retention.marker_name(name, found))
            (directory / marker).touch(0o600)
        if name <= retention.backup_file_name(cluster, now):
            newest = history.History(marked[name])
    for name in retention.files_to_delete(cluster, names, keep, newest, now) if newest else ():
        (directory / name).unlink()


def list_backups(inventory: model.Inventory, state: states.ClusterState) -> tuple[list[str], list[str]]:
    """Return all scheduled backups, oldest first and named as `open_local_backup` expects, and any errors."""
    settings, name = inventory.settings.backup, inventory.settings.name
    if store := _target_bucket(settings):
        with _convert_storage_errors():
            return [store.location(file_name) for file_name in retention.backups_of(name, store.names())], []
    by_machine, problems = _list_machine_backups(inventory, state)
    paths = {
        name: f"{machine}:{settings.machine_target}/{name}"
        for machine, names in by_machine.items()
        for name in names
    }
    if (directory := local_directory(inventory)) and directory.is_dir():
        target = backup_target.Directory(directory)
        paths |= {file_name: target.location(file_name) for file_name in target.names()}
    return [paths[file_name] for file_name in retention.backups_of(name, paths)], problems


@contextlib.contextmanager
def open_local_backup(name: str, inventory: model.Inventory, state: states.ClusterState) -> Iterator[Path]:
    """Yield a backup as a local file, downloading it from object storage or `MACHINE:/path`.

    Raises: errors.ConfigError, contents.InvalidBackup.
    """
    local_dir = local_directory(inventory)
    for path in (Path(name), *([local_dir / name] if local_dir else [])):
        if path.is_file():
            yield path
            return
    settings = inventory.settings.backup
    with tempfile.TemporaryDirectory(prefix="backup-", dir=archive.scratch_directory()) as scratch_dir:
        target = Path(scratch_dir, "backup.tar")
        machine, _, remote_path = name.partition(":")
        is_on_machine = remote_path.startswith("/") and inventory.find_machine(machine)
        # A machine's file needs no credentials for the bucket. A machine can be named s3.
        store = None if is_on_machine and not name.startswith(bucket.SCHEME) else _target_bucket(settings)
        if store and "/" not in (object_name := name.removeprefix(store.location(""))):
            with _convert_storage_errors():
                store.download(object_name, target)
        elif is_on_machine:
            _download_from_machine(inventory, state, machine, remote_path, target)
        else:
            raise errors.ConfigError([f"the file {name} does not exist"], hint="see: kubeforge backup --list")
        yield target


def _target_bucket(settings: backups.BackupSettings) -> backup_target.ObjectStorage | None:
    """Return the target bucket, or None if the target is a directory.

    Raises: errors.ConfigError without credentials.
    """
    location = backups.object_storage_location(settings)
    if location is None:
        return None
    if location.credentials == signature.Credentials():
        location = msgspec.structs.replace(location, credentials=credentials.from_environment())
    if location.credentials == signature.Credentials():
        raise errors.ConfigError(
            [f"{location.url}: the machines use their IAM role, and this computer has no credentials"],
            hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )
    return backup_target.ObjectStorage(location)


@contextlib.contextmanager
def _convert_storage_errors() -> Iterator[None]:
    """Convert object storage errors to contents.InvalidBackup."""
    try:
        yield
    except bucket.StoreError as error:
        raise restore_preparation.InvalidBackup(
            str(error), hint="see backup.target and backup.s3 in the inventory"
        ) from error


def _list_machine_backups(
    inventory: model.Inventory, state: states.ClusterState
) -> tuple[dict[str, list[str]], list[str]]:
    """Return the backup files on each control-plane machine, and the errors of unreachable ones."""
    by_machine: dict[str, list[str]] = {}
    problems = []
    script = shell.render(t"ls {inventory.settings.backup.machine_target} 2>/dev/null || true")
    for machine in provisioning.with_connections(inventory, state).control_plane:
        command, password = shell.wrap_as_root(machine, ["sh", "-c", script])
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                by_machine[machine.name] = ssh.run(client, command, password).stdout.splitlines()
        except ssh.Unreachable as error:
            problems.append(str(error))
        except (OSError, EOFError, paramiko.SSHException) as error:
            problems.append(f"{machine.name}: the connection broke: {str(error) or type(error).__name__}")
    return by_machine, problems


def _download_from_machine(
    inventory: model.Inventory,
    state: states.ClusterState,
    name: str,
    path: str,
    target: Path,
    *,
    verify: bool = False,
) -> None:
    machine = provisioning.with_connections(inventory, state).find_machine(name)
    assert machine is not None
    download(machine, state, path, target, verify=verify)


def find_damage(file: Path) -> str:
    """Say why a local backup cannot be restored, or return nothing.

    Raises: OSError.
    """
    try:
        with archive.open_backup(file):
            return ""
    except entries.Damaged as error:
        return str(error)


def download(
    machine: model.Machine, state: states.ClusterState, path: str, target: Path, *, verify: bool = False
) -> None:
    """Copy a machine's file, readable only by its owner. It gets its name once it is complete and verified.

    Raises: contents.InvalidBackup.
    """
    name = machine.name
    command, password = shell.wrap_as_root(machine, ["cat", "--", path])
    with tempfile.TemporaryDirectory(prefix=".backup-", dir=target.parent) as directory:
        temp_path = Path(directory, "part")
        try:
            with ssh.connect(machine, state.known_hosts) as client, temp_path.open("xb") as output:
                remote_command = framing.Command(client, command, TIMEOUT)
                remote_command.send(password, last=True)
                shutil.copyfileobj(remote_command.stdout, output, 1 << 20)
                code, stderr = remote_command.wait_for_exit()
        except ssh.Unreachable as error:
            raise restore_preparation.InvalidBackup(str(error), hint=error.hint) from error
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise restore_preparation.InvalidBackup(
                f"{name}: {path} could not be downloaded: {str(error) or type(error).__name__}",
                hint="try again",
            ) from error
        if code:
            raise restore_preparation.InvalidBackup(
                f"{name}: {stderr.strip() or f'exit code {code}'}", hint="see: kubeforge backup --list"
            )
        temp_path.chmod(0o600)
        if verify:
            restore_preparation.verify_backup(temp_path, f"{name}:{path}")
        atomic_write.replace(temp_path, target)
