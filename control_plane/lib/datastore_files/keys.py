"""Encrypts and decrypts stored values with an EncryptionConfiguration, without an API server.

Values that a KMS plugin encrypted cannot be read here.

Source: kubernetes.io/docs/tasks/administer-cluster/encrypt-data.
"""

import base64
import copy
from collections.abc import Callable, Iterable
from typing import Any, Final

from control_plane.api import protobuf, scheme, yamltext
from control_plane.lib.datastore_files import encryption_at_rest

_CIPHERS: Final[dict[str, Callable[[bytes], encryption_at_rest.Cipher]]] = {
    "aescbc": encryption_at_rest.AesCbc,
    "aesgcm": encryption_at_rest.AesGcm,
    "secretbox": encryption_at_rest.SecretBox,
}
KMS_PREFIX: Final = b"k8s:enc:kms:"
#: How stored JSON, protobuf and CBOR begin.
_OBJECT_PREFIXES: Final = (b"{", protobuf.MAGIC, b"\xd9\xd9\xf7")


def _resource_names(key: str) -> tuple[str, ...]:
    """Returns the names by which a rule can list a storage key's resource, the most specific first."""
    path = key.split("/", 2)[2]
    builtin = (entry for entry in scheme.RESOURCES if path.startswith(f"{entry.storage_prefix}/"))
    if resource := next(builtin, None):
        group, name = resource.group, resource.resource
    else:
        group, name, *_ = (*path.split("/"), "")
    return f"{name}.{group}" if group else name, f"*.{group}", "*.*", path.partition("/")[0]


class Keys:
    """The keys in an EncryptionConfiguration's ``text``, which may be empty.

    Raises: ValueError.
    """

    def __init__(self, text: str) -> None:
        self._prefixed_ciphers: list[tuple[bytes, encryption_at_rest.Cipher]] = []
        self._write_cipher_index: dict[str, int | None] = {}
        """The index of each configured resource's write key, or None if it is not encrypted."""
        self.writes_with_kms = False
        """Whether a rule starts with a KMS plugin, for which ``encrypt`` cannot stand in."""
        try:
            for rule in (yamltext.load(text.encode()) or {}).get("resources") or ():
                self._add_resource_rule(rule)
        except (ValueError, AttributeError, KeyError, TypeError) as error:
            raise ValueError("it is not an EncryptionConfiguration") from error

    def _add_resource_rule(self, rule: dict[str, Any]) -> None:
        first_index: int | None = None
        for position, provider in enumerate(rule["providers"]):
            self.writes_with_kms |= position == 0 and bool(provider.get("kms"))
            for name in filter(provider.get, _CIPHERS):
                if position == 0:
                    first_index = len(self._prefixed_ciphers)
                for key in provider[name]["keys"]:
                    cipher = _CIPHERS[name](base64.b64decode(key["secret"]))
                    self._prefixed_ciphers.append((f"k8s:enc:{name}:v1:{key['name']}:".encode(), cipher))
        for resource in rule["resources"]:
            self._write_cipher_index.setdefault(resource, first_index)

    def also_reading(self, other: Keys) -> Keys:
        """Returns keys that encrypt as these do, and also decrypt what ``other`` can."""
        combined = copy.copy(self)
        combined._prefixed_ciphers = [*self._prefixed_ciphers, *other._prefixed_ciphers]
        return combined

    def decrypt(self, key: str, value: bytes) -> bytes | None:
        """Decrypts a value, or returns None. All matching keys are tried, as clusters reuse key names."""
        if not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            return value
        cipher_and_text = self._try_ciphers(key, value)
        return cipher_and_text[1] if cipher_and_text else None

    def undecryptable(self, entries: Iterable[tuple[str, bytes]]) -> list[str]:
        """Returns the storage keys of the values that need a missing key. A KMS plugin has its own keys."""
        return [
            key
            for key, value in entries
            if not value.startswith(KMS_PREFIX) and self.decrypt(key, value) is None
        ]

    def _try_ciphers(self, key: str, value: bytes) -> tuple[int, bytes] | None:
        """Returns the index of the key that decrypts a value, and the plaintext."""
        for link, (prefix, cipher) in enumerate(self._prefixed_ciphers):
            if value.startswith(prefix):
                try:
                    plaintext = cipher.decrypt(key.encode(), value[len(prefix) :])
                except ValueError:
                    continue
                if plaintext.startswith(_OBJECT_PREFIXES):
                    return link, plaintext
        return None

    def encrypt(self, key: str, plaintext: bytes) -> bytes:
        """Encrypts a value as an API server with this configuration would."""
        indexes = self._write_cipher_index
        link = next((indexes[name] for name in _resource_names(key) if name in indexes), None)
        return plaintext if link is None else self._encrypt_with_cipher(link, key, plaintext)

    def encrypt_like(self, example: tuple[str, bytes], key: str, plaintext: bytes) -> bytes | None:
        """Encrypts a value in the same way as the entry ``example``, or returns None without that key."""
        if not example[1].startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            return plaintext
        cipher_and_text = self._try_ciphers(*example)
        return self._encrypt_with_cipher(cipher_and_text[0], key, plaintext) if cipher_and_text else None

    def _encrypt_with_cipher(self, link: int, key: str, plaintext: bytes) -> bytes:
        prefix, cipher = self._prefixed_ciphers[link]
        return prefix + cipher.encrypt(key.encode(), plaintext)
