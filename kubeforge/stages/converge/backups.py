"""Scheduled backups: what machines are told, and the sealed keys that they put into each.

Machines never have the passphrase: the keys are sealed here, once for each encryption configuration.
"""

from __future__ import annotations

import contextlib
import hashlib
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import backups, schema
from kubeforge.state import encryption
from kubeforge.state import local as states


def _sealed(state: states.ClusterState) -> Path | None:
    """Where the sealed keys of today's configuration are, or belong; None where nothing is encrypted."""
    if not state.encryption.exists():
        return None
    digest = hashlib.sha256(state.encryption.read_bytes()).hexdigest()[:16]
    return state.pki / "backup-keys" / f"{digest}.vault"


def seal(settings: schema.ClusterSettings, state: states.ClusterState) -> None:
    """Seal the keys of Secrets with the operator's passphrase, unless they are.

    Raises: errors.StateError when a passphrase's file cannot be read.
    """
    path, passphrase = _sealed(state), encryption.passphrase()
    if path is None or not passphrase or not settings.backup.schedule:
        return
    if path.exists():
        with contextlib.suppress(errors.StateError):  # sealed with another passphrase
            encryption.unseal(path.read_bytes(), passphrase)
            return
    for old in path.parent.glob("*.vault"):
        old.unlink()
    states.write_atomic(path, encryption.seal(state.encryption.read_bytes(), passphrase))


def lacks_keys(settings: schema.ClusterSettings, state: states.ClusterState) -> bool:
    """Tell whether scheduled backups have encrypted Secrets and not their keys."""
    path = _sealed(state)
    return bool(settings.backup.schedule) and path is not None and not path.exists()


def variables(settings: schema.ClusterSettings, state: states.ClusterState, *, had: bool) -> dict[str, Any]:
    """Return nothing for a cluster without a schedule; one that `had` one is told that it ended."""
    backup = settings.backup
    if not backup.schedule and not had:
        return {}
    path, store = _sealed(state), backups.store(backup)
    return {
        "kubeforge_backup": {
            "calendar": list(backups.calendar(backup.schedule)) if backup.schedule else [],
            "keep": backup.keep,
            "target": backup.on_machines,
            "store": msgspec.to_builtins(store) if store else {},
            "sealed_keys": str(path) if path is not None and path.exists() else "",
        }
    }
