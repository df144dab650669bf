"""Tracks the backups that depend on the keys in the state directory, so that `down` keeps those keys.

A backup that was made without a passphrase does not contain the key of its Secrets.
"""

import datetime
import json
from pathlib import Path

from kubeforge import errors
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


def save_encryption_key_copy(
    state: states.ClusterState, now: datetime.datetime, content: bytes = b""
) -> Path:
    """Copy `content`, or else the state's keys, next to the state directory, to outlive the cluster."""
    content = content or encryption_keys.read_with_retired(state)
    for existing_file in state.root.parent.glob(f"{state.root.name}.encryption-*.yaml"):
        if existing_file.read_bytes() == content:
            return existing_file
    path = state.root.with_name(f"{state.root.name}.encryption-{now:%Y%m%d-%H%M%S}.yaml")
    states.write_atomic(path, content)
    return path
