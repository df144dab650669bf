"""Proves that the keys which a command keeps decrypt a snapshot, before it deletes the others."""

import contextlib
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from control_plane.lib.datastore_files import archive
from kubeforge import errors
from kubeforge.backups import datastore, locations, restore_preparation
from kubeforge.backups.restore_preparation import parse_keys
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import encryption_keys
from kubeforge.state import local as states

_SHOWN_OBJECTS = 5


def custom_configuration_path(inventory: model.Inventory) -> str:
    """Return the API servers' encryption configuration on the machines, if it is not KubeForge's own."""
    return inventory.settings.component_flags.get("kube-apiserver", {}).get("encryption-provider-config", "")


def collect_keys(inventory: model.Inventory, state: states.ClusterState) -> bytes:
    """Return the state's keys, retired ones too, and those of a custom configuration on the machines."""
    contents = [encryption_keys.read(state)]
    if path := custom_configuration_path(inventory):
        for machine in inventory.control_plane:
            with contextlib.suppress(ssh.Unreachable), ssh.connect(machine, state.known_hosts) as client:
                contents.append(ssh.run_as_root(client, machine, t"cat -- {path}").encode())
    return encryption_keys.merge([*contents, encryption_keys.read_retired(state)])


def final_snapshot_path(inventory: model.Inventory) -> str:
    """Return where `playbooks/reset.yml` saves the datastore on its machines."""
    return f"/var/backups/kubeforge/{inventory.settings.name}-{inventory.settings.datastore}.db"


def snapshot_version(inventory: model.Inventory, state: states.ClusterState, machine: model.Machine) -> str:
    """Return a value that changes when a machine's final snapshot is replaced.

    Raises: errors.MachineError.
    """
    command = t"stat -c '%i %y' -- {final_snapshot_path(inventory)} 2>/dev/null || true"
    try:
        with ssh.connect(machine, state.known_hosts) as client:
            return ssh.run_as_root(client, machine, command)
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)], hint=error.hint) from error


def check_final_snapshot(
    inventory: model.Inventory, state: states.ClusterState, machine: model.Machine, kept: bytes
) -> None:
    """Download a machine's final snapshot, and decrypt it with the configuration `kept`.

    Raises: errors.StateError, restore_preparation.InvalidBackup.
    """
    name = f"{machine.name}:{final_snapshot_path(inventory)}"
    with (
        _reporting_scratch_errors(),
        locations.open_local_backup(name, inventory, state) as file,
        restore_preparation.open_backup(file, name) as snapshot,
    ):
        if unreadable := parse_keys(kept).undecryptable(snapshot.found):
            raise errors.StateError(
                f"the keys that would be kept do not decrypt {_describe(unreadable)} in {name}"
            )


@contextlib.contextmanager
def _reporting_scratch_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise restore_preparation.InvalidBackup(
            f"a snapshot cannot be stored in {archive.scratch_directory()}: {error.strerror}",
            hint="set TMPDIR to use another directory",
        ) from error


def check_old_keys_are_unused(
    inventory: model.Inventory, state: states.ClusterState, kept: str, progress: datastore.Progress
) -> None:
    """Take a snapshot, and check that `kept` decrypts everything that the state's current keys do.

    Raises: errors.StateError, errors.ConvergeError.
    """
    with (
        _reporting_scratch_errors(),
        tempfile.TemporaryDirectory(prefix="backup-", dir=archive.scratch_directory()) as directory,
    ):
        file = Path(directory, "backup.tar")
        datastore.save(inventory, state, file, progress)
        with restore_preparation.open_backup(file, "the snapshot") as snapshot:
            unreadable = set(parse_keys(kept.encode()).undecryptable(snapshot.found))
            if unreadable:
                unreadable -= set(parse_keys(encryption_keys.read(state)).undecryptable(snapshot.found))
    if unreadable:
        raise errors.StateError(
            f"the old encryption key is still needed for {_describe(sorted(unreadable))}",
            hint="all keys were kept; update or delete those objects, and run the same command again",
        )


def _describe(names: Sequence[str]) -> str:
    more = f" and {len(names) - _SHOWN_OBJECTS} more" if len(names) > _SHOWN_OBJECTS else ""
    return f"{', '.join(names[:_SHOWN_OBJECTS])}{more}"
