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
from kubeforge.state import local as states


def _ledger(state: states.ClusterState) -> Path:
    return state.root / "backups-without-keys"


def note(state: states.ClusterState, backup: Path) -> None:
    """Remember a backup that lacks the key. The file has one JSON string on each line."""
    names = [*_noted(state), str(backup.resolve())]
    states.write_atomic(_ledger(state), "".join(f"{json.dumps(name)}\n" for name in dict.fromkeys(names)))


def forget(state: states.ClusterState) -> None:
    """Forget the noted backups, once their key is gone."""
    _ledger(state).unlink(missing_ok=True)


def _noted(state: states.ClusterState) -> list[str]:
    try:
        return [json.loads(line) for line in _ledger(state).read_text().splitlines()]
    except FileNotFoundError:
        return []
    except ValueError as error:
        raise errors.StateError(
            f"{_ledger(state)} is damaged: {error}",
            hint="it only lists the backups that lack the encryption key; remove it and run again",
        ) from error


def manual(state: states.ClusterState) -> list[str]:
    """Return the original paths of this host's manual backups that lack the key. They may have moved."""
    return _noted(state) if state.encryption.exists() else []


def every(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Return all known backups that need the current key: manual, scheduled, and those made by upgrades."""
    if not state.encryption.exists():
        return []
    names = manual(state)
    names += [str(path) for path in sorted(state.backups.glob("*")) if not archive.has_keys(path)]
    if scheduled.lacks_keys(inventory.settings, state):
        try:
            listed, problems = locations.listing(inventory, state)
        except errors.KubeforgeError as error:
            listed, problems = [], [error.message]
        names += [*listed, *(f"scheduled backups that could not be listed ({one})" for one in problems)]
    return list(dict.fromkeys(names))


def keep_key(state: states.ClusterState, now: datetime.datetime) -> Path:
    """Copy the key next to the state directory, where it outlives the cluster. Return the copy."""
    content = state.encryption.read_bytes()
    for earlier in state.root.parent.glob(f"{state.root.name}.encryption-*.yaml"):
        if earlier.read_bytes() == content:
            return earlier
    path = state.root.with_name(f"{state.root.name}.encryption-{now:%Y%m%d-%H%M%S}.yaml")
    states.write_atomic(path, content)
    return path
