"""Opens and verifies a backup, and adapts it to the cluster that restores it."""

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from control_plane.api import node_credentials
from control_plane.api.meta import Object
from control_plane.lib.datastore_files import archive, entries, keys
from kubeforge import errors
from kubeforge.backups import restored_credentials, restored_network, restored_objects, restored_services
from kubeforge.backups.carry import plan as carry
from kubeforge.config import families, network_plugins
from kubeforge.inventory import model, node_cidrs
from kubeforge.objects.service_ips import targets
from kubeforge.state import encryption, encryption_keys, revocations
from kubeforge.state import local as states

NO_KEYS = keys.Keys("")


class Contents(msgspec.Struct, frozen=True):
    """An open backup and its entries. `file` is its name in messages."""

    file: str
    backup: archive.Backup
    found: entries.Entries

    def keys(self) -> keys.Keys:
        """Return the backup's encryption keys.

        Raises: errors.StateError if the passphrase is missing or wrong.
        """
        if not self.backup.keys:
            return NO_KEYS
        return keys.Keys(encryption.decrypt(self.backup.keys, encryption.read_passphrase()).decode())


class InvalidBackup(errors.ConvergeError):
    """The file cannot be restored; nothing was touched."""


@contextlib.contextmanager
def open_backup(file: Path, name: str = "") -> Iterator[Contents]:
    """Open a backup. `name` is its name in messages.

    Raises: InvalidBackup.
    """
    name = name or str(file)
    try:
        with contextlib.ExitStack() as stack:
            try:
                backup = stack.enter_context(archive.open_backup(file))
                stored_entries = stack.enter_context(entries.open_datastore(backup.data))
            except OSError as error:
                raise InvalidBackup(
                    f"{name} cannot be read: {error.strerror}",
                    hint=(
                        f"it is unpacked in {archive.scratch_directory()}; "
                        "set TMPDIR to use another directory"
                    ),
                ) from error
            yield Contents(name, backup, stored_entries)
    except entries.Damaged as error:  # entries are read lazily, so damage can appear later
        raise InvalidBackup(f"{name} is not an intact backup: {error}", hint="use another backup") from error


def verify_backup(file: Path, name: str) -> None:
    """Check a backup's checksums and read every object in it.

    Raises: InvalidBackup.
    """
    with open_backup(file, name) as backup:
        if not sum(1 for _ in backup.found):
            raise InvalidBackup(
                f"{name} contains no objects", hint="check the datastore with: kubeforge status"
            )


def parse_keys(content: bytes) -> keys.Keys:
    """Raises: errors.StateError unless `content` is an EncryptionConfiguration, or empty."""
    try:
        return keys.Keys(content.decode())
    except ValueError as error:
        raise errors.StateError(f"the encryption configuration cannot be read: {error}") from error


def _service_ranges(inventory: model.Inventory) -> restored_services.Ranges | None:
    settings, migration = inventory.settings, inventory.derived.migration
    if "service-cluster-ip-range" in settings.component_flags.get("kube-apiserver", {}):
        return None
    fixed = {targets.API_SERVICE: settings.service_cidr.first[1]}
    if settings.dns.provider != "external":
        fixed[targets.DNS_SERVICE] = inventory.dns_service_ip
    return restored_services.Ranges(
        service_cidr=settings.service_cidr,
        kept=tuple(network for cidr in settings.extra_service_cidrs for network in cidr.all_networks),
        fixed=fixed,
        external_dns=settings.dns.address if settings.dns.provider == "external" else None,
        keeps_old_ips=migration is not None and (migration.kind, migration.phase) == ("service_cidr", "move"),
    )


def _network(inventory: model.Inventory) -> restored_network.Network:
    settings, migration = inventory.settings, inventory.derived.migration
    other_cidr = inventory.coexisting_values("pod_cidr").get("pod_cidr")
    change = migration if migration and migration.kind == network_plugins.SETTING else None
    return restored_network.Network(
        plugin=settings.network.plugin,
        pod_cidrs=(
            *settings.pod_cidr.all_networks,
            *(families.parse(other_cidr).all_networks if other_cidr else ()),
        ),
        addons=frozenset(addon.name for addon in settings.addons),
        other_plugin=change.other[change.kind] if change else "",
        phase=change.phase if change else "",
    )


def _managed_keys(inventory: model.Inventory, state: states.ClusterState) -> tuple[Path, keys.Keys, bool]:
    """Return the cluster's encryption configuration, its keys, and whether the API servers use another."""
    path = inventory.settings.component_flags.get("kube-apiserver", {}).get("encryption-provider-config", "")
    adopted_path = encryption_keys.adopted_file(state, path) if path else None
    key_file = adopted_path or state.encryption_config_file
    return (
        key_file,
        keys.Keys(key_file.read_text()) if key_file.exists() else NO_KEYS,
        bool(path and not adopted_path),
    )


def plan_adaptation(
    contents: Contents,
    inventory: model.Inventory,
    state: states.ClusterState,
    *,
    given: keys.Keys | None = None,
    without_unreadable: bool = False,
    live: Mapping[str, Object] | None = None,
) -> restored_objects.Adaptation:
    """Return the changes that the backup's data needs for the cluster of `inventory`.

    `given` has the old cluster's keys, and `live` this cluster's Nodes by name.

    Raises: InvalidBackup, errors.StateError.
    """
    return _adapt(contents, inventory, state, given, without_unreadable, live, {})[0]


