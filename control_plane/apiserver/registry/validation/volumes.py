"""Validation of volumes in pods, and of the sources they share with persistent volumes.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateVolumes).
"""

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    certificates,
    common,
    environment,
    objectmeta,
    pod_certificates,
    pvc_specs,
    volume_sources,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

_FILE_FIELDS = ("metadata.name", "metadata.namespace", "metadata.uid")
_FILE_MODE_MESSAGE = "must be a number between 0 and 0777 (octal), both inclusive"
#: Upstream's order. The first source that is set is validated.
_SOURCE_ORDER = volume_sources.volume_source_order(
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
)


def _validate_file_mode(mode: int | None, path: str, field_errors: FieldErrors) -> None:
    if mode is not None and not 0 <= mode <= 0o777:
        field_errors.append(errors.field_invalid(path, mode, _FILE_MODE_MESSAGE))


def _validate_key_to_path_items(items: list[Object] | None, path: str, field_errors: FieldErrors) -> None:
    for index, item in enumerate(items or ()):
        item_path = f"{path}[{index}]"
        volume_sources.validate_required_fields(item, ("key", "path"), item_path, field_errors)
        common.validate_volume_file_path(item.get("path") or "", f"{item_path}.path", field_errors)
        _validate_file_mode(item.get("mode"), f"{item_path}.mode", field_errors)


def _validate_downward_api_files(items: list[Object] | None, path: str, field_errors: FieldErrors) -> None:
    """Validates downward API files. Upstream's paths omit the file's index."""
    for item in items or ():
        volume_sources.validate_required_fields(item, ("path",), path, field_errors)
        common.validate_volume_file_path(item.get("path") or "", f"{path}.path", field_errors)
        field, resource = item.get("fieldRef"), item.get("resourceFieldRef")
        if field is not None:
            environment.validate_object_field_ref(
                field, _FILE_FIELDS, f"{path}.fieldRef", field_errors, all_keys=True
            )
            if resource is not None:
                text = "fieldRef and resourceFieldRef can not be specified simultaneously"
                field_errors.append(errors.field_invalid(path, "resource", text))
        elif resource is not None:
            environment.validate_resource_field_ref(
                resource, f"{path}.resourceFieldRef", field_errors, volume=True
            )
        else:
            field_errors.append(
                errors.field_required(path, "one of fieldRef and resourceFieldRef is required")
            )
        _validate_file_mode(item.get("mode"), f"{path}.mode", field_errors)


#: In upstream's order.
_PROJECTIONS = (
    "secret",
    "configMap",
    "downwardAPI",
    "serviceAccountToken",
    "clusterTrustBundle",
    "podCertificate",
)


def _validate_projected_volume(source: Object, path: str, field_errors: FieldErrors) -> None:
    _validate_file_mode(source.get("defaultMode"), f"{path}.defaultMode", field_errors)
    used_paths: set[str] = set()
    for index, projection in enumerate(source.get("sources") or ()):
        item_path = f"{path}.sources[{index}]"
        names = [name for name in _PROJECTIONS if projection.get(name) is not None]
        for name in names:
            projection_source = projection[name]
            _validate_projection(name, projection_source, f"{item_path}.{name}", path, field_errors)
            for file_path in _projection_paths(name, projection_source):
                if file_path in used_paths:
                    bad_value = (
                        projection_source.get("name") or "" if name in ("secret", "configMap") else file_path
                    )
                    field_errors.append(errors.field_invalid(path, bad_value, "conflicting duplicate paths"))
                used_paths.add(file_path)
        if len(names) > 1:
            field_errors.append(
                errors.field_forbidden(item_path, "may not specify more than 1 volume type per source")
            )


def _projection_paths(name: str, part: Object) -> list[str]:
    """Returns a projection's paths for the uniqueness check, which excludes tokens."""
    if name == "clusterTrustBundle":
        paths = [part.get("path")]
    elif name == "podCertificate":
        paths = [part.get(field) for field in _CERTIFICATE_PATHS]
    else:
        paths = [item.get("path") for item in part.get("items") or ()]
    return [file_path for file_path in paths if file_path]


def _validate_projection(name: str, part: Object, path: str, volume: str, field_errors: FieldErrors) -> None:
    """Validates one projection. Upstream reports token path errors at the ``volume`` path."""
    if name in ("secret", "configMap"):
        volume_sources.validate_required_fields(part, ("name",), path, field_errors)
        _validate_key_to_path_items(part.get("items"), f"{path}.items", field_errors)
    elif name == "downwardAPI":
        _validate_downward_api_files(part.get("items"), path, field_errors)
    elif name == "serviceAccountToken":
        _validate_token_projection(part, path, field_errors)
        _validate_required_path(part, volume, field_errors)
    elif name == "clusterTrustBundle":
        _validate_trust_bundle_projection(part, path, field_errors)
        _validate_required_path(part, path, field_errors)
    elif name == "podCertificate":
        _validate_pod_certificate_projection(part, path, field_errors)


