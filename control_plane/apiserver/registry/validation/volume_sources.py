"""Validation of volume sources that pods and persistent volumes share.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateNFSVolumeSource and its
siblings).
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_HOST_PATH_TYPES: Final = (
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
)
#: The required fields of sources that need no other validation.
_REQUIRED_FIELDS: Final = {
    "glusterfs": ("endpoints", "path"),
    "rbd": ("monitors", "image"),
    "cephfs": ("monitors",),
    "azureFile": ("secretName", "shareName"),
    "vsphereVolume": ("volumePath",),
    "photonPersistentDisk": ("pdID",),
    "portworxVolume": ("volumeID",),
    "scaleIO": ("gateway", "system", "volumeName"),
}
type Check = Callable[[Object, str, FieldErrors], None]
#: Maps each volume type to its position in upstream's order.
type Order = Mapping[str, int]


def validate_required_fields(
    source: Object, fields: tuple[str, ...], path: str, field_errors: FieldErrors
) -> None:
    for field in fields:
        if not source.get(field):
            field_errors.append(errors.field_required(f"{path}.{field}"))


def validate_host_path(source: Object, path: str, field_errors: FieldErrors) -> None:
    directory = source.get("path") or ""
    if not directory:
        field_errors.append(errors.field_required(f"{path}.path"))
        return
    common.validate_path_no_backsteps(directory, f"{path}.path", field_errors)
    common.validate_optional_enum(source.get("type"), _HOST_PATH_TYPES, f"{path}.type", field_errors)


def _validate_byte_range(
    source: Object, field: str, minimum: int, path: str, field_errors: FieldErrors
) -> None:
    value = source.get(field) or 0
    if not 0 <= value <= 255:
        text = validation_names.inclusive_range_error(minimum, 255)
        field_errors.append(errors.field_invalid(f"{path}.{field}", value, text))


def _validate_gce_disk(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("pdName",), path, field_errors)
    _validate_byte_range(source, "partition", 1, path, field_errors)


def _validate_aws_disk(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("volumeID",), path, field_errors)
    _validate_byte_range(source, "partition", 1, path, field_errors)


def _validate_nfs(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("server", "path"), path, field_errors)
    if not (source.get("path") or "").startswith("/"):
        text = "must be an absolute path"
        field_errors.append(errors.field_invalid(f"{path}.path", source.get("path") or "", text))


_IQN_START: Final = re.compile(r"iqn\.[0-9]{4}-[0-9]{2}\.[A-Za-z0-9.-]+")
_NOT_IN_IQN: Final = ",;*&$| \t\n\f\r"


def _is_iqn(text: str) -> bool:
    """Whether the text ends in ``iqn.yyyy-mm.<authority>:<name>``.

    Upstream's pattern is not anchored at the start, which makes it quadratic for a backtracking matcher.
    """
    suffix = text[max(map(text.rfind, _NOT_IN_IQN)) + 1 : -1]  # without the last character of the name
    if not text or text[-1] in _NOT_IN_IQN:
        return False
    # Each match takes all that can be an authority, so no character is read twice.
    return any(suffix.startswith(":", match.end()) for match in _IQN_START.finditer(suffix))


_ISCSI_NAME_MATCHERS: Final[dict[str, Callable[[str], object]]] = {
    "iqn": _is_iqn,
    "eui": re.compile(r"eui.[A-Za-z0-9]{16}").fullmatch,
    "naa": re.compile(r"naa.[A-Za-z0-9]{32}").fullmatch,
}


def _validate_iscsi_name(text: str, path: str, field_errors: FieldErrors, *, list_prefixes: bool) -> None:
    """Validates an iSCSI name. With ``list_prefixes``, the error lists the valid prefixes."""
    is_valid = _ISCSI_NAME_MATCHERS.get(text[:3])
    if is_valid is None:
        detail = (
            "must be valid format starting with iqn, eui, or naa" if list_prefixes else "must be valid format"
        )
        field_errors.append(errors.field_invalid(path, text, detail))
    elif not is_valid(text):
        field_errors.append(errors.field_invalid(path, text, "must be valid format"))


_LONG_PORTAL: Final = (
    "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName "
    "is specified."
)


def validate_iscsi(source: Object, path: str, field_errors: FieldErrors, *, persistent: str = "") -> None:
    """Validates an iSCSI source. ``persistent`` is the name of its PersistentVolume, if any."""
    portal, name = source.get("targetPortal") or "", source.get("iqn") or ""
    if not portal:
        field_errors.append(errors.field_required(f"{path}.targetPortal"))
    initiator_name = source.get("initiatorName")
    if persistent and initiator_name is not None and len(f"{persistent}:{portal}") > 64:
        field_errors.append(errors.field_invalid(f"{path}.targetportal", portal, _LONG_PORTAL))
    if not name:
        field_errors.append(errors.field_required(f"{path}.iqn"))
    else:
        _validate_iscsi_name(name, f"{path}.iqn", field_errors, list_prefixes=not persistent)
    _validate_byte_range(source, "lun", 0, path, field_errors)
    secret = source.get("secretRef")
    if secret is None and (source.get("chapAuthDiscovery") or source.get("chapAuthSession")):
        field_errors.append(errors.field_required(f"{path}.secretRef"))
    if persistent and secret is not None:
        validate_required_fields(secret, ("name",), f"{path}.secretRef", field_errors)
    if initiator_name is not None:
        _validate_iscsi_name(
            initiator_name, f"{path}.initiatorname", field_errors, list_prefixes=not persistent
        )


def validate_iscsi_portal_length(source: Object, name: str, path: str, field_errors: FieldErrors) -> None:
    """Limits the combined length of a pod volume's name and its target portal."""
    portal = source.get("targetPortal") or ""
    if source.get("initiatorName") is not None and len(f"{name}:{portal}") > 64:
        field_errors.append(errors.field_invalid(f"{path}.name", name, _LONG_PORTAL))


