"""Reads one namespace from a backup, in one pass that decodes nothing else."""

from collections.abc import Iterator, Mapping

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.lib.datastore_files import entries, keys
from kubeforge import errors
from kubeforge.addons.objects import Key
from kubeforge.backups import restored_objects
from kubeforge.backups.partial import model, references
from kubeforge.backups.restore_preparation import Contents

_ROOT_CA = "/registry/configmaps/kube-system/kube-root-ca.crt"
_SHARED_KINDS = (
    *("PersistentVolume", "CustomResourceDefinition", "StorageClass", "VolumeAttributesClass"),
    *("PriorityClass", "RuntimeClass", "IngressClass", "ClusterRole", "ClusterRoleBinding"),
)
_PREFIXES: Mapping[model.Kind, str] = {
    (references.GATEWAY_API, "GatewayClass"): f"/registry/{references.GATEWAY_API}/gatewayclasses/",
    **{
        kind: f"/registry/{resource.storage_prefix}/"
        for kind, resource in model.BUILTIN.items()
        if resource.kind in _SHARED_KINDS
    },
}


class _Decoder:
    """Asks for the passphrase only if a value needs the backup's own keys."""

    def __init__(self, contents: Contents, known: keys.Keys) -> None:
        self._contents, self.keys, self._has_asked = contents, known, False
        self.error = ""

    def decode(self, key: str, value: bytes) -> Object | None:
        if (plaintext := self.keys.decrypt(key, value)) is None and not self._has_asked:
            self._has_asked = True
            try:
                self.keys = self.keys.also_reading(self._contents.keys())
            except errors.StateError as error:
                self.error = error.message
            plaintext = self.keys.decrypt(key, value)
        return None if plaintext is None else entries.decode(plaintext)


def read(contents: Contents, namespace: str, known: keys.Keys, authority: str) -> model.Saved:
    """Return a namespace's objects. `known` are this cluster's keys, and `authority` is its CA.

    Raises: entries.Damaged.
    """
    own, others = dict[str, bytes](), dict[str, bytes]()
    part, itself, prefixes = (
        f"/{namespace}/",
        f"/registry/namespaces/{namespace}",
        (*_PREFIXES.values(), _ROOT_CA),
    )
    for key, value in contents.found:
        if key == itself or (part in key and key.split("/")[-2] == namespace):
            own[key] = value
        if key.startswith(prefixes):
            others[key] = value
    decoder, objects, unreadable = _Decoder(contents, known), dict[Key, Object](), list[str]()
    plurals = dict[model.Kind, str]()
    for key, value in own.items() if itself in own else ():
        if key.startswith("/registry/events/"):
            continue
        if (obj := decoder.decode(key, value)) is None:
            unreadable.append(key)
        elif key == itself or meta.namespace_of(obj) == namespace:  # A resource may have the same name.
            objects[model.key_of(obj)] = obj
            plurals[model.kind_of(model.key_of(obj))] = key.split("/")[-3]
    shared = _read_shared(objects, plurals, others, decoder, namespace)
    root_ca = [(_ROOT_CA, others[_ROOT_CA])] if _ROOT_CA in others else []
    cas, manifest = set(restored_objects.ca_certificates(root_ca, [decoder.keys])), contents.backup.manifest
    return model.Saved(
        file=contents.file,
        time=meta.parse_time(manifest.time) if manifest and manifest.time else None,
        is_foreign=cas.isdisjoint(restored_objects.split_certificates(authority)),
        objects=objects,
        shared=shared,
        aliases={kind: frozenset(_aliases(kind, plural, shared)) for kind, plural in plurals.items()},
        unreadable=tuple(unreadable),
        key_error=decoder.error,
    )


def _read_shared(
    objects: Mapping[Key, Object],
    plurals: Mapping[model.Kind, str],
    stored: Mapping[str, bytes],
    decoder: _Decoder,
    namespace: str,
) -> dict[Key, Object]:
    wanted = {
        model.key_for(model.CRD, f"{plurals[model.kind_of(key)]}.{key.group}")
        for key in filter(model.is_custom, objects)
    }
    for key, obj in objects.items():
        wanted |= references.cluster_objects(obj)
        if model.kind_of(key) == model.PVC and obj["spec"].get("volumeName"):
            wanted.add(model.key_for(model.PV, obj["spec"]["volumeName"]))
    shared, bindings = dict[Key, Object](), _PREFIXES[references.CLUSTER_ROLE_BINDING]
    for path, value in stored.items() if objects else ():
        if path.startswith(bindings) and namespace.encode() in (decoder.keys.decrypt(path, value) or b""):
            binding = decoder.decode(path, value) or {}
            if references.service_accounts(binding, namespace):
                shared[model.key_of(binding)] = binding
                wanted |= references.cluster_objects(binding)
    for key in wanted:
        path = _PREFIXES[model.kind_of(key)] + key.name
        if path in stored and (found := decoder.decode(path, stored[path])):
            shared[key] = found
    return shared


def _aliases(kind: model.Kind, plural: str, shared: Mapping[Key, Object]) -> Iterator[str]:
    if resource := model.BUILTIN.get(kind):
        names = [resource.resource, *resource.short_names]
    else:
        crd = shared.get(model.key_for(model.CRD, f"{plural}.{kind[0]}"))
        names = [plural, *((crd["spec"]["names"].get("shortNames") or ()) if crd else ())]
    for name in (kind[1].lower(), *names):
        yield from (name, f"{name}.{kind[0]}")
