"""Validation of persistent volumes.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePersistentVolume).
"""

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
from control_plane.apiserver.registry.validation.common import FieldErrors

#: Upstream's order. The first source that is set is validated.
_SOURCE_ORDER: Final = volume_sources.volume_source_order(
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


def validate_persistent_volume(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec, name = obj.get("spec") or {}, (obj.get("metadata") or {}).get("name") or ""
    if not spec.get("accessModes"):
        field_errors.append(errors.field_required("spec.accessModes"))
    pvc_specs.validate_access_modes(spec, "spec.accessModes", field_errors)
    _validate_capacity(spec.get("capacity") or {}, field_errors)
    policy = spec.get("persistentVolumeReclaimPolicy")
    field_path = "spec.persistentVolumeReclaimPolicy"
    common.validate_optional_enum(policy or None, ("Delete", "Recycle", "Retain"), field_path, field_errors)
    affinity = spec.get("nodeAffinity")
    if affinity is not None:
        _validate_node_affinity(affinity, field_errors)

    def validate_source_and_affinity(
        volume_type: str, source: Object, path: str, field_errors: FieldErrors
    ) -> None:
        _validate_volume_source(volume_type, source, name, path, field_errors)
        if volume_type == "local" and affinity is None:
            field_errors.append(
                errors.field_required("spec.nodeAffinity", "Local volume requires node affinity")
            )

    volume_sources.validate_single_source(
        spec, _SOURCE_ORDER, validate_source_and_affinity, "spec", field_errors
    )
    host = (spec.get("hostPath") or {}).get("path") or ""
    if host and policy == "Recycle" and posixpath.normpath(host).strip("/") == "":
        field_errors.append(
            errors.field_forbidden(field_path, "may not be 'recycle' for a hostPath mount of '/'")
        )
    if spec.get("storageClassName"):
        common.validate_dns_subdomain(spec["storageClassName"], "spec.storageClassName", field_errors)
    common.validate_optional_enum(
        spec.get("volumeMode"), pvc_specs.VOLUME_MODES, "spec.volumeMode", field_errors
    )
    _validate_attributes_class(spec, field_errors)
    return field_errors


def validate_inline_volume_spec(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates a VolumeAttachment's inline volume spec."""
    text = "specified in the context of inline volumes"
    for field in ("claimRef", "capacity"):
        if spec.get(field):
            field_errors.append(errors.field_forbidden(f"{path}.{field}", f"may not be {text}"))
    if spec.get("csi") is None:
        field_errors.append(errors.field_required(f"{path}.csi", f"has to be {text}"))
    for error in validate_persistent_volume({"spec": spec}):
        if not error.field.startswith("spec.capacity"):
            field_path = path + error.field.removeprefix("spec")
            field_errors.append(FieldError(error.reason, field_path, error.message))


def _validate_capacity(capacity: dict[str, str], field_errors: FieldErrors) -> None:
    if not capacity:
        field_errors.append(errors.field_required("spec.capacity"))
    if list(capacity) != ["storage"]:
        field_errors.append(errors.field_not_supported("spec.capacity", capacity or None, ("storage",)))
    for name, text in capacity.items():
        resource_names.validate_non_negative_quantity(text, f"spec.capacity[{name}]", field_errors)
        pvc_specs.validate_positive_quantity(text, f"spec.capacity[{name}]", field_errors)


def _validate_node_affinity(affinity: Object, field_errors: FieldErrors) -> None:
    field_path = "spec.nodeAffinity.required"
    if affinity.get("required") is None:
        field_errors.append(errors.field_required(field_path, "must specify required node constraints"))
    else:
        scheduling.validate_node_selector(affinity["required"], field_path, field_errors)


def _validate_attributes_class(spec: Object, field_errors: FieldErrors) -> None:
    name = spec.get("volumeAttributesClassName")
    if name is None:
        return
    field_path = "spec.volumeAttributesClassName"
    if not name:
        field_errors.append(errors.field_required(field_path, "an empty string is disallowed"))
    else:
        common.validate_dns_subdomain(name, field_path, field_errors)
    if spec.get("csi") is None:
        text = "has to be specified when using volumeAttributesClassName"
        field_errors.append(errors.field_required("spec.csi", text))


def _validate_volume_source(
    volume_type: str, source: Object, name: str, path: str, field_errors: FieldErrors
) -> None:
    match volume_type:
        case "local":
            volume_sources.validate_required_fields(source, ("path",), path, field_errors)
            common.validate_path_no_backsteps(source.get("path") or "", f"{path}.path", field_errors)
        case "iscsi":
            volume_sources.validate_iscsi(source, path, field_errors, persistent=name or "-")
        case "csi":
            _validate_csi_source(source, path, field_errors)
        case _:
            volume_sources.validate_shared_source(volume_type, source, path, field_errors)
    if volume_type in ("cinder", "storageos") and source.get("secretRef") is not None:
        volume_sources.validate_required_fields(
            source["secretRef"], ("namespace",), f"{path}.secretRef", field_errors
        )
    if volume_type == "azureFile" and source.get("secretNamespace") == "":
        field_errors.append(errors.field_required(f"{path}.secretNamespace"))
    if volume_type == "glusterfs" and source.get("endpointsNamespace") is not None:
        common.validate_dns_label(source["endpointsNamespace"], f"{path}.endpointsNamespace", field_errors)


_CSI_SECRET_REFS: Final = (
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
)


def _validate_csi_source(source: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_driver_name(source.get("driver") or "", f"{path}.driver", field_errors)
    volume_sources.validate_required_fields(source, ("volumeHandle",), path, field_errors)
    for field in _CSI_SECRET_REFS:
        reference = source.get(field)
        if reference is None:
            continue
        for ref_field, check in (
            ("name", common.validate_dns_subdomain),
            ("namespace", common.validate_dns_label),
        ):
            text = reference.get(ref_field) or ""
            if not text:
                field_errors.append(errors.field_required(f"{path}.{field}.{ref_field}"))
            else:
                check(text, f"{path}.{field}.{ref_field}", field_errors)


def validate_persistent_volume_update(new: Object, old: Object) -> list[FieldError]:
    field_errors = common.newly_introduced_errors(validate_persistent_volume, new, old)
    spec, old_spec = new.get("spec") or {}, old.get("spec") or {}
    new_source, old_source = _volume_source_fields(spec), _volume_source_fields(old_spec)
    csi, old_csi = new_source.get("csi"), old_source.get("csi")
    if csi and old_csi and old_csi.get("controllerExpandSecretRef") is None:
        # The expansion Secret can be added later.
        new_source["csi"] = {key: value for key, value in csi.items() if key != "controllerExpandSecretRef"}
    if new_source != old_source:
        difference = internal_types.unified_diff("core.PersistentVolumeSource", old_source, new_source)
        text = f"spec.persistentvolumesource is immutable after creation\n{difference}"
        field_errors.append(errors.field_forbidden("spec.persistentvolumesource", text))
    if spec.get("volumeMode") != old_spec.get("volumeMode"):
        field_errors.append(errors.field_invalid("volumeMode", spec.get("volumeMode"), common.IMMUTABLE))
    affinity = old_spec.get("nodeAffinity")
    if affinity is not None and not _is_same_node_affinity(spec.get("nodeAffinity"), affinity):
        text = f"{common.IMMUTABLE}, except for updating from beta label to GA"
        internal_value = internal_types.to_internal_type("*core.VolumeNodeAffinity", spec.get("nodeAffinity"))
        field_errors.append(errors.field_invalid("nodeAffinity", internal_value, text))
    if (
        old_spec.get("volumeAttributesClassName") is not None
        and spec.get("volumeAttributesClassName") is None
    ):
        text = "update from non-nil value to nil is forbidden"
        field_errors.append(errors.field_forbidden("spec.volumeAttributesClassName", text))
    return field_errors


def _volume_source_fields(spec: Object) -> Object:
    return {name: spec[name] for name in _SOURCE_ORDER if spec.get(name) is not None}


_BETA_TO_GA_LABELS: Final = {
    "failure-domain.beta.kubernetes.io/zone": "topology.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region": "topology.kubernetes.io/region",
    "beta.kubernetes.io/os": "kubernetes.io/os",
    "beta.kubernetes.io/arch": "kubernetes.io/arch",
    "beta.kubernetes.io/instance-type": "node.kubernetes.io/instance-type",
}


def _is_same_node_affinity(new: Object | None, old: Object) -> bool:
    """Whether two node affinities are equal, apart from beta labels renamed to their GA names."""
    if new == old:
        return True
    terms = ((new or {}).get("required") or {}).get("nodeSelectorTerms") or []
    old_terms = (old.get("required") or {}).get("nodeSelectorTerms") or []
    return len(terms) == len(old_terms) and all(
        _is_same_selector_term(new_term, old_term)
        for new_term, old_term in zip(terms, old_terms, strict=True)
    )


def _is_same_selector_term(new: Object, old: Object) -> bool:
    new_expressions, old_expressions = new.get("matchExpressions") or [], old.get("matchExpressions") or []
    return (
        len(new_expressions) == len(old_expressions)
        and (new.get("matchFields") or []) == (old.get("matchFields") or [])
        and all(
            new_expr == old_expr
            or {"key": "", **new_expr}
            == {**old_expr, "key": _BETA_TO_GA_LABELS.get(old_expr.get("key") or "", "")}
            for new_expr, old_expr in zip(new_expressions, old_expressions, strict=True)
        )
    )


validate_pvc = persistent_claims.validate_pvc
validate_pvc_update = persistent_claims.validate_pvc_update
validate_pvc_status_update = persistent_claims.validate_pvc_status_update
