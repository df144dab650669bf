"""The variables for scheduled backups, and the encrypted keys that each backup includes.

Machines never get the passphrase. The keys are encrypted on the admin host, once for each encryption
configuration.
"""

import contextlib
import hashlib
from pathlib import Path
from typing import Any

import msgspec

from control_plane.lib.s3 import bucket
from control_plane.lib.volume_copies import messages
from kubeforge import errors
from kubeforge.config import backups, families, hardening, schema
from kubeforge.converge import http_proxy
from kubeforge.inventory import model
from kubeforge.pki import encryption as at_rest
from kubeforge.pki import rotation
from kubeforge.state import encryption, encryption_keys, volume_keys
from kubeforge.state import local as states


def encrypted_keys_path(state: states.ClusterState) -> Path | None:
    """Return the path for the current keys' encrypted copy, or None without encryption at rest."""
    if not (content := encryption_keys.read(state)):
        return None
    digest = hashlib.sha256(content).hexdigest()[:16]
    return state.pki_dir / "backup-keys" / f"{digest}.vault"


def encrypt_keys(settings: schema.ClusterSettings, state: states.ClusterState) -> bool:
    """Encrypt the encryption-at-rest keys with the passphrase, unless that is already done.

    Return whether that replaced another passphrase, which may be a typing error.

    Raises: errors.StateError when a passphrase's file cannot be read.
    """
    path, passphrase = encrypted_keys_path(state), encryption.read_passphrase()
    if path is None or not passphrase or not settings.backup.schedule:
        return False
    if has_other_passphrase := path.exists():
        with contextlib.suppress(errors.StateError):
            encryption.decrypt(path.read_bytes(), passphrase)
            return False
    for old in path.parent.glob("*.vault"):
        old.unlink()
    states.write_atomic(path, encryption.encrypt(encryption_keys.read(state), passphrase))
    return has_other_passphrase


def backups_lack_encryption_keys(settings: schema.ClusterSettings, state: states.ClusterState) -> bool:
    """Return whether scheduled backups contain encrypted Secrets without their keys."""
    path = encrypted_keys_path(state)
    return bool(settings.backup.schedule) and path is not None and not path.exists()


def exported_backups_lack_encryption_keys(
    settings: schema.ClusterSettings, state: states.ClusterState
) -> bool:
    """Return whether such backups go to a target. By default, they stay on machines that have the keys."""
    has_target = settings.backup.target != backups.DEFAULT_DIRECTORY
    return has_target and backups_lack_encryption_keys(settings, state)


def storage_location(inventory: model.Inventory) -> bucket.Location | None:
    """Return the object storage as the control plane reaches it, or None if the target is a directory."""
    if (location := backups.object_storage_location(inventory.settings.backup)) is None:
        return None
    scheme, host, _ = bucket.request_endpoint(location)
    return msgspec.structs.replace(location, proxy=http_proxy.proxy_for(inventory, scheme, host))


def require_usable_storage(
    inventory: model.Inventory, state: states.ClusterState, *, rotates_key: bool = False
) -> None:
    """Check that backups in object storage will arrive there, and can be restored without the admin host.

    Raises: errors.ConfigError, errors.StateError.
    """
    settings = inventory.settings
    if not settings.backup.schedule or (location := storage_location(inventory)) is None:
        return
    scheme, host, _ = bucket.request_endpoint(location)
    if scheme == "https" and location.proxy.startswith("https://"):
        raise errors.ConfigError(
            [f"backups cannot reach {host} through a proxy whose own URL begins with https://"],
            hint=f"nothing was changed; use the proxy's http:// URL, or add {host} to http_proxy.no_proxy",
        )
    needs_new_copy = rotates_key or _gets_new_configuration(settings, state)
    if (needs_new_copy or backups_lack_encryption_keys(settings, state)) and not encryption.read_passphrase():
        raise errors.ConfigError(
            [
                f"backups in {location.url} need a passphrase, with which their Secrets can be restored once "
                "this computer is lost too"
            ],
            hint=f"nothing was changed; {encryption.HINT}",
        )


def _gets_new_configuration(settings: schema.ClusterSettings, state: states.ClusterState) -> bool:
    """Return whether `up` will write another encryption configuration."""
    provider, path = hardening.encryption_provider(settings, state), state.encryption_config_file
    if not ((state.pki_dir / at_rest.KEY_PATH).exists() and path.exists()):
        return provider != "none"
    return at_rest.render(rotation.EncryptionKeyRotation(state).load_keys(), provider) != path.read_text()


def backup_variables(
    settings: schema.ClusterSettings,
    state: states.ClusterState,
    *,
    had: bool = False,
    store: bucket.Location | None = None,
) -> dict[str, Any]:
    """Return the backup variables. Without a schedule, they only disable one that the cluster `had`.

    `store` is the `storage_location`, if it may have a proxy.
    """
    backup = settings.backup
    if not backup.schedule and not had:
        return {}
    path, store = encrypted_keys_path(state), store or backups.object_storage_location(backup)
    return {
        "kubeforge_backup": {
            "calendar": list(backups.to_systemd_calendar(backup.schedule)) if backup.schedule else [],
            "keep": backup.keep,
            "target": backup.machine_target,
            "store": msgspec.to_builtins(store) if store else {},
            "sealed_keys": str(path) if path is not None and path.exists() else "",
        }
    }


def volume_backup_variables(inventory: model.Inventory, state: states.ClusterState) -> dict[str, Any]:
    """Return the variables of volume backups. `up` creates the key, which a plan may therefore lack."""
    if not inventory.settings.backup.volumes:
        return {}
    has_key = volume_keys.sealed_path(state).exists()
    return {
        "kubeforge_volume_backup": {
            "servers": {
                machine.name: f"{families.bracket_ipv6(machine.address)}:{messages.PORT}"
                for machine in inventory.control_plane
            },
            "schedule": backups.to_cron(inventory.settings.backup.schedule),
            "proof_days": inventory.settings.backup.volume_proof_days,
            "keys_file": str(volume_keys.keys_path(state)) if has_key else "",
            "sealed_key": str(volume_keys.sealed_path(state)) if has_key else "",
        }
    }
