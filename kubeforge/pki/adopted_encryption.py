"""Rotates the keys in an adopted cluster's own EncryptionConfiguration.

Each rule that encrypts with a local key gets one new key, and keeps its resources and its provider. Rules
that start with `identity` or `kms` stay as they are.
"""

import json
import secrets
from pathlib import Path
from typing import Any

from kubeforge import errors, yaml_writer
from kubeforge.pki import encryption
from kubeforge.state import encryption_keys
from kubeforge.state import local as states

_LOCAL_PROVIDERS = ("aescbc", "aesgcm", "secretbox")
_NEXT_KEY_NAME_FILE = "encryption-next-name"


def _local_keys(provider: dict[str, Any]) -> list[dict[str, str]]:
    return next((provider[name]["keys"] for name in _LOCAL_PROVIDERS if provider.get(name)), [])


def _rotated_rules(configuration: dict[str, Any]) -> list[dict[str, Any]]:
    return [rule for rule in configuration["resources"] if _local_keys(rule["providers"][0])]


class AdoptedKeyRotation:
    """Rotates the keys in the file at `path`. The new keys' name is recorded until the old ones are gone."""

    def __init__(self, state: states.ClusterState, path: Path) -> None:
        self._state, self._path = state, path
        self._name_path = state.pki_dir / _NEXT_KEY_NAME_FILE

    def resources(self) -> list[str]:
        """Return the resources and wildcards whose keys are rotated."""
        return [name for rule in _rotated_rules(self._read()) for name in rule["resources"]]

    def begin_rotation(self) -> None:
        if not self._name_path.exists():
            states.write_atomic(self._name_path, f"key-{secrets.token_hex(4)}")
        configuration, name = self._read(), self._name_path.read_text()
        for rule in _rotated_rules(configuration):
            keys = _local_keys(rule["providers"][0])
            if all(key["name"] != name for key in keys):
                keys.append({"name": name, "secret": encryption.generate_key().secret})
        self._write(configuration)

    def is_new_key_active(self) -> bool:
        name = self._name_path.read_text()
        return all(
            _local_keys(rule["providers"][0])[0]["name"] == name for rule in _rotated_rules(self._read())
        )

    def activate_new_key(self) -> None:
        configuration, name = self._read(), self._name_path.read_text()
        for rule in _rotated_rules(configuration):
            _local_keys(rule["providers"][0]).sort(key=lambda key: key["name"] != name)
        self._write(configuration)

    def kept_configuration(self) -> str:
        """Return the configuration without the old keys."""
        configuration = self._read()
        for rule in _rotated_rules(configuration):
            first_provider, *others = rule["providers"]
            del _local_keys(first_provider)[1:]
            rule["providers"] = [first_provider, *(other for other in others if not _local_keys(other))]
        return yaml_writer.dump(configuration)

    def remove_old_key(self) -> None:
        if self._name_path.exists():
            content, kept = self._path.read_bytes(), self.kept_configuration().encode()
            if content != kept:
                encryption_keys.retire(self._state, content)
            states.write_atomic(self._path, kept)
            self._name_path.unlink()

    def _read(self) -> dict[str, Any]:
        try:
            configuration = encryption_keys.parse(self._path.read_bytes()) or {}
            _rotated_rules(configuration)
            # YAML aliases would make several rules share one list of keys.
            return dict(json.loads(json.dumps(configuration, default=str)))
        except (KeyError, IndexError, TypeError, AttributeError) as error:
            raise errors.StateError(
                f"{self._path} is not a valid EncryptionConfiguration", hint="restore it from a backup"
            ) from error

    def _write(self, configuration: dict[str, Any]) -> None:
        states.write_atomic(self._path, yaml_writer.dump(configuration))
