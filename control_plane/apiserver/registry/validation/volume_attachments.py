"""Validation of volume attachments.

Source: kubernetes/kubernetes pkg/apis/storage/validation/validation.go (ValidateVolumeAttachment).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, persistent_volumes
from control_plane.apiserver.registry.validation.common import Found

_MAX_METADATA: Final = 256 * 1024
_MAX_ERROR_LENGTH: Final = 1024
_ONE_SOURCE: Final = "must specify exactly one of inlineVolumeSpec and persistentVolumeName"


def attachment(obj: Object, driver: Callable[[str, str, Found], None] = common.declared_driver_name) -> Found:
    found: Found = []
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    source = spec.get("source") or {}
    driver(spec.get("attacher") or "", "spec.attacher", found)
    _source(source, "spec.source", found)
    common.subdomain(spec.get("nodeName") or "", "spec.nodeName", found)
    metadata = status.get("attachmentMetadata") or {}
    if sum(len(key.encode()) + len(value.encode()) for key, value in metadata.items()) > _MAX_METADATA:
        found.append(errors.field_too_long("status.attachmentMetadata", _MAX_METADATA))
    for field in ("attachError", "detachError"):
        _error(status.get(field) or {}, f"status.{field}", found)
    if source.get("persistentVolumeName") is not None:
        common.subdomain(source["persistentVolumeName"], "spec.source.persistentVolumeName", found)
    return found


def attachment_update(new: Object, old: Object) -> list[FieldError]:
    # Upstream skips declarative validation of the immutable spec.
    found = common.only_new(partial(attachment, driver=common.driver_name), new, old)
    common.immutable(new.get("spec"), old.get("spec"), "spec", found, "storage.VolumeAttachmentSpec")
    return found


def _source(source: Object, path: str, found: Found) -> None:
    inline, name = source.get("inlineVolumeSpec"), source.get("persistentVolumeName")
    if inline is None and name is None:
        found.append(errors.field_required(path, _ONE_SOURCE))
    elif inline is not None and name is not None:
        found.append(errors.field_forbidden(path, _ONE_SOURCE))
    elif inline is not None:
        persistent_volumes.inline_spec(inline, f"{path}.inlineVolumeSpec", found)
    elif not name:
        where = f"{path}.persistentVolumeName"
        found.append(errors.field_required(where, "must specify non empty persistentVolumeName"))


def _error(error: Object, path: str, found: Found) -> None:
    if len((error.get("message") or "").encode()) > _MAX_ERROR_LENGTH:
        found.append(errors.field_too_long(f"{path}.message", _MAX_ERROR_LENGTH))
    code = error.get("errorCode")
    if code is not None and code < 0:
        text = "must be between 0 and 2147483647, inclusive"
        found.append(errors.field_invalid(f"{path}.errorCode", code, text))