def plan_restore(
    contents: Contents,
    inventory: model.Inventory,
    state: states.ClusterState,
    present: entries.Entries | None,
    *,
    given: keys.Keys | None = None,
    without_unreadable: bool = False,
    live: Mapping[str, Object] | None = None,
) -> carry.Plan:
    """Like `plan_adaptation`, but also keep what is running or revoked in the datastore's `present` data.

    Raises: InvalidBackup, errors.StateError.
    """
    ciphers = _managed_keys(inventory, state)[1]
    live = live or carry.read_nodes(present or (), ciphers)
    access = restored_credentials.read_present(present, ciphers)
    revoked = access.revocations()
    adaptation, target = _adapt(contents, inventory, state, given, without_unreadable, live, revoked)
    adaptation = restored_credentials.withhold_revoked(contents.found, adaptation, target, access)
    return carry.decide(contents.found, adaptation, target, present)


def _adapt(
    contents: Contents,
    inventory: model.Inventory,
    state: states.ClusterState,
    given: keys.Keys | None,
    without_unreadable: bool,
    live: Mapping[str, Object] | None,
    revoked: Mapping[str, node_credentials.Revocation],
) -> tuple[restored_objects.Adaptation, restored_objects.Cluster]:
    settings = inventory.settings
    store = entries.datastore_kind(contents.backup.data)
    if store != settings.datastore:
        raise InvalidBackup(
            (f"{contents.file} is a backup of {store}, but this cluster's datastore is {settings.datastore}"),
            hint=f"restore it into a cluster with `datastore: {store}`",
        )
    has_custom_encryption = bool(
        settings.component_flags.get("kube-apiserver", {}).get("encryption-provider-config")
    )
    key_file, managed_keys, is_unknown = _managed_keys(inventory, state)
    # Objects keep their keys if the API servers' configuration is unknown, or only a KMS plugin can encrypt.
    keeps_old_keys = is_unknown or (has_custom_encryption and bool(given and managed_keys.writes_with_kms))
    target = restored_objects.Cluster(
        authority=(state.pki_dir / "ca.crt").read_text(),
        nodes=frozenset(machine.name for machine in inventory.cluster),
        pod_cidr=settings.pod_cidr.first,
        all_pod_cidrs=settings.pod_cidr.all_networks if node_cidrs.are_in_pod_cidr(settings) else (),
        service_cidr=settings.service_cidr.first,
        keys=given if keeps_old_keys and given else managed_keys,
        custom_encryption=has_custom_encryption,
        has_volume_backups=settings.backup.volumes,
        live=live or {},
        revocations=node_credentials.merge_revocations(revocations.read(state), revoked),
        gateways=inventory.confined_gateways,
        taints={machine.name: inventory.node_taints(machine) for machine in inventory.cluster},
        service_ranges=_service_ranges(inventory),
        network=_network(inventory),
        is_migrating=inventory.derived.migration is not None,
    )
    old_keys = given or NO_KEYS
    if not (keeps_old_keys or managed_keys.writes_with_kms):
        old_keys = old_keys.also_reading(parse_keys(encryption_keys.read_with_retired(state)))
    try:
        adaptation = restored_objects.adapt_backup(contents.found, target, old_keys)
        if adaptation.unreadable and not given and contents.backup.keys and not managed_keys.writes_with_kms:
            adaptation = restored_objects.adapt_backup(contents.found, target, contents.keys())
    except entries.Damaged as error:
        raise InvalidBackup(f"{contents.file} is not a backup of a cluster: {error}") from error
    if adaptation.problems:
        raise InvalidBackup(
            f"{contents.file} cannot be restored into this cluster: {'; '.join(adaptation.problems)}",
            hint="give this cluster the old one's `service_cidr` first"
            if adaptation.foreign
            else f"use a later backup, such as the newest *-migration-*.db in {state.backups_dir}, or first "
            "put the old values back and run kubeforge up, or restore it into a new cluster that has them",
        )
    if keeps_old_keys:
        warnings = list(adaptation.notes)
        if given or adaptation.foreign:
            warnings.append(
                "the file in the API servers' encryption-provider-config flag must contain the keys in "
                + (
                    "the --keys file"
                    if given
                    else f"the old cluster's configuration and {state.encryption_config_file}"
                )
            )
        if without_unreadable:
            warnings.append("--without-unreadable has no effect with a custom encryption-provider-config")
        return msgspec.structs.replace(adaptation, notes=tuple(warnings)), target
    if not adaptation.unreadable:
        return adaptation, target
    if without_unreadable:
        omitted_entries: dict[str, bytes | None] = dict.fromkeys(adaptation.unreadable)
        return msgspec.structs.replace(adaptation, changes={**adaptation.changes, **omitted_entries}), target
    if managed_keys.writes_with_kms:
        raise InvalidBackup(
            f"{len(adaptation.unreadable)} objects in {contents.file} need keys that {key_file} lacks, and "
            "restore cannot encrypt them with its KMS plugin",
            hint="add the old providers to that file after the KMS plugin, and run kubeforge up first; the "
            f"keys from before a rotation are in {encryption_keys.retired_file(state)}",
        )
    raise InvalidBackup(
        (
            f"{len(adaptation.unreadable)} encrypted objects in {contents.file} cannot be read, because the "
            "backup lacks their keys"
        ),
        hint=(
            "pass the old cluster's pki/encryption.yaml or pki/encryption-retired.yaml with --keys, or omit "
            "the objects with --without-unreadable"
        ),
    )
