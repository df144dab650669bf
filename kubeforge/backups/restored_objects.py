"""Adapts a backup's objects to the cluster that restores it. No I/O.

Records of API servers and machines that no longer exist are removed from any backup. If the CA differs, the
backup is from another cluster, whose machines, tokens and component Leases are also invalid here.
"""

import base64
import ipaddress
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from control_plane.api.meta import Object
from control_plane.api.node_credentials import Revocation
from control_plane.component_base import sole_instance
from control_plane.lib.datastore_files import encryption_at_rest, entries, keys
from control_plane.lib.datastore_files.keys import Keys
from kubeforge.backups import restored_access, restored_network, restored_services, restored_volumes
from kubeforge.backups import restored_nodes as nodes
from kubeforge.config import families

type Entry = tuple[str, bytes]
_ROOT_CA: Final = "kube-root-ca.crt"
_ROOT_CA_KEY: Final = f"/registry/configmaps/kube-system/{_ROOT_CA}"
_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_KMS: Final = encryption_at_rest.ENCRYPTED_PREFIX + b"kms:"
_API_SERVERS: Final = ("/registry/masterleases/", "/registry/leases/kube-system/apiserver-")
_OLD_CLUSTER_ONLY: Final = (
    "/registry/leases/kube-node-lease/",
    "/registry/csinodes/",
    "/registry/volumeattachments/",
    # API servers add their CAs to those already listed.
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
)
"""Objects that are dropped from another cluster's backup. Their owners recreate them."""
_OWN_LEASES: Final = frozenset(
    f"/registry/leases/kube-system/{name}"
    for name in ("kube-controller-manager", "kube-scheduler", "cloud-controller-manager")
)
"""Held by processes of the old cluster, which the new ones would wait for. Users' Leases stay."""
_USUAL_LEASE_SECONDS: Final = 15
_API_SERVICE: Final = "/registry/services/specs/default/kubernetes"
_NODES: Final = "/registry/minions/"
_CREDENTIAL: Final = "kubeforge.io/credential"
"""The label on records of user tokens, which the old cluster signed."""
_CA_BUNDLE_PARENTS: Final = frozenset({"spec", "conversion", "webhook", "webhooks", "clientConfig"})
"""The fields that lead to a `caBundle`. A CRD's schema may use that name for anything."""


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """The target cluster: its CA certificates (PEM), node names and encryption keys.

    By node name, `live` has the Nodes before the restore, if the API could be asked, and `taints` those of
    the inventory. `custom_encryption` means that the API servers use the user's own EncryptionConfiguration.
    `revocations` come from the state, and `gateways` are the nodes to which the gateway is confined.
    `service_ranges` and `network` show whether a backup of this cluster is from before a migration.
    """

    authority: str
    nodes: frozenset[str]
    pod_cidr: families.Network
    service_cidr: families.Network
    keys: Keys
    live: Mapping[str, Object] = {}
    taints: Mapping[str, Sequence[Mapping[str, str]]] = {}
    custom_encryption: bool = False
    has_volume_backups: bool = False
    all_pod_cidrs: tuple[families.Network, ...] = ()
    revocations: Mapping[str, Revocation] = {}
    gateways: Sequence[str] | None = None
    service_ranges: restored_services.Ranges | None = None
    network: restored_network.Network | None = None
    is_migrating: bool = False

    def encrypt(self, original: Entry, key: str, plaintext: bytes) -> bytes:
        """Encrypt a changed object. With a custom configuration, it keeps the key of `original`."""
        value = self.keys.encrypt_like(original, key, plaintext) if self.custom_encryption else None
        return value or self.keys.encrypt(key, plaintext)


class Adaptation(msgspec.Struct, frozen=True, kw_only=True):
    """The result of adapting a backup.

    `changes` maps keys to new values, or to None for deletion. `unreadable` lists entries that no key
    decrypts. `problems` prevent the restore, and `notes` tell users what will differ.
    """

    changes: dict[str, bytes | None]
    unreadable: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    foreign: bool = False
    notes: tuple[str, ...] = ()


def split_certificates(text: str) -> tuple[str, ...]:
    return tuple(_CERTIFICATE.findall(text))


def _decrypt(key: str, value: bytes, candidates: Sequence[keys.Keys]) -> bytes | None:
    if not value.startswith(encryption_at_rest.ENCRYPTED_PREFIX):
        return value
    return next((plaintext for candidate in candidates if (plaintext := candidate.decrypt(key, value))), None)


