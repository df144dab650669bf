"""Validation of persistent volumes.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolume).
"""

from __future__ import annotations

import posixpath
from typing import Final

from control_plane.api import errors, internal_types
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    persistent_claims,
    pvc_specs,
    resource_names,
    scheduling,
    volume_sources,
)
from control_plane.apiserver.registry.validation.common import Found

#: Upstream's order. The first source that is set is validated.
_ORDER: Final = volume_sources.in_order(
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
)


def persistent_volume(obj: Object) -> list[FieldError]:
    found: Found = []
    spec, name = obj.get("spec") or {}, (obj.get("metadata") or {}).get("name") or ""
    if not spec.get("accessModes"):
        found.append(errors.field_required("spec.accessModes"))
    pvc_specs.access_modes(spec, "spec.accessModes", found)
    _capacity(spec.get("capacity") or {}, found)
    policy = spec.get("persistentVolumeReclaimPolicy")
    where = "spec.persistentVolumeReclaimPolicy"
    common.optional_one_of(policy or None, ("Delete", "Recycle", "Retain"), where, found)
    affinity = spec.get("nodeAffinity")
    if affinity is not None:
        _node_affinity(affinity, found)

    def check(kind: str, source: Object, path: str, found: Found) -> None:
        _source(kind, source, name, path, found)
        if kind == "local" and affinity is None:
            found.append(errors.field_required("spec.nodeAffinity", "Local volume requires node affinity"))

    volume_sources.one_source(spec, _ORDER, check, "spec", found)
    host = (spec.get("hostPath") or {}).get("path") or ""
    if host and policy == "Recycle" and posixpath.normpath(host).strip("/") == "":
        found.append(errors.field_forbidden(where, "may not be 'recycle' for a hostPath mount of '/'"))
    if spec.get("storageClassName"):
        common.subdomain(spec["storageClassName"], "spec.storageClassName", found)
    common.optional_one_of(spec.get("volumeMode"), pvc_specs.VOLUME_MODES, "spec.volumeMode", found)
    _attributes_class(spec, found)
    return found


def inline_spec(spec: Object, path: str, found: Found) -> None:
    """Validates a VolumeAttachment's inline volume spec."""
    text = "specified in the context of inline volumes"
    for field in ("claimRef", "capacity"):
        if spec.get(field):
            found.append(errors.field_forbidden(f"{path}.{field}", f"may not be {text}"))
    if spec.get("csi") is None:
        found.append(errors.field_required(f"{path}.csi", f"has to be {text}"))
    for error in persistent_volume({"spec": spec}):
        if not error.field.startswith("spec.capacity"):
            where = path + error.field.removeprefix("spec")
            found.append(FieldError(error.reason, where, error.message))


def _capacity(capacity: dict[str, str], found: Found) -> None:
    if not capacity:
        found.append(errors.field_required("spec.capacity"))
    if list(capacity) != ["storage"]:
        found.append(errors.field_not_supported("spec.capacity", capacity or None, ("storage",)))
    for name, text in capacity.items():
        resource_names.basic_amount(text, f"spec.capacity[{name}]", found)
        pvc_specs.positive_amount(text, f"spec.capacity[{name}]", found)


def _node_affinity(affinity: Object, found: Found) -> None:
    where = "spec.nodeAffinity.required"
    if affinity.get("required") is None:
        found.append(errors.field_required(where, "must specify required node constraints"))
    else:
        scheduling.validate_node_selector(affinity["required"], where, found)


def _attributes_class(spec: Object, found: Found) -> None:
    name = spec.get("volumeAttributesClassName")
    if name is None:
        return
    where = "spec.volumeAttributesClassName"
    if not name:
        found.append(errors.field_required(where, "an empty string is disallowed"))
    else:
        common.subdomain(name, where, found)
    if spec.get("csi") is None:
        text = "has to be specified when using volumeAttributesClassName"
        found.append(errors.field_required("spec.csi", text))


