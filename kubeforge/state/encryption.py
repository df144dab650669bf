"""Encrypts keys that leave the admin host with a passphrase, in Ansible's vault format.

`ansible-vault decrypt` can open them without KubeForge. The passphrase is never a command-line argument,
which other users could read.
"""

import os
from collections.abc import Mapping

lazy from ansible.errors import AnsibleError
lazy from ansible.parsing import vault

from kubeforge import errors
from kubeforge.paths import expand_home

PASSPHRASE_VARIABLE = "KUBEFORGE_PASSPHRASE"
PASSPHRASE_FILE_VARIABLE = "KUBEFORGE_PASSPHRASE_FILE"
_HEADER = b"$ANSIBLE_VAULT;"
HINT = (
    f"set {PASSPHRASE_VARIABLE} to the passphrase, or {PASSPHRASE_FILE_VARIABLE} to a file that contains it"
)


def read_passphrase(environment: Mapping[str, str] = os.environ) -> str:
    """Return the configured passphrase, or an empty string.

    Raises: errors.StateError when the file that should hold it cannot be read, or is empty.
    """
    if value := environment.get(PASSPHRASE_VARIABLE, ""):
        return value
    name = environment.get(PASSPHRASE_FILE_VARIABLE, "")
    if not name:
        return ""
    try:
        text = expand_home(name).read_text().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "it is not a text file"
        raise errors.StateError(
            f"{PASSPHRASE_FILE_VARIABLE}: {name} cannot be read: {reason}", hint=HINT
        ) from error
    if not text:
        raise errors.StateError(f"{PASSPHRASE_FILE_VARIABLE}: {name} is empty", hint=HINT)
    return text


def is_encrypted(data: bytes) -> bool:
    return data.startswith(_HEADER)


def encrypt(data: bytes, passphrase: str) -> bytes:
    """Encrypt data as an Ansible vault.

    Raises: errors.StateError without a passphrase.
    """
    return bytes(_create_vault(passphrase).encrypt(data, vault.VaultSecret(passphrase.encode())))


def decrypt(data: bytes, passphrase: str) -> bytes:
    """Decrypt an Ansible vault.

    Raises: errors.StateError if the passphrase is wrong or `data` is not a vault.
    """
    if not is_encrypted(data):
        raise errors.StateError("the data is not encrypted: it has no Ansible vault header")
    try:
        # Not `decrypt`, whose results count as the inventory's values; see `inventory.vault_tracking`.
        return bytes(_create_vault(passphrase).decrypt_and_get_vault_id(data)[0])
    except AnsibleError as error:
        raise errors.StateError("the passphrase is wrong", hint=HINT) from error


def _create_vault(passphrase: str) -> vault.VaultLib:
    if not passphrase:
        raise errors.StateError("no passphrase is set", hint=HINT)
    return vault.VaultLib([("kubeforge", vault.VaultSecret(passphrase.encode()))])
