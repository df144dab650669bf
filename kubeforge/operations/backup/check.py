"""Verifies and describes a backup without a cluster."""

from __future__ import annotations

from collections.abc import Iterator

import yaml

from control_plane.lib.datastore_files import archive, encryption_at_rest, entries
from kubeforge.operations.backup import restore_preparation
from kubeforge.state import encryption

_CONFIGURATION = "/registry/configmaps/kube-system/kubeadm-config"
_LEASES = "/registry/leases/"


def describe(found: restore_preparation.Contents) -> Iterator[str]:
    """Yield a human-readable summary.

    Raises: contents.InvalidBackup or errors.StateError if the backup's keys do not decrypt its Secrets.
    """
    try:
        manifest = found.backup.manifest or _manifest(found)
    except (entries.Damaged, KeyError, TypeError, yaml.YAMLError):
        manifest = archive.Manifest()  # not a KubeForge cluster
    by = f", by KubeForge {manifest.release}" if manifest.release else ""
    name, time = manifest.cluster or "without a name", manifest.time or "undated"
    yield f"{found.file} is intact: cluster {name}, {time}{by}"
    count = sealed = 0
    for _, value in found.found:
        count += 1
        sealed += value.startswith(encryption_at_rest.ENCRYPTED_PREFIX)
    yield f"{count} objects from the datastore {entries.kind(found.backup.data)}"
    yield _secrets(found, sealed)


def _manifest(found: restore_preparation.Contents) -> archive.Manifest:
    """Derive a manifest from the objects of a bare datastore snapshot."""
    plain = {
        key: value
        for key, value in found.found
        if (key == _CONFIGURATION or key.startswith(_LEASES))
        and not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX)
    }
    name = ""
    if configuration := plain.pop(_CONFIGURATION, b""):
        name = yaml.safe_load(entries.decode(configuration)["data"]["ClusterConfiguration"])["clusterName"]
    times = [(entries.decode(value).get("spec") or {}).get("renewTime") or "" for value in plain.values()]
    return archive.Manifest(cluster=name, time=max(times, default="").partition(".")[0])


def _secrets(found: restore_preparation.Contents, sealed: int) -> str:
    if not sealed:
        return "Nothing in it is encrypted"
    if not found.backup.keys:
        told = f"{sealed} objects are encrypted, and the backup does not contain their keys"
        return f"{told}; keep the cluster's state directory too"
    if not encryption.passphrase():
        return (
            f"{sealed} objects are encrypted, and the backup contains their keys, protected by a "
            f"passphrase. To test the keys, {encryption.HINT}"
        )
    keys = found.keys()
    closed = sum(keys.open(key, value) is None for key, value in found.found)
    if closed:
        raise restore_preparation.InvalidBackup(
            f"{closed} of {sealed} encrypted objects cannot be decrypted with the backup's keys"
        )
    return f"{sealed} objects are encrypted, and can be decrypted with the keys in the backup"
