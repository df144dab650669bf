"""Finds the encryption-at-rest keys in the state directory: KubeForge's own, and an adopted cluster's.

A key that a rotation takes from the API servers is retired, never deleted, because backups may need it.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from control_plane.api import yamltext
from kubeforge import yaml_writer
from kubeforge.state import local as states

_MACHINE_PKI_DIRECTORY = "/etc/kubernetes/pki/"
#: API servers before Kubernetes 1.13 used the second name.
_KINDS = ("EncryptionConfiguration", "EncryptionConfig")


def parse(content: bytes) -> dict[str, Any] | None:
    """Return an EncryptionConfiguration, or None if `content` is something else."""
    try:
        document = yamltext.load(content)  # as the API server does
    except ValueError:
        return None
    return document if isinstance(document, dict) and document.get("kind") in _KINDS else None


def files(state: states.ClusterState) -> list[Path]:
    """Return the files with keys. An adopted one comes first, because it overrides KubeForge's own."""
    adopted_paths = (state.pki_dir / name for name in state.adopted_files())
    own_paths = [state.encryption_config_file] if state.encryption_config_file.exists() else []
    return [*(path for path in adopted_paths if parse(path.read_bytes())), *own_paths]


def adopted_file(state: states.ClusterState, machine_path: str) -> Path | None:
    """Return the state's copy of the configuration that the API servers read at `machine_path`."""
    path = state.pki_dir / machine_path.removeprefix(_MACHINE_PKI_DIRECTORY)
    return path if path != state.encryption_config_file and path in files(state) else None


def merge(configurations: Iterable[bytes]) -> bytes:
    """Return one configuration with the keys of all, or nothing without any. A single one is unchanged."""
    contents = list(dict.fromkeys(filter(None, configurations)))
    if len(contents) < 2:
        return b"".join(contents)
    rules = [rule for content in contents for rule in (parse(content) or {}).get("resources") or ()]
    unique_rules = [rule for index, rule in enumerate(rules) if rule not in rules[:index]]
    merged = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": _KINDS[0], "resources": unique_rules}
    return yaml_writer.dump(merged).encode()


def read(state: states.ClusterState) -> bytes:
    """Return one configuration with the keys that are in use, or nothing if there are none."""
    return merge(path.read_bytes() for path in files(state))


def retired_file(state: states.ClusterState) -> Path:
    return state.pki_dir / "encryption-retired.yaml"


def read_retired(state: states.ClusterState) -> bytes:
    """Return one configuration with the retired keys, or nothing if there are none."""
    return retired_file(state).read_bytes() if retired_file(state).exists() else b""


def read_with_retired(state: states.ClusterState) -> bytes:
    """Return one configuration that decrypts any backup of the cluster, and encrypts as the cluster does."""
    return merge((read(state), read_retired(state)))


def retire(state: states.ClusterState, configuration: bytes) -> None:
    """Keep the keys of a configuration, before they are removed from the one that is in use."""
    states.write_atomic(retired_file(state), merge((read_retired(state), configuration)))