def _validate_fibre_channel(source: Object, path: str, field_errors: FieldErrors) -> None:
    names, wwids = source.get("targetWWNs") or [], source.get("wwids") or []
    if not names and not wwids:
        text = "must specify either targetWWNs or wwids, but not both"
        field_errors.append(errors.field_required(f"{path}.targetWWNs", text))
    if names and wwids:
        text = "targetWWNs and wwids can not be specified simultaneously"
        field_errors.append(errors.field_invalid(f"{path}.targetWWNs", names, text))
    if names:
        if source.get("lun") is None:
            text = "lun is required if targetWWNs is specified"
            field_errors.append(errors.field_required(f"{path}.lun", text))
        else:
            _validate_byte_range(source, "lun", 0, path, field_errors)


def _validate_flocker(source: Object, path: str, field_errors: FieldErrors) -> None:
    name, uuid = source.get("datasetName") or "", source.get("datasetUUID")
    if not name and not uuid:
        field_errors.append(errors.field_required(path, "one of datasetName and datasetUUID is required"))
    if name and uuid:
        text = "datasetName and datasetUUID can not be specified simultaneously"
        field_errors.append(errors.field_invalid(path, "resource", text))
    if "/" in name:
        field_errors.append(errors.field_invalid(f"{path}.datasetName", name, "must not contain '/'"))


_HOST_PORT_PAIRS_MESSAGE: Final = "must be a host:port pair or multiple pairs separated by commas"


def _validate_quobyte(source: Object, path: str, field_errors: FieldErrors) -> None:
    registry = source.get("registry") or ""
    if not registry:
        field_errors.append(errors.field_required(f"{path}.registry", _HOST_PORT_PAIRS_MESSAGE))
    elif len(source.get("tenant") or "") >= 65:
        text = "must be a UUID and may not exceed a length of 64 characters"
        field_errors.append(errors.field_required(f"{path}.tenant", text))
    else:
        for pair in registry.split(","):
            if not re.fullmatch(r"(\[[^\[\]]*\]|[^:\[\]]*):[^:\[\]]*", pair):
                field_errors.append(
                    errors.field_invalid(f"{path}.registry", registry, _HOST_PORT_PAIRS_MESSAGE)
                )
    validate_required_fields(source, ("volume",), path, field_errors)


