"""Encrypts and decrypts stored values with an EncryptionConfiguration, without an API server.

Values that a KMS plugin encrypted cannot be read here.

Source: kubernetes.io/docs/tasks/administer-cluster/encrypt-data.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable
from typing import Any, Final

import yaml

from control_plane.api import protobuf
from control_plane.lib.datastore_files import encryption_at_rest

_CIPHERS: Final[dict[str, Callable[[bytes], encryption_at_rest.Cipher]]] = {
    "aescbc": encryption_at_rest.AesCbc,
    "aesgcm": encryption_at_rest.AesGcm,
    "secretbox": encryption_at_rest.SecretBox,
}


class Keys:
    """The keys in an EncryptionConfiguration's ``text``, which may be empty.

    Raises: ValueError.
    """

    def __init__(self, text: str) -> None:
        self._links: list[tuple[bytes, encryption_at_rest.Cipher]] = []
        self._first: dict[str, int | None] = {}
        """The index of each configured resource's write key, or None if it is not encrypted."""
        try:
            for rule in (yaml.safe_load(text) or {}).get("resources") or ():
                self._add(rule)
        except (yaml.YAMLError, binascii.Error, AttributeError, KeyError, TypeError) as error:
            raise ValueError("it is not an EncryptionConfiguration") from error

    def _add(self, rule: dict[str, Any]) -> None:
        first: int | None = None
        for position, provider in enumerate(rule["providers"]):
            ((name, settings),) = provider.items()
            if name in _CIPHERS:
                if position == 0:
                    first = len(self._links)
                for key in settings["keys"]:
                    cipher = _CIPHERS[name](base64.b64decode(key["secret"]))
                    self._links.append((f"k8s:enc:{name}:v1:{key['name']}:".encode(), cipher))
        for resource in rule["resources"]:
            self._first.setdefault(resource, first)

    def open(self, key: str, value: bytes) -> bytes | None:
        """Decrypts a value, or returns None. All matching keys are tried, as clusters reuse key names."""
        if not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            return value
        found = self._decrypt(key, value)
        return found[1] if found else None

    def _decrypt(self, key: str, value: bytes) -> tuple[int, bytes] | None:
        """Returns the index of the key that decrypts a value, and the plaintext."""
        for link, (prefix, cipher) in enumerate(self._links):
            if value.startswith(prefix):
                try:
                    plain = cipher.open(key.encode(), value[len(prefix) :])
                except ValueError:
                    continue
                if plain.startswith((b"{", protobuf.MAGIC)):
                    return link, plain
        return None

    def seal(self, key: str, plain: bytes) -> bytes:
        """Encrypts a core resource's value as an API server with this configuration would."""
        link = self._first.get(key.split("/")[2])
        return plain if link is None else self._encrypt(link, key, plain)

    def encrypt_like(self, example: tuple[str, bytes], key: str, plain: bytes) -> bytes | None:
        """Encrypts a value in the same way as the entry ``example``, or returns None without that key."""
        if not example[1].startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            return plain
        found = self._decrypt(*example)
        return self._encrypt(found[0], key, plain) if found else None

    def _encrypt(self, link: int, key: str, plain: bytes) -> bytes:
        prefix, cipher = self._links[link]
        return prefix + cipher.seal(key.encode(), plain)
