"""Validation of volume attachments.

Source: kubernetes/kubernetes pkg/apis/storage/validation/validation.go (ValidateVolumeAttachment).
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, persistent_volumes
from control_plane.apiserver.registry.validation.common import FieldErrors

_MAX_METADATA: Final = 256 * 1024
_MAX_ERROR_LENGTH: Final = 1024
_ONE_SOURCE: Final = "must specify exactly one of inlineVolumeSpec and persistentVolumeName"


def validate_volume_attachment(
    obj: Object, driver: Callable[[str, str, FieldErrors], None] = common.validate_driver_name_declarative
) -> FieldErrors:
    field_errors: FieldErrors = []
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    source = spec.get("source") or {}
    driver(spec.get("attacher") or "", "spec.attacher", field_errors)
    _validate_attachment_source(source, "spec.source", field_errors)
    common.validate_dns_subdomain(spec.get("nodeName") or "", "spec.nodeName", field_errors)
    metadata = status.get("attachmentMetadata") or {}
    if sum(len(key.encode()) + len(value.encode()) for key, value in metadata.items()) > _MAX_METADATA:
        field_errors.append(errors.field_too_long("status.attachmentMetadata", _MAX_METADATA))
    for field in ("attachError", "detachError"):
        _validate_volume_error(status.get(field) or {}, f"status.{field}", field_errors)
    if source.get("persistentVolumeName") is not None:
        common.validate_dns_subdomain(
            source["persistentVolumeName"], "spec.source.persistentVolumeName", field_errors
        )
    return field_errors


def validate_volume_attachment_update(new: Object, old: Object) -> list[FieldError]:
    # Upstream skips declarative validation of the immutable spec.
    field_errors = common.newly_introduced_errors(
        partial(validate_volume_attachment, driver=common.validate_driver_name), new, old
    )
    common.validate_immutable(
        new.get("spec"), old.get("spec"), "spec", field_errors, "storage.VolumeAttachmentSpec"
    )
    return field_errors


def _validate_attachment_source(source: Object, path: str, field_errors: FieldErrors) -> None:
    inline_spec, name = source.get("inlineVolumeSpec"), source.get("persistentVolumeName")
    if inline_spec is None and name is None:
        field_errors.append(errors.field_required(path, _ONE_SOURCE))
    elif inline_spec is not None and name is not None:
        field_errors.append(errors.field_forbidden(path, _ONE_SOURCE))
    elif inline_spec is not None:
        persistent_volumes.validate_inline_volume_spec(inline_spec, f"{path}.inlineVolumeSpec", field_errors)
    elif not name:
        field_path = f"{path}.persistentVolumeName"
        field_errors.append(errors.field_required(field_path, "must specify non empty persistentVolumeName"))


def _validate_volume_error(error: Object, path: str, field_errors: FieldErrors) -> None:
    if len((error.get("message") or "").encode()) > _MAX_ERROR_LENGTH:
        field_errors.append(errors.field_too_long(f"{path}.message", _MAX_ERROR_LENGTH))
    code = error.get("errorCode")
    if code is not None and code < 0:
        text = "must be between 0 and 2147483647, inclusive"
        field_errors.append(errors.field_invalid(f"{path}.errorCode", code, text))