def _read_object(stored: entries.Entries, key: str, candidates: Sequence[keys.Keys]) -> Object | None:
    """Return the object at `key`, or None if it is missing or cannot be decrypted."""
    plaintext = next((_decrypt(key, value, candidates) for name, value in stored if name == key), None)
    return entries.decode(plaintext) if plaintext else None


def ca_certificates(stored: entries.Entries, candidates: Sequence[keys.Keys] = ()) -> tuple[str, ...]:
    """Return the CA certificates of the backup's cluster, or none if they cannot be decrypted."""
    config_map = _read_object(stored, _ROOT_CA_KEY, candidates)
    return split_certificates(config_map["data"]["ca.crt"]) if config_map else ()


def adapt_backup(stored: entries.Entries, target: Cluster, old: keys.Keys) -> Adaptation:
    """Return what has to be changed in the data of a backup; `old` are the keys that came with it.

    Raises: entries.Damaged.
    """
    candidates = (target.keys, old)
    adapter = _Adapter(target, ca_certificates(stored, candidates))
    changes: dict[str, bytes | None] = {}
    unreadable_keys: list[str] = []
    encrypted_by_kms: list[str] = []
    node_entry: Entry = (_NODES, b"")
    config_map_entry: Entry = (_ROOT_CA_KEY, b"")
    networking: dict[str, tuple[Entry, bytes]] = {}
    for entry in stored:
        key, value = entry
        if key.startswith(restored_access.CONFIG_MAPS):
            config_map_entry = entry
        if key.startswith(_NODES):
            node_entry = entry
        if adapter.is_obsolete(key):
            changes[key] = None
            continue
        plaintext = target.keys.decrypt(key, value)
        has_old_key = plaintext is None
        is_plain_secret = plaintext == value and key.startswith(restored_access.SECRETS)
        if plaintext is None:
            plaintext = old.decrypt(key, value)
        if plaintext is None:
            (encrypted_by_kms if value.startswith(_KMS) else unreadable_keys).append(key)
        elif (new_value := adapter.adapt_value(key, plaintext)) is None:
            changes[key] = None
        elif new_value != plaintext or has_old_key:
            changes[key] = target.encrypt(entry, key, new_value)
        elif is_plain_secret and (encrypted := target.encrypt(entry, key, value)) != value:
            changes[key] = encrypted  # The backup is from before the cluster encrypted its Secrets.
        if plaintext and key.startswith((*restored_services.PREFIXES, *restored_network.PREFIXES)):
            networking[key] = (entry, plaintext)
    problems = list(_compatibility_problems(stored, target, candidates))
    if not adapter.is_other_cluster:
        objects = {key: entries.decode(plaintext) for key, (_, plaintext) in networking.items()}
        moved, notes = (
            restored_services.adapt(objects, target.service_ranges) if target.service_ranges else ({}, [])
        )
        adapter.notes += notes
        changes |= _encode_changes(moved, networking, target)
        problems = [] if _API_SERVICE in moved else problems
        if target.network and not any(
            key.startswith(restored_network.PREFIXES) for key in (*unreadable_keys, *encrypted_by_kms)
        ):
            problems += restored_network.problems(objects, target.network)
    encrypted_keys = (*unreadable_keys, *encrypted_by_kms)
    # A node that had to register again could get a podCIDR other than the one that its machine uses.
    # If Nodes cannot be decrypted here, the API server may reject unencrypted ones, so none is added.
    if not any(key.startswith(_NODES) for key in encrypted_keys):
        for name in target.nodes & target.live.keys() - adapter.restored_nodes:
            node = entries.encode(nodes.to_stored_form(target.live[name]), b"\n")
            changes[_NODES + name] = target.encrypt(node_entry, _NODES + name, node)
    if target.revocations and any(key.startswith(restored_access.CONFIG_MAPS) for key in encrypted_keys):
        adapter.notes.append(restored_access.UNWRITTEN_REVOCATIONS)
    elif target.revocations and not adapter.has_revocations:
        key, record = restored_access.REVOCATIONS_KEY, restored_access.new_record(target.revocations)
        changes[key] = target.encrypt(config_map_entry, key, entries.encode(record, b"\n"))
    adapter.notes += _undecryptable_warnings(encrypted_keys)
    if adapter.removed_nodes:
        adapter.notes.append(
            "omitted with their pods, because they are not in "
            f"the inventory: {', '.join(adapter.removed_nodes)}"
        )
    adapter.notes += restored_volumes.node_local_volume_warnings(
        adapter.persistent_volumes,
        target.nodes,
        foreign=adapter.is_other_cluster,
        restores_copies=target.has_volume_backups,
    )
    return Adaptation(
        notes=tuple(adapter.notes),
        changes=changes,
        unreadable=tuple(unreadable_keys),
        problems=tuple(problems),
        foreign=adapter.is_other_cluster,
    )


