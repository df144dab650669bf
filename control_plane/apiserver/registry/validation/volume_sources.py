"""Validation of volume sources that pods and persistent volumes share.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateNFSVolumeSource and its
siblings).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import Found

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
_REQUIRED: Final = {
    "glusterfs": ("endpoints", "path"),
    "rbd": ("monitors", "image"),
    "cephfs": ("monitors",),
    "azureFile": ("secretName", "shareName"),
    "vsphereVolume": ("volumePath",),
    "photonPersistentDisk": ("pdID",),
    "portworxVolume": ("volumeID",),
    "scaleIO": ("gateway", "system", "volumeName"),
}
Check = Callable[[Object, str, Found], None]
#: Maps each volume type to its position in upstream's order.
Order = Mapping[str, int]


def required(source: Object, fields: tuple[str, ...], path: str, found: Found) -> None:
    for field in fields:
        if not source.get(field):
            found.append(errors.field_required(f"{path}.{field}"))


def host_path(source: Object, path: str, found: Found) -> None:
    place = source.get("path") or ""
    if not place:
        found.append(errors.field_required(f"{path}.path"))
        return
    common.no_backsteps(place, f"{path}.path", found)
    common.optional_one_of(source.get("type"), _HOST_PATH_TYPES, f"{path}.type", found)


def _in_range(source: Object, field: str, low: int, path: str, found: Found) -> None:
    number = source.get(field) or 0
    if not 0 <= number <= 255:
        text = validation_names.inclusive_range_error(low, 255)
        found.append(errors.field_invalid(f"{path}.{field}", number, text))


def _gce_disk(source: Object, path: str, found: Found) -> None:
    required(source, ("pdName",), path, found)
    _in_range(source, "partition", 1, path, found)


def _aws_disk(source: Object, path: str, found: Found) -> None:
    required(source, ("volumeID",), path, found)
    _in_range(source, "partition", 1, path, found)


def _nfs(source: Object, path: str, found: Found) -> None:
    required(source, ("server", "path"), path, found)
    if not (source.get("path") or "").startswith("/"):
        text = "must be an absolute path"
        found.append(errors.field_invalid(f"{path}.path", source.get("path") or "", text))


_IQN_START: Final = re.compile(r"iqn\.[0-9]{4}-[0-9]{2}\.[A-Za-z0-9.-]+")
_NOT_IN_IQN: Final = ",;*&$| \t\n\f\r"


def _is_iqn(text: str) -> bool:
    """Whether the text ends in ``iqn.yyyy-mm.<authority>:<name>``.

    Upstream's pattern is not anchored at the start, which makes it quadratic for a backtracking matcher.
    """
    tail = text[max(map(text.rfind, _NOT_IN_IQN)) + 1 : -1]  # without the last character of the name
    if not text or text[-1] in _NOT_IN_IQN:
        return False
    # Each match takes all that can be an authority, so no character is read twice.
    return any(tail.startswith(":", found.end()) for found in _IQN_START.finditer(tail))


_INITIATORS: Final[dict[str, Callable[[str], object]]] = {
    "iqn": _is_iqn,
    "eui": re.compile(r"eui.[A-Za-z0-9]{16}").fullmatch,
    "naa": re.compile(r"naa.[A-Za-z0-9]{32}").fullmatch,
}


def _initiator(text: str, path: str, found: Found, *, named: bool) -> None:
    """Validates an iSCSI name. With ``named``, the error lists the valid prefixes."""
    is_valid = _INITIATORS.get(text[:3])
    if is_valid is None:
        detail = "must be valid format starting with iqn, eui, or naa" if named else "must be valid format"
        found.append(errors.field_invalid(path, text, detail))
    elif not is_valid(text):
        found.append(errors.field_invalid(path, text, "must be valid format"))


_LONG_PORTAL: Final = (
    "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName "
    "is specified."
)


def iscsi(source: Object, path: str, found: Found, *, persistent: str = "") -> None:
    """Validates an iSCSI source. ``persistent`` is the name of its PersistentVolume, if any."""
    portal, name = source.get("targetPortal") or "", source.get("iqn") or ""
    if not portal:
        found.append(errors.field_required(f"{path}.targetPortal"))
    initiator = source.get("initiatorName")
    if persistent and initiator is not None and len(f"{persistent}:{portal}") > 64:
        found.append(errors.field_invalid(f"{path}.targetportal", portal, _LONG_PORTAL))
    if not name:
        found.append(errors.field_required(f"{path}.iqn"))
    else:
        _initiator(name, f"{path}.iqn", found, named=not persistent)
    _in_range(source, "lun", 0, path, found)
    secret = source.get("secretRef")
    if secret is None and (source.get("chapAuthDiscovery") or source.get("chapAuthSession")):
        found.append(errors.field_required(f"{path}.secretRef"))
    if persistent and secret is not None:
        required(secret, ("name",), f"{path}.secretRef", found)
    if initiator is not None:
        _initiator(initiator, f"{path}.initiatorname", found, named=not persistent)


def long_portal(source: Object, name: str, path: str, found: Found) -> None:
    """Limits the combined length of a pod volume's name and its target portal."""
    portal = source.get("targetPortal") or ""
    if source.get("initiatorName") is not None and len(f"{name}:{portal}") > 64:
        found.append(errors.field_invalid(f"{path}.name", name, _LONG_PORTAL))


