"""Validation of volumes in pods, and of the sources they share with persistent volumes.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateVolumes).
"""

from __future__ import annotations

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
from control_plane.apiserver.registry.validation.common import Found

_FILE_FIELDS = ("metadata.name", "metadata.namespace", "metadata.uid")
_MODE = "must be a number between 0 and 0777 (octal), both inclusive"
#: Upstream's order. The first source that is set is validated.
_ORDER = volume_sources.in_order(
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


def _mode(mode: int | None, path: str, found: Found) -> None:
    if mode is not None and not 0 <= mode <= 0o777:
        found.append(errors.field_invalid(path, mode, _MODE))


def _items(items: list[Object] | None, path: str, found: Found) -> None:
    for index, item in enumerate(items or ()):
        base = f"{path}[{index}]"
        volume_sources.required(item, ("key", "path"), base, found)
        common.file_path(item.get("path") or "", f"{base}.path", found)
        _mode(item.get("mode"), f"{base}.mode", found)


def _downward_files(items: list[Object] | None, path: str, found: Found) -> None:
    """Validates downward API files. Upstream's paths omit the file's index."""
    for item in items or ():
        volume_sources.required(item, ("path",), path, found)
        common.file_path(item.get("path") or "", f"{path}.path", found)
        field, resource = item.get("fieldRef"), item.get("resourceFieldRef")
        if field is not None:
            environment.validate_object_field(field, _FILE_FIELDS, f"{path}.fieldRef", found, all_keys=True)
            if resource is not None:
                text = "fieldRef and resourceFieldRef can not be specified simultaneously"
                found.append(errors.field_invalid(path, "resource", text))
        elif resource is not None:
            environment.validate_resource_field(resource, f"{path}.resourceFieldRef", found, volume=True)
        else:
            found.append(errors.field_required(path, "one of fieldRef and resourceFieldRef is required"))
        _mode(item.get("mode"), f"{path}.mode", found)


#: In upstream's order.
_PROJECTIONS = (
    "secret",
    "configMap",
    "downwardAPI",
    "serviceAccountToken",
    "clusterTrustBundle",
    "podCertificate",
)


def _projected(source: Object, path: str, found: Found) -> None:
    _mode(source.get("defaultMode"), f"{path}.defaultMode", found)
    taken: set[str] = set()
    for index, projection in enumerate(source.get("sources") or ()):
        base = f"{path}.sources[{index}]"
        names = [name for name in _PROJECTIONS if projection.get(name) is not None]
        for name in names:
            part = projection[name]
            _projection(name, part, f"{base}.{name}", path, found)
            for place in _places(name, part):
                if place in taken:
                    shown = part.get("name") or "" if name in ("secret", "configMap") else place
                    found.append(errors.field_invalid(path, shown, "conflicting duplicate paths"))
                taken.add(place)
        if len(names) > 1:
            found.append(errors.field_forbidden(base, "may not specify more than 1 volume type per source"))


def _places(name: str, part: Object) -> list[str]:
    """Returns a projection's paths for the uniqueness check, which excludes tokens."""
    if name == "clusterTrustBundle":
        places = [part.get("path")]
    elif name == "podCertificate":
        places = [part.get(field) for field in _CERTIFICATE_PATHS]
    else:
        places = [item.get("path") for item in part.get("items") or ()]
    return [place for place in places if place]


def _projection(name: str, part: Object, path: str, volume: str, found: Found) -> None:
    """Validates one projection. Upstream reports token path errors at the ``volume`` path."""
    if name in ("secret", "configMap"):
        volume_sources.required(part, ("name",), path, found)
        _items(part.get("items"), f"{path}.items", found)
    elif name == "downwardAPI":
        _downward_files(part.get("items"), path, found)
    elif name == "serviceAccountToken":
        _token(part, path, found)
        _needed_path(part, volume, found)
    elif name == "clusterTrustBundle":
        _trust_bundle(part, path, found)
        _needed_path(part, path, found)
    elif name == "podCertificate":
        _pod_certificate(part, path, found)


def _token(part: Object, path: str, found: Found) -> None:
    seconds = part.get("expirationSeconds")
    where = f"{path}.expirationSeconds"
    if seconds is None:
        found.append(errors.field_required(where))
    elif seconds < 600:
        text = "may not specify a duration less than 10 minutes"
        found.append(errors.field_invalid(where, seconds, text))
    elif seconds > 2**32:
        text = "may not specify a duration larger than 2^32 seconds"
        found.append(errors.field_invalid(where, seconds, text))


def _needed_path(part: Object, path: str, found: Found) -> None:
    volume_sources.required(part, ("path",), path, found)
    common.file_path(part.get("path") or "", f"{path}.path", found)


def _trust_bundle(part: Object, path: str, found: Found) -> None:
    """Validates a ClusterTrustBundle projection, which selects by name or by signer."""
    name, signer = part.get("name"), part.get("signerName")
    if name is not None and signer is not None:
        found.append(errors.field_invalid(path, part, "only one of name and signerName may be used"))
    elif name is not None:
        if not name:
            found.append(errors.field_required(f"{path}.name", "must be a valid object name"))
        for problem in validation_names.is_dns1123_subdomain(name.rpartition(":")[2]):
            text = f"not a valid clustertrustbundlename: {problem}"
            found.append(errors.field_invalid(f"{path}.name", name, text))
        if part.get("labelSelector") is not None:
            text = "labelSelector must be unset if name is specified"
            found.append(errors.field_invalid(f"{path}.labelSelector", part["labelSelector"], text))
    elif signer is not None:
        certificates.signer_name(signer, f"{path}.signerName", found)
        common.label_selector(part.get("labelSelector"), f"{path}.labelSelector", found)
    else:
        found.append(errors.field_required(path, "either name or signerName must be specified"))


_KEY_TYPES = ("RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519")
_CERTIFICATE_PATHS = ("credentialBundlePath", "keyPath", "certificateChainPath")


def _pod_certificate(part: Object, path: str, found: Found) -> None:
    signer = part.get("signerName") or ""
    certificates.signer_name(signer, f"{path}.signerName", found)
    pod_certificates.user_annotations(part.get("userAnnotations"), f"{path}.userAnnotations", found)
    kind = part.get("keyType") or ""
    if kind not in _KEY_TYPES:
        found.append(errors.field_not_supported(f"{path}.keyType", kind, _KEY_TYPES))
    seconds = part.get("maxExpirationSeconds")
    if seconds is not None:
        least, most = pod_certificates.SHORTEST, pod_certificates.longest(signer)
        if not least <= seconds <= most:
            bound = f">= {least}" if seconds < least else f"<= {most}"
            text = f"if provided, maxExpirationSeconds must be {bound}"
            found.append(errors.field_invalid(f"{path}.maxExpirationSeconds", seconds, text))
    if not _places("podCertificate", part):
        text = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath"
        found.append(errors.field_required(path, text))
    for field in _CERTIFICATE_PATHS:
        if part.get(field):
            common.file_path(part[field], f"{path}.{field}", found)


def _empty_dir(source: Object, path: str, found: Found) -> None:
    if str(source.get("sizeLimit") or "").startswith("-"):
        text = "SizeLimit field must be a valid resource quantity"
        found.append(errors.field_forbidden(f"{path}.sizeLimit", text))


def _csi(source: Object, path: str, found: Found) -> None:
    """Validates a pod's inline CSI volume."""
    common.driver_name(source.get("driver") or "", f"{path}.driver", found)
    reference = source.get("nodePublishSecretRef")
    if reference is not None:
        name = reference.get("name") or ""
        if not name:
            found.append(errors.field_required(f"{path}.nodePublishSecretRef.name"))
        else:
            common.subdomain(name, f"{path}.name", found)


def _key_files(source: Object, name: str, path: str, found: Found) -> None:
    volume_sources.required(source, (name,), path, found)
    _mode(source.get("defaultMode"), f"{path}.defaultMode", found)
    _items(source.get("items"), f"{path}.items", found)


def _source(name: str, source: Object, path: str, found: Found) -> None:
    match name:
        case "emptyDir":
            _empty_dir(source, path, found)
        case "gitRepo":
            volume_sources.required(source, ("repository",), path, found)
            common.descending_path(source.get("directory") or "", f"{path}.directory", found)
        case "secret":
            _key_files(source, "secretName", path, found)
        case "configMap":
            _key_files(source, "name", path, found)
        case "iscsi":
            volume_sources.iscsi(source, path, found)
        case "persistentVolumeClaim":
            volume_sources.required(source, ("claimName",), path, found)
        case "downwardAPI":
            _mode(source.get("defaultMode"), f"{path}.defaultMode", found)
            _downward_files(source.get("items"), path, found)
        case "projected":
            _projected(source, path, found)
        case "csi":
            _csi(source, path, found)
        case "ephemeral":
            _ephemeral(source, path, found)
        case "image":
            volume_sources.required(source, ("reference",), path, found)
            choices = ("Always", "IfNotPresent", "Never")
            common.one_of(source.get("pullPolicy"), choices, f"{path}.pullPolicy", found)
        case _:
            volume_sources.shared(name, source, path, found)


def _ephemeral(source: Object, path: str, found: Found) -> None:
    template = source.get("volumeClaimTemplate")
    base = f"{path}.volumeClaimTemplate"
    if template is None:
        found.append(errors.field_required(base))
        return
    objectmeta.template_metadata(template.get("metadata") or {}, f"{base}.metadata", found)
    pvc_specs.validate(template.get("spec") or {}, f"{base}.spec", found)


def validate_volumes(
    volumes: list[Object] | None, path: str, found: Found, *, pod_name: str = ""
) -> dict[str, Object]:
    """Validates the volumes and returns the valid ones by name. Templates have no ``pod_name``."""
    known: dict[str, Object] = {}
    for index, volume in enumerate(volumes or ()):
        name, base = volume.get("name") or "", f"{path}[{index}]"
        before = len(found)
        volume_sources.one_source(volume, _ORDER, _source, base, found)
        if volume.get("iscsi") is not None:
            volume_sources.long_portal(volume["iscsi"], name, base, found)
        if volume.get("ephemeral") is not None and pod_name and name:
            claim = f"{pod_name}-{name}"
            for message in common.dns_subdomain_problems(claim):
                found.append(errors.field_invalid(f"{base}.name", name, f'PVC name "{claim}": {message}'))
        if not name:
            found.append(errors.field_required(f"{base}.name"))
        elif common.dns_label_problems(name):
            common.label(name, f"{base}.name", found)
        if name in known:
            found.append(errors.field_duplicate(f"{base}.name", name))
        if len(found) == before:
            known[name] = volume
    if pod_name:
        _not_own_claims(volumes or [], pod_name, path, found)
    return known


def _not_own_claims(volumes: list[Object], pod_name: str, path: str, found: Found) -> None:
    own = {f"{pod_name}-{volume.get('name')}" for volume in volumes if volume.get("ephemeral") is not None}
    for index, volume in enumerate(volumes if own else ()):
        name = (volume.get("persistentVolumeClaim") or {}).get("claimName") or ""
        if name in own:
            text = "must not reference a PVC that gets created for an ephemeral volume"
            where = f"{path}[{index}].persistentVolumeClaim.claimName"
            found.append(errors.field_invalid(where, name, text))