def _encode_changes(
    changed: Mapping[str, Object | None], originals: Mapping[str, tuple[Entry, bytes]], target: Cluster
) -> dict[str, bytes | None]:
    """Return the values to store. A new object is stored like another one of its resource."""
    examples = {key.split("/")[2]: original for key, original in originals.items()}
    values: dict[str, bytes | None] = dict.fromkeys(changed)
    for key, obj in changed.items():
        if obj is not None:
            entry, plaintext = originals.get(key) or examples[key.split("/")[2]]
            values[key] = target.encrypt(entry, key, entries.encode(obj, plaintext))
    return values


def _undecryptable_warnings(encrypted_keys: Sequence[str]) -> Iterable[str]:
    """Yield warnings about the entries that no available key decrypts."""
    if encrypted_keys:
        resources = {"nodes" if key.startswith(_NODES) else key.split("/")[2] for key in encrypted_keys}
        yield (
            "these resources have objects that restore cannot decrypt, so it does not check or adapt them: "
            + ", ".join(sorted(resources))
        )
    if _ROOT_CA_KEY in encrypted_keys:
        yield (
            "the backup's CA certificate is encrypted, so the backup is treated as this cluster's; "
            "for another cluster's backup, pass its encryption configuration with --keys"
        )


def _compatibility_problems(
    stored_entries: entries.Entries, target: Cluster, candidates: Sequence[keys.Keys]
) -> Iterable[str]:
    service = _read_object(stored_entries, _API_SERVICE, candidates)
    address = service["spec"].get("clusterIP", "") if service else ""
    if address and ipaddress.ip_address(address) not in target.service_cidr:
        yield (
            f"its Services have addresses like {address}, but this cluster's service_cidr is "
            f"{target.service_cidr}"
        )