def _validate_flex_volume(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("driver",), path, field_errors)
    for key in source.get("options") or ():
        if f".{key.partition('/')[0].lower()}".endswith((".kubernetes.io", ".k8s.io")):
            text = "kubernetes.io and k8s.io namespaces are reserved"
            field_errors.append(errors.field_invalid(f"{path}.options[{key}]", key, text))


_MANAGED_DISK: Final = (
    "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}"
)
_BLOB_DISK: Final = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"


def _validate_azure_disk(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("diskName", "diskURI"), path, field_errors)
    choices = ("None", "ReadOnly", "ReadWrite")
    common.validate_optional_enum(source.get("cachingMode"), choices, f"{path}.cachingMode", field_errors)
    kind, disk_uri = source.get("kind"), source.get("diskURI") or ""
    common.validate_optional_enum(kind, ("Dedicated", "Managed", "Shared"), f"{path}.kind", field_errors)
    if kind == "Managed" and not disk_uri.startswith("/subscriptions/"):
        field_errors.append(errors.field_not_supported(f"{path}.diskURI", disk_uri, (_MANAGED_DISK,)))
    if kind not in (None, "Managed") and not disk_uri.startswith("https://"):
        field_errors.append(errors.field_not_supported(f"{path}.diskURI", disk_uri, (_BLOB_DISK,)))


def _validate_cinder(source: Object, path: str, field_errors: FieldErrors) -> None:
    validate_required_fields(source, ("volumeID",), path, field_errors)
    if source.get("secretRef") is not None:
        validate_required_fields(source["secretRef"], ("name",), f"{path}.secretRef", field_errors)


def _validate_storage_os(source: Object, path: str, field_errors: FieldErrors) -> None:
    name, namespace = source.get("volumeName") or "", source.get("volumeNamespace") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.volumeName"))
    else:
        common.validate_dns_label(name, f"{path}.volumeName", field_errors)
    if namespace:
        common.validate_dns_label(namespace, f"{path}.volumeNamespace", field_errors)
    if source.get("secretRef") is not None:
        validate_required_fields(source["secretRef"], ("name",), f"{path}.secretRef", field_errors)


#: Checks of the sources that pods and persistent volumes have in the same form.
CHECKS: Final[dict[str, Check]] = {
    "hostPath": validate_host_path,
    "gcePersistentDisk": _validate_gce_disk,
    "awsElasticBlockStore": _validate_aws_disk,
    "nfs": _validate_nfs,
    "fc": _validate_fibre_channel,
    "flocker": _validate_flocker,
    "quobyte": _validate_quobyte,
    "flexVolume": _validate_flex_volume,
    "azureDisk": _validate_azure_disk,
    "cinder": _validate_cinder,
    "storageos": _validate_storage_os,
}
#: Fields whose errors upstream puts at another path.
_PATHS: Final = {"gcePersistentDisk": "persistentDisk"}
_FORBIDDEN_PATHS: Final = {"cephfs": "cephFS", "downwardAPI": "downwarAPI"}
_MULTIPLE_SOURCES_MESSAGE: Final = "may not specify more than 1 volume type"


def validate_shared_source(name: str, source: Object, path: str, field_errors: FieldErrors) -> None:
    check = CHECKS.get(name)
    if check is not None:
        check(source, path, field_errors)
    else:
        validate_required_fields(source, _REQUIRED_FIELDS.get(name, ()), path, field_errors)


def volume_source_order(*names: str) -> Order:
    return {name: index for index, name in enumerate(names)}


def validate_single_source(
    holder: Object,
    order: Order,
    check: Callable[[str, Object, str, FieldErrors], None],
    path: str,
    field_errors: FieldErrors,
) -> None:
    """Requires exactly one volume source, and validates the first in ``order`` with ``check``."""
    names = [name for name in holder if name in order and holder[name] is not None]
    if len(names) > 1:
        names.sort(key=order.__getitem__)
    if not names:
        field_errors.append(errors.field_required(path, "must specify a volume type"))
    for index, name in enumerate(names):
        if index:
            field_errors.append(
                errors.field_forbidden(
                    f"{path}.{_FORBIDDEN_PATHS.get(name, name)}", _MULTIPLE_SOURCES_MESSAGE
                )
            )
        else:
            check(name, holder[name], f"{path}.{_PATHS.get(name, name)}", field_errors)