def _validate_token_projection(part: Object, path: str, field_errors: FieldErrors) -> None:
    seconds = part.get("expirationSeconds")
    field_path = f"{path}.expirationSeconds"
    if seconds is None:
        field_errors.append(errors.field_required(field_path))
    elif seconds < 600:
        text = "may not specify a duration less than 10 minutes"
        field_errors.append(errors.field_invalid(field_path, seconds, text))
    elif seconds > 2**32:
        text = "may not specify a duration larger than 2^32 seconds"
        field_errors.append(errors.field_invalid(field_path, seconds, text))


def _validate_required_path(part: Object, path: str, field_errors: FieldErrors) -> None:
    volume_sources.validate_required_fields(part, ("path",), path, field_errors)
    common.validate_volume_file_path(part.get("path") or "", f"{path}.path", field_errors)


def _validate_trust_bundle_projection(part: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates a ClusterTrustBundle projection, which selects by name or by signer."""
    name, signer = part.get("name"), part.get("signerName")
    if name is not None and signer is not None:
        field_errors.append(errors.field_invalid(path, part, "only one of name and signerName may be used"))
    elif name is not None:
        if not name:
            field_errors.append(errors.field_required(f"{path}.name", "must be a valid object name"))
        for problem in validation_names.is_dns1123_subdomain(name.rpartition(":")[2]):
            text = f"not a valid clustertrustbundlename: {problem}"
            field_errors.append(errors.field_invalid(f"{path}.name", name, text))
        if part.get("labelSelector") is not None:
            text = "labelSelector must be unset if name is specified"
            field_errors.append(errors.field_invalid(f"{path}.labelSelector", part["labelSelector"], text))
    elif signer is not None:
        certificates.validate_signer_name(signer, f"{path}.signerName", field_errors)
        common.validate_label_selector(part.get("labelSelector"), f"{path}.labelSelector", field_errors)
    else:
        field_errors.append(errors.field_required(path, "either name or signerName must be specified"))


_KEY_TYPES = ("RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519")
_CERTIFICATE_PATHS = ("credentialBundlePath", "keyPath", "certificateChainPath")


def _validate_pod_certificate_projection(part: Object, path: str, field_errors: FieldErrors) -> None:
    signer = part.get("signerName") or ""
    certificates.validate_signer_name(signer, f"{path}.signerName", field_errors)
    pod_certificates.validate_user_annotations(
        part.get("userAnnotations"), f"{path}.userAnnotations", field_errors
    )
    key_type = part.get("keyType") or ""
    if key_type not in _KEY_TYPES:
        field_errors.append(errors.field_not_supported(f"{path}.keyType", key_type, _KEY_TYPES))
    seconds = part.get("maxExpirationSeconds")
    if seconds is not None:
        minimum, maximum = (
            pod_certificates.MIN_LIFETIME_SECONDS,
            pod_certificates.max_lifetime_seconds(signer),
        )
        if not minimum <= seconds <= maximum:
            bound_text = f">= {minimum}" if seconds < minimum else f"<= {maximum}"
            text = f"if provided, maxExpirationSeconds must be {bound_text}"
            field_errors.append(errors.field_invalid(f"{path}.maxExpirationSeconds", seconds, text))
    if not _projection_paths("podCertificate", part):
        text = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath"
        field_errors.append(errors.field_required(path, text))
    for field in _CERTIFICATE_PATHS:
        if part.get(field):
            common.validate_volume_file_path(part[field], f"{path}.{field}", field_errors)


def _validate_empty_dir(source: Object, path: str, field_errors: FieldErrors) -> None:
    if str(source.get("sizeLimit") or "").startswith("-"):
        text = "SizeLimit field must be a valid resource quantity"
        field_errors.append(errors.field_forbidden(f"{path}.sizeLimit", text))


def _validate_csi_source(source: Object, path: str, field_errors: FieldErrors) -> None:
    """Validates a pod's inline CSI volume."""
    common.validate_driver_name(source.get("driver") or "", f"{path}.driver", field_errors)
    reference = source.get("nodePublishSecretRef")
    if reference is not None:
        name = reference.get("name") or ""
        if not name:
            field_errors.append(errors.field_required(f"{path}.nodePublishSecretRef.name"))
        else:
            common.validate_dns_subdomain(name, f"{path}.name", field_errors)


def _validate_secret_or_config_map_source(
    source: Object, name: str, path: str, field_errors: FieldErrors
) -> None:
    volume_sources.validate_required_fields(source, (name,), path, field_errors)
    _validate_file_mode(source.get("defaultMode"), f"{path}.defaultMode", field_errors)
    _validate_key_to_path_items(source.get("items"), f"{path}.items", field_errors)


def _validate_volume_source(name: str, source: Object, path: str, field_errors: FieldErrors) -> None:
    match name:
        case "emptyDir":
            _validate_empty_dir(source, path, field_errors)
        case "gitRepo":
            volume_sources.validate_required_fields(source, ("repository",), path, field_errors)
            common.validate_local_descending_path(
                source.get("directory") or "", f"{path}.directory", field_errors
            )
        case "secret":
            _validate_secret_or_config_map_source(source, "secretName", path, field_errors)
        case "configMap":
            _validate_secret_or_config_map_source(source, "name", path, field_errors)
        case "iscsi":
            volume_sources.validate_iscsi(source, path, field_errors)
        case "persistentVolumeClaim":
            volume_sources.validate_required_fields(source, ("claimName",), path, field_errors)
        case "downwardAPI":
            _validate_file_mode(source.get("defaultMode"), f"{path}.defaultMode", field_errors)
            _validate_downward_api_files(source.get("items"), path, field_errors)
        case "projected":
            _validate_projected_volume(source, path, field_errors)
        case "csi":
            _validate_csi_source(source, path, field_errors)
        case "ephemeral":
            _validate_ephemeral_source(source, path, field_errors)
        case "image":
            volume_sources.validate_required_fields(source, ("reference",), path, field_errors)
            choices = ("Always", "IfNotPresent", "Never")
            common.validate_required_enum(
                source.get("pullPolicy"), choices, f"{path}.pullPolicy", field_errors
            )
        case _:
            volume_sources.validate_shared_source(name, source, path, field_errors)


def _validate_ephemeral_source(source: Object, path: str, field_errors: FieldErrors) -> None:
    template = source.get("volumeClaimTemplate")
    template_path = f"{path}.volumeClaimTemplate"
    if template is None:
        field_errors.append(errors.field_required(template_path))
        return
    objectmeta.validate_template_metadata(
        template.get("metadata") or {}, f"{template_path}.metadata", field_errors
    )
    pvc_specs.validate(template.get("spec") or {}, f"{template_path}.spec", field_errors)


def validate_volumes(
    volumes: list[Object] | None, path: str, found: FieldErrors, *, pod_name: str = ""
) -> dict[str, Object]:
    """Validates the volumes and returns the valid ones by name. Templates have no ``pod_name``."""
    volumes_by_name: dict[str, Object] = {}
    for index, volume in enumerate(volumes or ()):
        name, item_path = volume.get("name") or "", f"{path}[{index}]"
        old_error_count = len(found)
        volume_sources.validate_single_source(
            volume, _SOURCE_ORDER, _validate_volume_source, item_path, found
        )
        if volume.get("iscsi") is not None:
            volume_sources.validate_iscsi_portal_length(volume["iscsi"], name, item_path, found)
        if volume.get("ephemeral") is not None and pod_name and name:
            claim = f"{pod_name}-{name}"
            for message in common.dns_subdomain_problems(claim):
                found.append(
                    errors.field_invalid(f"{item_path}.name", name, f'PVC name "{claim}": {message}')
                )
        if not name:
            found.append(errors.field_required(f"{item_path}.name"))
        elif common.dns_label_problems(name):
            common.validate_dns_label(name, f"{item_path}.name", found)
        if name in volumes_by_name:
            found.append(errors.field_duplicate(f"{item_path}.name", name))
        if len(found) == old_error_count:
            volumes_by_name[name] = volume
    if pod_name:
        _validate_no_ephemeral_pvc_reference(volumes or [], pod_name, path, found)
    return volumes_by_name


def _validate_no_ephemeral_pvc_reference(
    volumes: list[Object], pod_name: str, path: str, field_errors: FieldErrors
) -> None:
    ephemeral_pvcs = {
        f"{pod_name}-{volume.get('name')}" for volume in volumes if volume.get("ephemeral") is not None
    }
    for index, volume in enumerate(volumes if ephemeral_pvcs else ()):
        name = (volume.get("persistentVolumeClaim") or {}).get("claimName") or ""
        if name in ephemeral_pvcs:
            text = "must not reference a PVC that gets created for an ephemeral volume"
            field_path = f"{path}[{index}].persistentVolumeClaim.claimName"
            field_errors.append(errors.field_invalid(field_path, name, text))