class _Adapter:
    def __init__(self, target: Cluster, before: tuple[str, ...]) -> None:
        self._target_cluster = target
        self._old_ca_certificates = before
        self._new_ca_certificates = split_certificates(target.authority)
        self.is_other_cluster = bool(before) and not set(before) & set(self._new_ca_certificates)
        self.notes: list[str] = []
        self.removed_nodes: list[str] = []
        self.persistent_volumes: list[Object] = []
        self.restored_nodes: set[str] = set()
        self.has_revocations = False
        self._adapters_by_key_prefix: dict[str, Callable[[Object], Object | None]] = {
            "/registry/pods/": self._adapt_pod,
            "/registry/persistentvolumes/": self._collect_volume,
            _NODES: self._adapt_node,
            restored_access.REVOCATIONS_KEY: self._adapt_access_record,
            restored_access.MACHINES_KEY: self._adapt_access_record,
            **dict.fromkeys(_OWN_LEASES, _shorten_lease),
        }
        if not self.is_other_cluster:
            self._adapters_by_key_prefix[restored_access.TOKENS_PREFIX] = restored_access.without_own_token
        if self.is_other_cluster:
            self._adapters_by_key_prefix |= {
                "/registry/configmaps/": self._adapt_config_map,
                "/registry/secrets/": self._adapt_secret,
                "/registry/apiregistration.k8s.io/apiservices/": self._adapt_ca_bundles,
                "/registry/apiextensions.k8s.io/customresourcedefinitions/": self._adapt_ca_bundles,
                "/registry/validatingwebhookconfigurations/": self._adapt_ca_bundles,
                "/registry/mutatingwebhookconfigurations/": self._adapt_ca_bundles,
            }

    def is_obsolete(self, key: str) -> bool:
        """Return whether an entry is deleted whatever its value is."""
        return key.startswith(_API_SERVERS) or (
            self.is_other_cluster and (key.startswith(_OLD_CLUSTER_ONLY) or key in _OWN_LEASES)
        )

    def adapt_value(self, key: str, plaintext: bytes) -> bytes | None:
        """Return an entry's value for this cluster, or None to delete it."""
        rule = next(
            (rule for prefix, rule in self._adapters_by_key_prefix.items() if key.startswith(prefix)), None
        )
        if rule is None:
            return plaintext
        obj = entries.decode(plaintext)
        new_obj = rule(obj)
        if new_obj is None:
            return None
        return plaintext if new_obj is obj else entries.encode(new_obj, plaintext)

    def _adapt_pod(self, pod: Object) -> Object | None:
        node = pod["spec"].get("nodeName")
        return None if node and node not in self._target_cluster.nodes else pod

    def _collect_volume(self, volume: Object) -> Object:
        self.persistent_volumes.append(volume)
        return volume

    def _adapt_node(self, node: Object) -> Object | None:
        name, target = node["metadata"]["name"], self._target_cluster
        if name not in target.nodes:
            self.removed_nodes.append(name)
            return None
        self.restored_nodes.add(name)
        if not self.is_other_cluster:
            node = node if target.is_migrating else nodes.without_migration_cordon(node)
            return nodes.restore_for_same_cluster(node, target.live.get(name), target.all_pod_cidrs)
        new_obj = nodes.restore_for_other_cluster(
            node, target.live.get(name), target.taints.get(name), target.pod_cidr
        )
        self.notes += nodes.dropped_node_settings(node, new_obj)
        return new_obj

    def _adapt_access_record(self, config_map: Object) -> Object:
        key, target = restored_access.CONFIG_MAPS + config_map["metadata"]["name"], self._target_cluster
        if key == restored_access.MACHINES_KEY:
            return restored_access.with_gateways(config_map, target.gateways)
        if key != restored_access.REVOCATIONS_KEY:
            return config_map
        self.has_revocations = True
        return restored_access.with_revocations(
            config_map, target.revocations, is_other_cluster=self.is_other_cluster
        )

    def _adapt_config_map(self, config_map: Object) -> Object | None:
        if _CREDENTIAL in (config_map["metadata"].get("labels") or {}):
            return None
        if config_map["metadata"]["name"] != _ROOT_CA:
            return config_map
        return {**config_map, "data": {"ca.crt": self._target_cluster.authority}}

    def _adapt_secret(self, secret: Object) -> Object | None:
        if secret.get("type") == "bootstrap.kubernetes.io/token":
            return None
        if secret.get("type") != "kubernetes.io/service-account-token":
            return secret
        # The controller fills in what is missing, signed with this cluster's key.
        data = secret.get("data") or {}
        return {**secret, "data": {name: data[name] for name in data if name not in ("token", "ca.crt")}}

    def _adapt_ca_bundles(self, obj: Object) -> Object:
        new_obj = self._with_updated_ca_bundles(obj)
        return obj if new_obj == obj else dict(new_obj)

    def _with_updated_ca_bundles(self, value: Any) -> Any:
        if isinstance(value, dict):
            if bundle := value.get("caBundle"):
                return value | {"caBundle": self._add_new_ca_to_bundle(bundle)}
            parents = value.keys() & _CA_BUNDLE_PARENTS
            return value | {name: self._with_updated_ca_bundles(value[name]) for name in parents}
        return [self._with_updated_ca_bundles(item) for item in value] if isinstance(value, list) else value

    def _add_new_ca_to_bundle(self, bundle: str) -> str:
        """Add the new CA to a bundle that has the old one, which still signs certificates in Secrets."""
        bundled_certs = split_certificates(base64.b64decode(bundle).decode(errors="replace"))
        if not set(bundled_certs) & set(self._old_ca_certificates):
            return bundle
        return base64.b64encode("\n".join((*self._new_ca_certificates, *bundled_certs, "")).encode()).decode()


def _shorten_lease(lease: Object) -> Object:
    """A replaced machine must not wait for the long Lease of a cluster's only control-plane machine."""
    spec = lease.get("spec") or {}
    if spec.get("leaseDurationSeconds") != sole_instance.LEASE_SECONDS:
        return lease
    return lease | {"spec": spec | {"leaseDurationSeconds": _USUAL_LEASE_SECONDS}}
