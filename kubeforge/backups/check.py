"""Verifies and describes a backup without a cluster."""

from collections.abc import Iterator

import yaml

from control_plane.api import meta, yaml_merges
from control_plane.lib.datastore_files import archive, encryption_at_rest, entries, keys
from kubeforge.backups import restore_preparation
from kubeforge.objects import manifests
from kubeforge.state import encryption

_KUBEADM_CONFIG_KEY = "/registry/configmaps/kube-system/kubeadm-config"
_SECRETS = "/registry/secrets/"
_BINDINGS = "/registry/clusterrolebindings/"
_LEASES = "/registry/leases/"


def describe_backup(
    backup: restore_preparation.Contents, cluster_keys: keys.Keys | None = None
) -> Iterator[str]:
    """Yield a human-readable summary. `cluster_keys` are those of the state directory, if there is one.

    Raises: contents.InvalidBackup or errors.StateError if the backup's keys do not decrypt its Secrets.
    """
    try:
        manifest = backup.backup.manifest or _manifest_from_snapshot(backup)
    except entries.Damaged, KeyError, TypeError, yaml.YAMLError:
        manifest = archive.Manifest()  # not a KubeForge cluster
    if backup.backup.manifest and _is_uninstalled(backup):
        raise restore_preparation.InvalidBackup(
            f"{backup.file} comes from a datastore that had started empty: it has none of the objects that "
            "kubeforge up creates",
            hint="choose an earlier backup from: kubeforge backup --list",
        )
    release_text = f", by KubeForge {manifest.release}" if manifest.release else ""
    name, backup_time = manifest.cluster or "without a name", manifest.time or "undated"
    yield f"{backup.file} is intact: cluster {name}, {backup_time}{release_text}"
    count = encrypted_count = 0
    for _, value in backup.found:
        count += 1
        encrypted_count += value.startswith(encryption_at_rest.ENCRYPTED_PREFIX)
    yield f"{count} objects from the datastore {entries.datastore_kind(backup.backup.data)}"
    yield _describe_encryption(backup, encrypted_count, cluster_keys)


def _is_uninstalled(backup: restore_preparation.Contents) -> bool:
    """Return whether the backup has an API server's default objects, but no Secret and no installation."""
    label, owner = manifests.MANAGED_BY_LABEL
    has_bindings = False
    for key, value in backup.found:
        if key == _KUBEADM_CONFIG_KEY or key.startswith(_SECRETS):
            return False
        if key.startswith(_BINDINGS) and not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
            has_bindings = True
            if meta.labels_of(entries.decode(value)).get(label) == owner:
                return False
    return has_bindings


def _manifest_from_snapshot(backup: restore_preparation.Contents) -> archive.Manifest:
    """Derive a manifest from the objects of a bare datastore snapshot."""
    unencrypted_values = {
        key: value
        for key, value in backup.found
        if (key == _KUBEADM_CONFIG_KEY or key.startswith(_LEASES))
        and not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX)
    }
    name = ""
    if configuration := unencrypted_values.pop(_KUBEADM_CONFIG_KEY, b""):
        name = yaml_merges.safe_load(entries.decode(configuration)["data"]["ClusterConfiguration"])[
            "clusterName"
        ]
    renew_times = [
        (entries.decode(value).get("spec") or {}).get("renewTime") or ""
        for value in unencrypted_values.values()
    ]
    return archive.Manifest(cluster=name, time=max(renew_times, default="").partition(".")[0])


def _describe_encryption(
    backup: restore_preparation.Contents, encrypted_count: int, cluster_keys: keys.Keys | None = None
) -> str:
    if not encrypted_count:
        return "Nothing in it is encrypted"
    if not backup.backup.keys:
        message = f"{encrypted_count} objects are encrypted, and the backup does not contain their keys"
        if cluster_keys is None:
            return f"{message}; keep the cluster's state directory too"
        if missing := cluster_keys.undecryptable(backup.found):
            return f"{message}. The keys in this state directory do not decrypt {len(missing)} of them"
        if any(value.startswith(keys.KMS_PREFIX) for _, value in backup.found):
            return f"{message}. They need the cluster's KMS plugin and the state directory, so keep both"
        return f"{message}. They can be decrypted with the keys in the state directory, so keep that too"
    if not encryption.read_passphrase():
        return (
            f"{encrypted_count} objects are encrypted, and the backup contains their keys, protected by a "
            f"passphrase. To test the keys, {encryption.HINT}"
        )
    undecryptable_count = len(backup.keys().undecryptable(backup.found))
    if undecryptable_count:
        raise restore_preparation.InvalidBackup(
            f"{undecryptable_count} of {encrypted_count} encrypted "
            "objects cannot be decrypted with the backup's keys"
        )
    if kms_count := sum(value.startswith(keys.KMS_PREFIX) for _, value in backup.found):
        return (
            f"{encrypted_count} objects are encrypted. {kms_count} of them need the cluster's KMS plugin, "
            "and the others can be decrypted with the keys in the backup"
        )
    return f"{encrypted_count} objects are encrypted, and can be decrypted with the keys in the backup"
