"""Validation of ConfigMaps and Secrets: keys, size and immutability.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go.
"""

from control_plane.api import errors, go_base64, jsontext, typecheck, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

MAX_SECRET_SIZE = 1024 * 1024
_IMMUTABLE_SET = "field is immutable when `immutable` is set"


# ---- config maps and secrets


def _validate_data_key(key: str, path: str, field_errors: FieldErrors) -> None:
    for message in validation_names.is_config_map_key(key):
        field_errors.append(errors.field_invalid(f"{path}[{key}]", key, message))


def _decoded_size(text: str | None) -> int:
    return len(text) * 3 // 4 - text.count("=", -2) if text else 0


def validate_config_map(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    data, binary_data = obj.get("data") or {}, obj.get("binaryData") or {}
    size = 0
    for key, text in data.items():
        _validate_data_key(key, "data", field_errors)
        if key in binary_data:
            text_error = "duplicate of key present in binaryData"
            field_errors.append(errors.field_invalid(f"data[{key}]", key, text_error))
        size += len(text.encode()) if isinstance(text, str) else 0
    for key, text in binary_data.items():
        _validate_data_key(key, "binaryData", field_errors)
        size += _decoded_size(text)
    if size > MAX_SECRET_SIZE:
        field_errors.append(errors.field_too_long(common.WHOLE_OBJECT, MAX_SECRET_SIZE))
    return field_errors


def _validate_immutable_data(
    new: Object, old: Object, fields: tuple[str, ...], field_errors: FieldErrors
) -> None:
    if not old.get("immutable"):
        return
    if not new.get("immutable"):
        field_errors.append(errors.field_forbidden("immutable", _IMMUTABLE_SET))
    for field in fields:
        if (new.get(field) or {}) != (old.get(field) or {}):
            field_errors.append(errors.field_forbidden(field, _IMMUTABLE_SET))


def validate_config_map_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    _validate_immutable_data(new, old, ("data", "binaryData"), field_errors)
    return field_errors + common.newly_introduced_errors(validate_config_map, new, old)


_SECRET_KEYS = {
    "kubernetes.io/basic-auth": ((), ("username", "password")),
    "kubernetes.io/ssh-auth": (("ssh-privatekey",), ()),
    "kubernetes.io/tls": (("tls.crt", "tls.key"), ()),
}
_DOCKER_KEYS = {
    "kubernetes.io/dockercfg": ".dockercfg",
    "kubernetes.io/dockerconfigjson": ".dockerconfigjson",
}


def validate_secret(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    data = obj.get("data") or {}
    size = 0
    for key, text in data.items():
        _validate_data_key(key, "data", field_errors)
        size += _decoded_size(text)
    if size > MAX_SECRET_SIZE:
        field_errors.append(errors.field_too_long("data", MAX_SECRET_SIZE))
    secret_type = obj.get("type") or ""
    if secret_type == "kubernetes.io/service-account-token":
        annotation = ((obj.get("metadata") or {}).get("annotations") or {}).get(
            "kubernetes.io/service-account.name"
        )
        if not annotation:
            path = "metadata.annotations[kubernetes.io/service-account.name]"
            field_errors.append(errors.field_required(path))
    elif secret_type in _SECRET_KEYS:
        all_of, any_of = _SECRET_KEYS[secret_type]
        for key in all_of:
            # A TLS key may be empty, but an SSH key may not.
            if key not in data or (key == "ssh-privatekey" and not data[key]):
                field_errors.append(errors.field_required(f"data[{key}]"))
        if any_of and not any(key in data for key in any_of):
            for key in any_of:
                field_errors.append(errors.field_required(f"data[{key}]"))
    elif secret_type in _DOCKER_KEYS:
        key = _DOCKER_KEYS[secret_type]
        if key not in data:
            field_errors.append(errors.field_required(f"data[{key}]"))
        elif problem := _docker_config_problem(data[key] or ""):
            field_errors.append(errors.field_invalid(f"data[{key}]", "<secret contents redacted>", problem))
    return field_errors


def _docker_config_problem(encoded: str) -> str:
    try:
        config = jsontext.decode_leniently(go_base64.decode_standard(encoded))
    except ValueError as error:
        return str(error)
    is_object = config is None or isinstance(config, dict)
    return "" if is_object else typecheck.unmarshal_error(config, "map[string]interface {}")


def validate_secret_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    common.validate_immutable(new.get("type"), old.get("type"), "type", field_errors)
    _validate_immutable_data(new, old, ("data",), field_errors)
    return field_errors + common.newly_introduced_errors(validate_secret, new, old)
