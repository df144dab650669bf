"""What the administrator asks for, what a backup has, and what the cluster has."""

import datetime
from collections.abc import Mapping

import msgspec

from control_plane.api import meta, scheme
from control_plane.api.meta import Object
from kubeforge.addons.objects import Key

type Kind = tuple[str, str]
"""An API group and a kind."""

NAMESPACE: Kind = ("", "Namespace")
SECRET: Kind = ("", "Secret")
SERVICE: Kind = ("", "Service")
POD: Kind = ("", "Pod")
PVC: Kind = ("", "PersistentVolumeClaim")
PV: Kind = ("", "PersistentVolume")
JOB: Kind = ("batch", "Job")
CRD: Kind = ("apiextensions.k8s.io", "CustomResourceDefinition")
STORAGE_CLASS: Kind = ("storage.k8s.io", "StorageClass")
BUILTIN: Mapping[Kind, scheme.Resource] = {(item.group, item.kind): item for item in scheme.RESOURCES}


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """Restore `names`, such as `secret/db`, or else all of `namespace`, into the namespace `target`.

    Without a `file`, the newest backup that has them is used. `at` chooses the volumes' copies.
    """

    namespace: str
    target: str
    file: str = ""
    names: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    at: str = ""
    keeps_existing: bool = False
    cluster_objects: bool = False
    without_unreadable: bool = False

    @property
    def is_renamed(self) -> bool:
        return self.target != self.namespace


class Saved(msgspec.Struct, frozen=True, kw_only=True):
    """A namespace in a backup: its `objects` with the Namespace, and the `shared` ones that they refer to.

    `aliases` are the names of each kind on a command line. `unreadable` has the storage keys of what no key
    decrypts, and `key_error` says why the backup's own keys were not available.
    """

    file: str
    time: datetime.datetime | None = None
    is_foreign: bool = False
    objects: Mapping[Key, Object] = {}
    shared: Mapping[Key, Object] = {}
    aliases: Mapping[Kind, frozenset[str]] = {}
    unreadable: tuple[str, ...] = ()
    key_error: str = ""

    def matching(self, pattern: str) -> list[Key]:
        """Return the objects that `KIND/NAME` or `KIND` stands for."""
        kind, _, name = pattern.partition("/")
        return [
            key
            for key in self.objects
            if name in ("", key.name) and kind.lower() in self.aliases.get(kind_of(key), ())
        ]

    def pv_of(self, pvc: Object) -> Object | None:
        """Return the PV that a PVC names. See `is_bound` for whether it is the PVC's own."""
        return self.shared.get(key_for(PV, pvc["spec"].get("volumeName") or ""))


class Live(msgspec.Struct, frozen=True, kw_only=True):
    """The target `namespace`, and those of the backup's `objects` and their references that the cluster has.

    `pvs` are all PersistentVolumes, if the backup has PVCs. The API does not serve the `unserved` kinds.
    """

    namespace: Object | None = None
    objects: Mapping[Key, Object] = {}
    pvs: Mapping[str, Object] = {}
    unserved: frozenset[Kind] = frozenset()


def key_for(kind: Kind, name: str) -> Key:
    """Keys have no namespace, so that they are the same in the backup and under another name."""
    return Key(*kind, "", name)


def key_of(obj: Object) -> Key:
    return key_for((str(obj["apiVersion"]).rpartition("/")[0], obj["kind"]), meta.name_of(obj))


def kind_of(key: Key) -> Kind:
    return key.group, key.kind


def owner_key(reference: Mapping[str, object]) -> Key:
    return key_for(
        (str(reference["apiVersion"]).rpartition("/")[0], str(reference["kind"])), str(reference["name"])
    )


def owners_of(obj: Object) -> list[Key]:
    return [owner_key(reference) for reference in meta.owner_references(obj)]


def is_bound(pv: Object, pvc: Object) -> bool:
    """A tenant can write any PV's name into a PVC, so only the PV says whose it is."""
    holder = pv["spec"].get("claimRef") or {}
    is_named = (holder.get("namespace"), holder.get("name")) == tuple(meta.key_of(pvc))
    return is_named and holder.get("uid") in (None, "", meta.uid_of(pvc))


def is_custom(key: Key) -> bool:
    return kind_of(key) not in BUILTIN
