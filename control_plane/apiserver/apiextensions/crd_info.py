"""Parses the parts of a CRD that serving needs. The large schemas are read only on demand."""

import hashlib
from typing import Any

import msgspec

from control_plane.api import meta, scheme
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.registry import version_order

PREFIX = "apiextensions.k8s.io/customresourcedefinitions"
GROUP = "apiextensions.k8s.io"
RESOURCE = "customresourcedefinitions"
CLEANUP_FINALIZER = "customresourcecleanup.apiextensions.k8s.io"

VERBS = ("delete", "deletecollection", "get", "list", "patch", "create", "update", "watch")
_TERMINATING_VERBS = ("delete", "deletecollection", "get", "list", "watch")
_SUBRESOURCE_VERBS = ("get", "patch", "update")


class ScalePaths(msgspec.Struct, frozen=True):
    """The scale subresource's paths, without the leading dot. ``selector`` can be empty."""

    replicas: str
    status_replicas: str
    selector: str = ""


class Version(msgspec.Struct, frozen=True, kw_only=True):
    """One version of a CRD, without its schema."""

    name: str
    served: bool
    storage: bool
    status: bool
    scale: ScalePaths | None
    columns: tuple[Object, ...]
    selectable: tuple[str, ...]
    deprecation: str


class CrdInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A CRD without its schemas. ``fingerprint`` changes when anything relevant to serving does."""

    name: str
    uid: str
    group: str
    plural: str
    singular: str
    kind: str
    list_kind: str
    short_names: tuple[str, ...]
    categories: tuple[str, ...]
    namespaced: bool
    versions: tuple[Version, ...]
    conversion: Object
    preserve_unknown: bool
    names_accepted: bool
    terminating: bool
    fingerprint: bytes

    @property
    def prefix(self) -> str:
        return f"{self.group}/{self.plural}"

    @property
    def storage_version(self) -> str:
        return next(version.name for version in self.versions if version.storage)

    def api_version(self, version: str) -> str:
        return f"{self.group}/{version}"

    def group_version_kind(self, version: str) -> GroupVersionKind:
        return GroupVersionKind(self.group, version, self.kind)

    def resource(self, version: Version) -> scheme.Resource:
        subresources = []
        if version.status:
            subresources.append(
                scheme.Subresource("status", self.group_version_kind(version.name), _SUBRESOURCE_VERBS)
            )
        if version.scale is not None:
            scale = GroupVersionKind("autoscaling", "v1", "Scale")
            subresources.append(scheme.Subresource("scale", scale, _SUBRESOURCE_VERBS))
        return scheme.Resource(
            group=self.group,
            version=version.name,
            resource=self.plural,
            kind=self.kind,
            singular=self.singular,
            namespaced=self.namespaced,
            short_names=self.short_names,
            categories=self.categories,
            verbs=_TERMINATING_VERBS if self.terminating else VERBS,
            subresources=tuple(subresources),
            storage_version=self.api_version(self.storage_version),
            storage_prefix=self.prefix,
            list_name=self.list_kind,
        )


def find_condition(obj: Object, kind: str) -> Object | None:
    """Returns a CRD's status condition of the given type."""
    conditions = (obj.get("status") or {}).get("conditions") or ()
    return next((entry for entry in conditions if entry.get("type") == kind), None)


def is_condition_true(obj: Object, kind: str) -> bool:
    entry = find_condition(obj, kind)
    return entry is not None and entry.get("status") == "True"


# Schemas can take megabytes, so these structs skip them.


class _Version(msgspec.Struct, omit_defaults=True):
    name: str
    served: bool = False
    storage: bool = False
    deprecated: bool = False
    deprecationWarning: str | None = None
    subresources: dict[str, Any] | None = None
    additionalPrinterColumns: list[dict[str, Any]] | None = None
    selectableFields: list[dict[str, Any]] | None = None


class _Spec(msgspec.Struct, omit_defaults=True):
    group: str
    names: dict[str, Any]
    scope: str
    versions: list[_Version]
    conversion: dict[str, Any] | None = None
    preserveUnknownFields: bool | None = None


class _StoredCrd(msgspec.Struct, omit_defaults=True):
    metadata: dict[str, Any]
    spec: msgspec.Raw
    status: dict[str, Any] = {}


_decode_stored = msgspec.json.Decoder(_StoredCrd).decode
_decode_spec = msgspec.json.Decoder(_Spec).decode


