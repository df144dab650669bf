"""The keys of an EncryptionConfiguration, to read and write what lies encrypted without an API server.

Values that a KMS plug-in has sealed can only be read where it runs.

Source: kubernetes.io/docs/tasks/administer-cluster/encrypt-data.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable
from typing import Any, Final

import yaml

from control_plane.api import protobuf
from control_plane.lib.datastore_files import ciphers

_CIPHERS: Final[dict[str, Callable[[bytes], ciphers.Cipher]]] = {
    "aescbc": ciphers.AesCbc,
    "aesgcm": ciphers.AesGcm,
    "secretbox": ciphers.SecretBox,
}


class Keys:
    """``text``: of the configuration; "" for a cluster that has none. Raises: ValueError."""

    def __init__(self, text: str) -> None:
        self._links: list[tuple[bytes, ciphers.Cipher]] = []
        self._first: dict[str, int | None] = {}
        """Of resources that are sealed: which link does it; None for plain values."""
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
        """The plain value; None when no key fits. Several clusters have a key of the same name."""
        if not value.startswith(ciphers.ENCRYPTED_PREFIX):
            return value
        for prefix, cipher in self._links:
            if value.startswith(prefix):
                try:
                    plain = cipher.open(key.encode(), value[len(prefix) :])
                except ValueError:
                    continue
                if plain.startswith((b"{", protobuf.MAGIC)):
                    return plain
        return None

    def seal(self, key: str, plain: bytes) -> bytes:
        """The value as an API server with this configuration would write it; for core resources."""
        link = self._first.get(key.split("/")[2])
        if link is None:
            return plain
        prefix, cipher = self._links[link]
        return prefix + cipher.seal(key.encode(), plain)
