"""Tracks the backups that depend on the cluster's current encryption key.

A backup that was made without a passphrase does not contain the key of its Secrets. Commands that discard
the key use this module to name those backups first, or to keep the key for them.
"""

from __future__ import annotations

import datetime
import json
from pathlib import Path

from control_plane.lib.datastore_files import archive
from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.backup import locations
from kubeforge.stages.converge import backups as scheduled
from kubeforge.state import encryption_keys
from kubeforge.state import local as states


def _ledger_path(state: states.ClusterState) -> Path:
    return state.root / "backups-without-keys"


def record_backup(state: states.ClusterState, backup: Path) -> None:
    """Remember a backup that lacks the key. The file has one JSON string on each line."""
    names = [*_read_ledger(state), str(backup.resolve())]
    states.write_atomic(
        _ledger_path(state), "".join(f"{json.dumps(name)}\n" for name in dict.fromkeys(names))
    )


def clear_ledger(state: states.ClusterState) -> None:
    """Forget the noted backups, once their key is gone."""
    _ledger_path(state).unlink(missing_ok=True)


def _read_ledger(state: states.ClusterState) -> list[str]:
    try:
        return [json.loads(line) for line in _ledger_path(state).read_text().splitlines()]
    except FileNotFoundError:
        return []
    except ValueError as error:
        raise errors.StateError(
            f"{_ledger_path(state)} is damaged: {error}",
            hint="it only lists the backups that lack the encryption key; remove it and run again",
        ) from error


def manual_backups(state: states.ClusterState) -> list[str]:
    """Return the original paths of this host's manual backups that lack the key. They may have moved."""
    return _read_ledger(state) if encryption_keys.files(state) else []


def all_dependent_backups(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Return all known backups that need the current key: manual, scheduled, and those made by upgrades."""
    if not encryption_keys.files(state):
        return []
    names = manual_backups(state)
    names += [str(path) for path in sorted(state.backups_dir.glob("*")) if not archive.has_keys(path)]
    if scheduled.backups_lack_encryption_keys(inventory.settings, state):
        try:
            scheduled_names, problems = locations.list_backups(inventory, state)
        except errors.KubeforgeError as error:
            scheduled_names, problems = [], [error.message]
        names += [
            *scheduled_names,
            *(f"scheduled backups that could not be listed ({problem})" for problem in problems),
        ]
    return list(dict.fromkeys(names))


def save_encryption_key_copy(
    state: states.ClusterState, now: datetime.datetime, content: bytes = b""
) -> Path:
    """Copy `content`, or else the state's keys, next to the state directory, to outlive the cluster."""
    content = content or encryption_keys.read(state)
    for existing_file in state.root.parent.glob(f"{state.root.name}.encryption-*.yaml"):
        if existing_file.read_bytes() == content:
            return existing_file
    path = state.root.with_name(f"{state.root.name}.encryption-{now:%Y%m%d-%H%M%S}.yaml")
    states.write_atomic(path, content)
    return path
