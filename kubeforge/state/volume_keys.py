"""The keys of volume backups, in the state directory.

A copy of the current key is encrypted with the passphrase and stored next to the backups, so that they
outlive all machines and the state directory.
"""

from pathlib import Path

from control_plane.lib.volume_copies import keys
from kubeforge import errors
from kubeforge.state import encryption
from kubeforge.state import local as states


def keys_path(state: states.ClusterState) -> Path:
    return state.pki_dir / "volume-backup.keys"


def sealed_path(state: states.ClusterState) -> Path:
    return state.pki_dir / "volume-backup.vault"


def read(state: states.ClusterState) -> list[str]:
    """Return the keys, the current one first."""
    return keys_path(state).read_text().split() if keys_path(state).exists() else []


def require_passphrase(state: states.ClusterState) -> None:
    """Check that a passphrase is set if the key has yet to be encrypted, and otherwise that it is no other.

    A mistyped one would replace the copy in the target, which nobody notices until the cluster is lost.

    Raises: errors.ConfigError.
    """
    passphrase, path = encryption.read_passphrase(), sealed_path(state)
    if not passphrase and not path.exists():
        raise errors.ConfigError(
            ["backup.volumes needs a passphrase, with which the copies can be read once the cluster is lost"],
            hint=encryption.HINT,
        )
    if passphrase and path.exists():
        try:
            encryption.decrypt(path.read_bytes(), passphrase)
        except errors.StateError as error:
            raise errors.ConfigError(
                [f"the key of the volume backups cannot be decrypted: {error.message}"],
                hint=f"correct the passphrase; to change it on purpose, delete {path}, and run kubeforge up",
            ) from error


def ensure(state: states.ClusterState) -> None:
    """Create the key and its encrypted copy, unless they exist.

    Raises: errors.ConfigError, errors.StateError.
    """
    require_passphrase(state)
    path, passphrase = sealed_path(state), encryption.read_passphrase()
    if not read(state):
        key = encryption.decrypt(path.read_bytes(), passphrase).decode() if path.exists() else keys.generate()
        add(state, key)
    if not path.exists():
        states.write_atomic(path, encryption.encrypt(read(state)[0].encode(), passphrase))


def add(state: states.ClusterState, key: str) -> None:
    states.write_atomic(keys_path(state), "".join(f"{line}\n" for line in dict.fromkeys([*read(state), key])))