def _fibre_channel(source: Object, path: str, found: Found) -> None:
    names, wide = source.get("targetWWNs") or [], source.get("wwids") or []
    if not names and not wide:
        text = "must specify either targetWWNs or wwids, but not both"
        found.append(errors.field_required(f"{path}.targetWWNs", text))
    if names and wide:
        text = "targetWWNs and wwids can not be specified simultaneously"
        found.append(errors.field_invalid(f"{path}.targetWWNs", names, text))
    if names:
        if source.get("lun") is None:
            text = "lun is required if targetWWNs is specified"
            found.append(errors.field_required(f"{path}.lun", text))
        else:
            _in_range(source, "lun", 0, path, found)


def _flocker(source: Object, path: str, found: Found) -> None:
    name, uuid = source.get("datasetName") or "", source.get("datasetUUID")
    if not name and not uuid:
        found.append(errors.field_required(path, "one of datasetName and datasetUUID is required"))
    if name and uuid:
        text = "datasetName and datasetUUID can not be specified simultaneously"
        found.append(errors.field_invalid(path, "resource", text))
    if "/" in name:
        found.append(errors.field_invalid(f"{path}.datasetName", name, "must not contain '/'"))


_PAIRS: Final = "must be a host:port pair or multiple pairs separated by commas"


def _quobyte(source: Object, path: str, found: Found) -> None:
    registry = source.get("registry") or ""
    if not registry:
        found.append(errors.field_required(f"{path}.registry", _PAIRS))
    elif len(source.get("tenant") or "") >= 65:
        text = "must be a UUID and may not exceed a length of 64 characters"
        found.append(errors.field_required(f"{path}.tenant", text))
    else:
        for pair in registry.split(","):
            if not re.fullmatch(r"(\[[^\[\]]*\]|[^:\[\]]*):[^:\[\]]*", pair):
                found.append(errors.field_invalid(f"{path}.registry", registry, _PAIRS))
    required(source, ("volume",), path, found)


def _flex(source: Object, path: str, found: Found) -> None:
    required(source, ("driver",), path, found)
    for key in source.get("options") or ():
        if f".{key.partition('/')[0].lower()}".endswith((".kubernetes.io", ".k8s.io")):
            text = "kubernetes.io and k8s.io namespaces are reserved"
            found.append(errors.field_invalid(f"{path}.options[{key}]", key, text))


_MANAGED_DISK: Final = (
    "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}"
)
_BLOB_DISK: Final = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"


def _azure_disk(source: Object, path: str, found: Found) -> None:
    required(source, ("diskName", "diskURI"), path, found)
    choices = ("None", "ReadOnly", "ReadWrite")
    common.optional_one_of(source.get("cachingMode"), choices, f"{path}.cachingMode", found)
    kind, place = source.get("kind"), source.get("diskURI") or ""
    common.optional_one_of(kind, ("Dedicated", "Managed", "Shared"), f"{path}.kind", found)
    if kind == "Managed" and not place.startswith("/subscriptions/"):
        found.append(errors.field_not_supported(f"{path}.diskURI", place, (_MANAGED_DISK,)))
    if kind not in (None, "Managed") and not place.startswith("https://"):
        found.append(errors.field_not_supported(f"{path}.diskURI", place, (_BLOB_DISK,)))


def _cinder(source: Object, path: str, found: Found) -> None:
    required(source, ("volumeID",), path, found)
    if source.get("secretRef") is not None:
        required(source["secretRef"], ("name",), f"{path}.secretRef", found)


def _storage_os(source: Object, path: str, found: Found) -> None:
    name, namespace = source.get("volumeName") or "", source.get("volumeNamespace") or ""
    if not name:
        found.append(errors.field_required(f"{path}.volumeName"))
    else:
        common.label(name, f"{path}.volumeName", found)
    if namespace:
        common.label(namespace, f"{path}.volumeNamespace", found)
    if source.get("secretRef") is not None:
        required(source["secretRef"], ("name",), f"{path}.secretRef", found)


#: Checks of the sources that pods and persistent volumes have in the same form.
CHECKS: Final[dict[str, Check]] = {
    "hostPath": host_path,
    "gcePersistentDisk": _gce_disk,
    "awsElasticBlockStore": _aws_disk,
    "nfs": _nfs,
    "fc": _fibre_channel,
    "flocker": _flocker,
    "quobyte": _quobyte,
    "flexVolume": _flex,
    "azureDisk": _azure_disk,
    "cinder": _cinder,
    "storageos": _storage_os,
}
#: Fields whose errors upstream puts at another path.
_PATHS: Final = {"gcePersistentDisk": "persistentDisk"}
_FORBIDDEN_PATHS: Final = {"cephfs": "cephFS", "downwardAPI": "downwarAPI"}
_SECOND: Final = "may not specify more than 1 volume type"


def shared(name: str, source: Object, path: str, found: Found) -> None:
    check = CHECKS.get(name)
    if check is not None:
        check(source, path, found)
    else:
        required(source, _REQUIRED.get(name, ()), path, found)


def in_order(*names: str) -> Order:
    return {name: place for place, name in enumerate(names)}


def one_source(
    holder: Object, order: Order, check: Callable[[str, Object, str, Found], None], path: str, found: Found
) -> None:
    """Requires exactly one volume source, and validates the first in ``order`` with ``check``."""
    names = [name for name in holder if name in order and holder[name] is not None]
    if len(names) > 1:
        names.sort(key=order.__getitem__)
    if not names:
        found.append(errors.field_required(path, "must specify a volume type"))
    for index, name in enumerate(names):
        if index:
            found.append(errors.field_forbidden(f"{path}.{_FORBIDDEN_PATHS.get(name, name)}", _SECOND))
        else:
            check(name, holder[name], f"{path}.{_PATHS.get(name, name)}", found)
