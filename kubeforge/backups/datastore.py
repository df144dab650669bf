"""Runs the playbooks that back up, restore and recover the datastore."""

import contextlib
import datetime
import json
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

import kubeforge
from control_plane.lib.datastore_files import archive, entries
from control_plane.lib.files import atomic_write
from kubeforge import errors
from kubeforge.backups import restore_preparation
from kubeforge.converge import playbooks
from kubeforge.inventory import model
from kubeforge.state import encryption, encryption_keys
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
BACKUP = "playbooks/backup.yml"
RESTORE = "playbooks/restore.yml"
RESUME = "playbooks/resume.yml"
RECOVER = "playbooks/recover.yml"
DATA_DIRECTORIES = {
    "etcd": ("/var/lib/etcd", "etcd"),
    "sqlite": ("/var/lib/kube-apiserver/state.db", "kube-apiserver"),
}
"""The location and owner of each datastore's data on a machine."""


def datastore_machines(inventory: model.Inventory) -> tuple[model.Machine, ...]:
    """Return the machines that hold the cluster's data."""
    return inventory.etcd if inventory.settings.datastore == "etcd" else inventory.control_plane


def _playbook_arguments(inventory: model.Inventory, **extra_vars: Any) -> tuple[str, str]:
    data, owner = DATA_DIRECTORIES[inventory.settings.datastore]
    variables = {"kubeforge_data": data, "kubeforge_data_owner": owner, **extra_vars}
    return "--extra-vars", json.dumps(variables)


def save(inventory: model.Inventory, state: states.ClusterState, file: Path, progress: Progress) -> str:
    """Write a backup to `file` from the first machine that can provide one, and return that machine's name.

    The file gets its final name only after it has been read back.

    Raises: errors.ConvergeError if every machine fails.
    """
    problem: errors.ConvergeError | None = None
    with tempfile.TemporaryDirectory(prefix=f".{file.name}.", dir=file.absolute().parent) as directory:
        data, archive_path = Path(directory, "data"), Path(directory, "backup.tar")
        for machine in datastore_machines(inventory):
            arguments = _playbook_arguments(
                inventory, kubeforge_data_file=str(data), kubeforge_holder=machine.name
            )
            try:
                playbooks.play(
                    inventory, state, progress, playbook=BACKUP, log_name="backup", arguments=arguments
                )
                progress(machine.name, "verifying the backup")
                _write_archive(inventory, state, data, archive_path, f"the backup from {machine.name}")
            except errors.ConvergeError as error:
                problem = problem or error
                continue
            atomic_write.replace(archive_path, file)
            return machine.name
    assert problem is not None
    raise problem


@contextlib.contextmanager
def present_data(
    inventory: model.Inventory, state: states.ClusterState, progress: Progress
) -> Iterator[entries.Entries | None]:
    """Yield a snapshot of the datastore, which needs no API server, or None if no machine can provide one."""
    with tempfile.TemporaryDirectory(prefix="kubeforge-", dir=archive.scratch_directory()) as directory:
        data = Path(directory, "data")
        # One broken connection must not cost the running pods.
        for machine in datastore_machines(inventory) * 2:
            arguments = _playbook_arguments(
                inventory, kubeforge_data_file=str(data), kubeforge_holder=machine.name
            )
            with contextlib.ExitStack() as stack:
                try:
                    playbooks.play(
                        inventory, state, progress, playbook=BACKUP, log_name="restore", arguments=arguments
                    )
                    stored = stack.enter_context(entries.open_datastore(data))
                except (errors.ConvergeError, entries.Damaged, OSError) as error:
                    progress(machine.name, f"no snapshot of the present data: {error}")
                else:
                    yield stored
                    return
    yield None


def _write_archive(
    inventory: model.Inventory, state: states.ClusterState, data: Path, target: Path, name: str
) -> None:
    """Write the backup archive and verify it.

    Raises: contents.InvalidBackup when `data` cannot be restored.
    """
    try:
        archive.write(
            target,
            build_manifest(inventory, datetime.datetime.now(datetime.UTC)),
            data,
            _protected_encryption_keys(state),
        )
    except entries.Damaged as error:
        raise restore_preparation.InvalidBackup(
            f"{name} is damaged: {error}", hint="run the command again"
        ) from error
    restore_preparation.verify_backup(target, name)


def build_manifest(inventory: model.Inventory, now: datetime.datetime) -> archive.Manifest:
    """Return the metadata of a new backup."""
    return archive.Manifest(
        cluster=inventory.settings.name, time=f"{now:%Y-%m-%dT%H:%M:%SZ}", release=kubeforge.__version__
    )


def omits_encryption_keys(state: states.ClusterState) -> bool:
    """Return whether backups omit the encryption keys because there is no passphrase to protect them."""
    return bool(encryption_keys.files(state)) and not encryption.read_passphrase()


def _protected_encryption_keys(state: states.ClusterState) -> bytes:
    passphrase = encryption.read_passphrase()
    if not passphrase or not (content := encryption_keys.read(state)):
        return b""
    return encryption.encrypt(content, passphrase)


def revision_after_restore() -> int:
    """Return a revision above any that the cluster has used, if it averages under 10,000 writes a second.

    It comes from the clock because the datastore may be down, and because a fixed increase would reuse
    revisions when the same backup is restored twice.
    """
    return int(time.time()) * 10_000


def replace_data(
    inventory: model.Inventory,
    state: states.ClusterState,
    data: Path,
    changes: Mapping[str, bytes | None],
    progress: Progress,
) -> None:
    """Stop the API servers, and switch to the snapshot `data` with `changes` applied.

    Raises: errors.ConvergeError. No client has seen the new data then, so a repeated run loses nothing.
    """
    names = [machine.name for machine in datastore_machines(inventory)]
    with tempfile.TemporaryDirectory(prefix="restore.", dir=state.root) as directory:
        changes_path = Path(directory, "changes")
        states.write_atomic(changes_path, msgspec.json.encode(changes))
        arguments = _playbook_arguments(
            inventory,
            kubeforge_data_file=str(data.resolve()),
            kubeforge_data_changes=str(changes_path),
            kubeforge_data_revision=revision_after_restore(),
            kubeforge_holders=names,
        )
        playbooks.play(inventory, state, progress, playbook=RESTORE, log_name="restore", arguments=arguments)


def resume_services(
    inventory: model.Inventory,
    state: states.ClusterState,
    machines: Collection[str],
    new_nodes: Collection[str],
    progress: Progress,
) -> None:
    """Start the API servers after `replace_data`, and restart the controllers on `machines`.

    Kubelets restart only on `new_nodes`, because a restarted kubelet gives a pod that has vanished from the
    API one second instead of its grace period.

    Raises: errors.ConvergeError.
    """
    variables = json.dumps({"kubeforge_new_nodes": sorted(new_nodes)})
    arguments = ("--extra-vars", variables, "--limit", ",".join(machines))
    playbooks.play(inventory, state, progress, playbook=RESUME, log_name="restore", arguments=arguments)


def recover_etcd_quorum(
    inventory: model.Inventory,
    state: states.ClusterState,
    survivor: str,
    running: Collection[str],
    progress: Progress,
) -> None:
    """Make `survivor` the only etcd member, and restart the services of the `running` machines.

    Raises: errors.ConvergeError. A repeated run resumes.
    """
    limit = ("--limit", ",".join({survivor, *running}))
    arguments = (*_playbook_arguments(inventory, kubeforge_survivor=survivor), *limit)
    playbooks.play(inventory, state, progress, playbook=RECOVER, log_name="recover", arguments=arguments)