def decode_without_schemas(data: bytes) -> Object:
    """Decodes a stored CRD without its schemas.

    Raises: ValueError.
    """
    stored_crd = _decode_stored(data)
    spec = msgspec.to_builtins(_decode_spec(stored_crd.spec))
    return {"metadata": stored_crd.metadata, "spec": spec, "status": stored_crd.status}


def read(data: bytes) -> CrdInfo:
    """Parses a CRD from its stored bytes."""
    stored_crd = _decode_stored(data)
    spec = msgspec.to_builtins(_decode_spec(stored_crd.spec))
    return parse(
        {"metadata": stored_crd.metadata, "spec": spec, "status": stored_crd.status}, bytes(stored_crd.spec)
    )


def parse(obj: Object, source: bytes = b"") -> CrdInfo:
    """Parses a CRD. ``source`` is the encoded spec, for the fingerprint.

    Raises: KeyError, TypeError, ValueError or StopIteration for an invalid CRD.
    """
    spec, status = obj["spec"], obj.get("status") or {}
    if not any(entry.get("storage") for entry in spec["versions"]):
        raise ValueError("no version is the storage version")
    names = status.get("acceptedNames") or {}
    if not names.get("plural"):
        names = spec["names"]
    conversion = spec.get("conversion") or {"strategy": "None"}
    return CrdInfo(
        name=obj["metadata"]["name"],
        uid=obj["metadata"].get("uid") or "",
        group=spec["group"],
        plural=names["plural"],
        singular=names.get("singular") or spec["names"]["kind"].lower(),
        kind=names.get("kind") or spec["names"]["kind"],
        list_kind=names.get("listKind") or f"{spec['names']['kind']}List",
        short_names=tuple(names.get("shortNames") or ()),
        categories=tuple(names.get("categories") or ()),
        namespaced=spec["scope"] == "Namespaced",
        versions=tuple(_parse_version(entry, spec) for entry in spec["versions"]),
        conversion=conversion,
        preserve_unknown=bool(spec.get("preserveUnknownFields")),
        names_accepted=is_condition_true(obj, "NamesAccepted") or is_condition_true(obj, "Established"),
        terminating=meta.is_deleting(obj) or is_condition_true(obj, "Terminating"),
        fingerprint=hashlib.blake2b(
            (source or msgspec.json.encode(spec)) + msgspec.json.encode(names, order="deterministic"),
            digest_size=32,
        ).digest(),
    )


def _default_deprecation_warning(name: str, spec: Object) -> str:
    """Returns the default deprecation warning, which recommends a newer version if there is one."""
    group, kind, priority_of = spec["group"], spec["names"]["kind"], version_order.version_priority
    candidates = [
        version["name"]
        for version in spec["versions"]
        if version.get("served") and not version.get("deprecated")
    ]
    newer_versions = sorted(
        (candidate for candidate in candidates if priority_of(candidate) < priority_of(name)), key=priority_of
    )
    advice = f"; use {group}/{newer_versions[0]} {kind}" if newer_versions else ""
    return f"{group}/{name} {kind} is deprecated{advice}"


def _parse_version(entry: Object, spec: Object) -> Version:
    subresources = entry.get("subresources") or {}
    scale: Any = subresources.get("scale")
    name = entry["name"]
    deprecation_warning = ""
    if entry.get("deprecated"):
        deprecation_warning = entry.get("deprecationWarning") or _default_deprecation_warning(name, spec)
    return Version(
        name=name,
        served=bool(entry.get("served")),
        storage=bool(entry.get("storage")),
        status="status" in subresources and subresources["status"] is not None,
        scale=scale
        and ScalePaths(
            scale["specReplicasPath"].lstrip("."),
            scale["statusReplicasPath"].lstrip("."),
            (scale.get("labelSelectorPath") or "").lstrip("."),
        ),
        columns=tuple(entry.get("additionalPrinterColumns") or ()),
        selectable=tuple(
            field["jsonPath"].removeprefix(".") for field in entry.get("selectableFields") or ()
        ),
        deprecation=deprecation_warning,
    )


def schema_of(obj: Object, version: str) -> Object:
    """The schema of a version; an empty one where there is none."""
    for entry in obj["spec"]["versions"]:
        if entry["name"] == version:
            schema: Object = (entry.get("schema") or {}).get("openAPIV3Schema") or {}
            return schema
    return {}
