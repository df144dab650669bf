"""The key and the API server configuration for encrypting Secrets at rest.

Every configuration can read what any other wrote, so changing the setting never makes data unreadable. A
running cluster's first configuration still writes plain text, because an API server without the key could not
read the others' writes. `up` enables encryption in a second rollout.

During a rotation there are two keys, and the first encrypts; see `kubeforge.pki.rotation`.

Source: kubernetes.io/docs/tasks/administer-cluster/encrypt-data.
"""

import base64
import re
import secrets
from collections.abc import Sequence

import msgspec
import yaml

KEY_PATH = "encryption.key"
PROVIDERS = ("aescbc", "secretbox")
_KEY_SIZE = 32
_FIRST_KEY_NAME = "key1"


class Key(msgspec.Struct, frozen=True):
    """An encryption key. Stored values refer to it by name."""

    secret: str
    name: str = _FIRST_KEY_NAME

    @property
    def rotation_number(self) -> int:
        """Its place in the order of rotations. An adopted cluster's key may have any name."""
        digits = self.name.removeprefix("key")
        return int(digits) if digits.isdecimal() else 0


def generate_key(name: str = _FIRST_KEY_NAME) -> Key:
    return Key(base64.b64encode(secrets.token_bytes(_KEY_SIZE)).decode(), name)


def read(text: str) -> tuple[Key, ...]:
    """Parse the key file. Each line has a secret and a name, which the cluster's first key omits.

    Raises: ValueError.
    """
    keys = tuple(Key(*line.split()) for line in text.splitlines() if line.strip())
    if not keys or any(len(base64.b64decode(key.secret, validate=True)) != _KEY_SIZE for key in keys):
        raise ValueError("expected a base64-encoded key of 32 bytes")
    return keys


def write(keys: Sequence[Key]) -> str:
    return "".join(
        f"{key.secret}\n" if key.name == _FIRST_KEY_NAME else f"{key.secret} {key.name}\n" for key in keys
    )


def is_encrypting(config: str) -> bool:
    """Return whether a configuration from `render` encrypts what is written, whichever keys it has."""
    return re.search(r"providers:\s+- identity:", config) is None


def render(keys: Sequence[Key], first: str) -> str:
    """Return the EncryptionConfiguration. `first` is the provider that writes, or `none`."""
    provider_config = {"keys": [{"name": key.name, "secret": key.secret} for key in keys]}
    readers: list[dict[str, object]] = [{name: provider_config} for name in PROVIDERS if name != first]
    providers: list[dict[str, object]] = [{first: provider_config}, *readers, {"identity": {}}]
    if first == "none":
        providers = [{"identity": {}}, *readers]
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": providers}],
    }

    class Dumper(yaml.SafeDumper):
        """Writes repeated values in full instead of as YAML aliases."""

        def ignore_aliases(self, data: object) -> bool:
            return True

    return yaml.dump(config, Dumper=Dumper, sort_keys=False)