def _source(kind: str, source: Object, name: str, path: str, found: Found) -> None:
    match kind:
        case "local":
            volume_sources.required(source, ("path",), path, found)
            common.no_backsteps(source.get("path") or "", f"{path}.path", found)
        case "iscsi":
            volume_sources.iscsi(source, path, found, persistent=name or "-")
        case "csi":
            _csi(source, path, found)
        case _:
            volume_sources.shared(kind, source, path, found)
    if kind in ("cinder", "storageos") and source.get("secretRef") is not None:
        volume_sources.required(source["secretRef"], ("namespace",), f"{path}.secretRef", found)
    if kind == "azureFile" and source.get("secretNamespace") == "":
        found.append(errors.field_required(f"{path}.secretNamespace"))
    if kind == "glusterfs" and source.get("endpointsNamespace") is not None:
        common.label(source["endpointsNamespace"], f"{path}.endpointsNamespace", found)


_SECRETS: Final = (
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
)


def _csi(source: Object, path: str, found: Found) -> None:
    common.driver_name(source.get("driver") or "", f"{path}.driver", found)
    volume_sources.required(source, ("volumeHandle",), path, found)
    for field in _SECRETS:
        reference = source.get(field)
        if reference is None:
            continue
        for part, check in (("name", common.subdomain), ("namespace", common.label)):
            text = reference.get(part) or ""
            if not text:
                found.append(errors.field_required(f"{path}.{field}.{part}"))
            else:
                check(text, f"{path}.{field}.{part}", found)


def persistent_volume_update(new: Object, old: Object) -> list[FieldError]:
    found = common.only_new(persistent_volume, new, old)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    after, before = _sources(spec), _sources(old_spec)
    csi, old_csi = after.get("csi"), before.get("csi")
    if csi and old_csi and old_csi.get("controllerExpandSecretRef") is None:
        # The expansion Secret can be added later.
        after["csi"] = {key: value for key, value in csi.items() if key != "controllerExpandSecretRef"}
    if after != before:
        difference = internal_types.difference("core.PersistentVolumeSource", before, after)
        text = f"spec.persistentvolumesource is immutable after creation\n{difference}"
        found.append(errors.field_forbidden("spec.persistentvolumesource", text))
    if spec.get("volumeMode") != old_spec.get("volumeMode"):
        found.append(errors.field_invalid("volumeMode", spec.get("volumeMode"), common.IMMUTABLE))
    affinity = old_spec.get("nodeAffinity")
    if affinity is not None and not _same_affinity(spec.get("nodeAffinity"), affinity):
        text = f"{common.IMMUTABLE}, except for updating from beta label to GA"
        shown = internal_types.to_internal("*core.VolumeNodeAffinity", spec.get("nodeAffinity"))
        found.append(errors.field_invalid("nodeAffinity", shown, text))
    if (
        old_spec.get("volumeAttributesClassName") is not None
        and spec.get("volumeAttributesClassName") is None
    ):
        text = "update from non-nil value to nil is forbidden"
        found.append(errors.field_forbidden("spec.volumeAttributesClassName", text))
    return found


def _sources(spec: Object) -> Object:
    return {name: spec[name] for name in _ORDER if spec.get(name) is not None}


_LABELS_TODAY: Final = {
    "failure-domain.beta.kubernetes.io/zone": "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region": "topology.kubernetes.io/region",
    "beta.kubernetes.io/os": "kubernetes.io/os",
    "beta.kubernetes.io/arch": "kubernetes.io/arch",
    "beta.kubernetes.io/instance-type": "node.kubernetes.io/instance-type",
}


def _same_affinity(new: Object | None, old: Object) -> bool:
    """Whether two node affinities are equal, apart from beta labels renamed to their GA names."""
    if new == old:
        return True
    terms = ((new or {}).get("required") or {}).get("nodeSelectorTerms") or []
    before = (old.get("required") or {}).get("nodeSelectorTerms") or []
    return len(terms) == len(before) and all(
        _same_term(one, other) for one, other in zip(terms, before, strict=True)
    )


def _same_term(new: Object, old: Object) -> bool:
    after, before = new.get("matchExpressions") or [], old.get("matchExpressions") or []
    return (
        len(after) == len(before)
        and (new.get("matchFields") or []) == (old.get("matchFields") or [])
        and all(
            one == other
            or {"key": "", **one} == {**other, "key": _LABELS_TODAY.get(other.get("key") or "", "")}
            for one, other in zip(after, before, strict=True)
        )
    )


claim = persistent_claims.claim
claim_update = persistent_claims.claim_update
claim_status_update = persistent_claims.claim_status_update
