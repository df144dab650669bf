"""Validation of containers' environment, and of the references to fields that volumes have too.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidateEnv).
"""

import re
from collections.abc import Iterable

from control_plane.api import errors, memo, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common
from control_plane.apiserver.registry.validation.common import FieldErrors

_ENV_FIELDS = (
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
)
_RESOURCE_FIELDS = (
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
)
_SUBSCRIPT = re.compile(r"metadata\.(annotations|labels)\['(.*)'\]")
_ONE_SOURCE = (
    "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`"
)


@memo.bounded_cache(8192)
def _env_name_problems(name: str) -> tuple[str, ...]:
    return tuple(validation_names.is_relaxed_env_var_name(name))


def validate_object_field_ref(
    reference: Object, supported: tuple[str, ...], path: str, field_errors: FieldErrors, *, all_keys: bool
) -> None:
    """Validates a ``fieldRef``. ``all_keys`` allows whole label and annotation maps, for volumes."""
    if not reference.get("apiVersion"):
        field_errors.append(errors.field_required(f"{path}.apiVersion"))
        return
    name = reference.get("fieldPath") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.fieldPath"))
        return
    is_supported = _FIELD_ALIASES.get(name, name) in supported or (all_keys and name in _WHOLE_MAPS)
    if is_supported and reference["apiVersion"] == "v1":
        return
    problem = _unsupported_field_error(reference["apiVersion"], name)
    match = _SUBSCRIPT.fullmatch(name)
    if problem:
        detail = f"error converting fieldPath: {problem}"
        field_errors.append(errors.field_invalid(f"{path}.fieldPath", name, detail))
    elif match is None:
        choices = sorted((*supported, *(_WHOLE_MAPS if all_keys else ())))
        field_errors.append(
            errors.field_not_supported(f"{path}.fieldPath", _FIELD_ALIASES.get(name, name), choices)
        )
    else:
        key = match.group(2).lower() if match.group(1) == "annotations" else match.group(2)
        common.validate_qualified_name(key, path, field_errors)


_WHOLE_MAPS = ("metadata.annotations", "metadata.labels")
#: The other known field paths. Environment variables can only use the legacy alias ``spec.host``.
_OTHER_LABELS = (*_WHOLE_MAPS, "spec.restartPolicy", "spec.schedulerName", "status.phase", "spec.host")
_FIELD_ALIASES = {"spec.host": "spec.nodeName"}


def _unsupported_field_error(version: str, name: str) -> str:
    """Returns the error for an unsupported downward API field, or an empty string.

    Source: pkg/apis/core/pods/helpers.go (ConvertDownwardAPIFieldLabel).
    """
    if version != "v1":
        return f"unsupported pod version: {version}"
    if name in _ENV_FIELDS or name in _OTHER_LABELS:
        return ""
    path, separator, _ = name.partition("['")
    if separator and name.endswith("']"):
        return "" if path in _WHOLE_MAPS else f"field label does not support subscript: {name}"
    return f"field label not supported: {name}"


_DIVISORS = ("1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei")


def validate_resource_field_ref(
    reference: Object, path: str, field_errors: FieldErrors, *, volume: bool
) -> None:
    name = reference.get("resource") or ""
    is_hugepages = name.startswith(("limits.hugepages-", "requests.hugepages-"))
    if volume and not reference.get("containerName"):
        field_errors.append(errors.field_required(f"{path}.containerName"))
    elif not name:
        field_errors.append(errors.field_required(f"{path}.resource"))
    elif name not in _RESOURCE_FIELDS and not is_hugepages:
        field_errors.append(errors.field_not_supported(f"{path}.resource", name, _RESOURCE_FIELDS))
    divisor = str(reference.get("divisor") or "0")
    if divisor in ("0", "1"):
        return
    resource_name = (
        name.partition(".")[2] if name in _RESOURCE_FIELDS else "hugepages" if is_hugepages else ""
    )
    if resource_name == "cpu" and divisor != "1m":
        text = "only divisor's values 1m and 1 are supported with the cpu resource"
        field_errors.append(errors.field_invalid(f"{path}.divisor", name, text))
    elif resource_name not in ("", "cpu") and divisor not in _DIVISORS:
        display_name = "local ephemeral storage" if resource_name == "ephemeral-storage" else resource_name
        text = f"only divisor's values {', '.join(_DIVISORS)} are supported with the {display_name} resource"
        field_errors.append(errors.field_invalid(f"{path}.divisor", name, text))


def _validate_key_reference(reference: Object, path: str, field_errors: FieldErrors) -> None:
    common.validate_dns_subdomain(reference.get("name") or "", f"{path}.name", field_errors)
    key = reference.get("key") or ""
    if not key:
        field_errors.append(errors.field_required(f"{path}.key"))
    else:
        for message in validation_names.is_config_map_key(key):
            field_errors.append(errors.field_invalid(f"{path}.key", key, message))


def _validate_file_key_ref(reference: Object, path: str, field_errors: FieldErrors) -> None:
    key, volume, file_path = (reference.get(name) or "" for name in ("key", "volumeName", "path"))
    if not key:
        field_errors.append(errors.field_required(f"{path}.key"))
    else:
        for message in _env_name_problems(key):
            field_errors.append(errors.field_invalid(f"{path}.key", key, message))
    if not volume:
        field_errors.append(errors.field_required(f"{path}.volumeName"))
    else:
        common.validate_dns_label(volume, f"{path}.volumeName", field_errors)
    if not file_path:
        field_errors.append(errors.field_required(f"{path}.path"))
    else:
        common.validate_path_no_backsteps(file_path, f"{path}.path", field_errors)


def validate_file_key_ref_volumes(
    containers: Iterable[tuple[Object, str]], volumes: list[Object], field_errors: FieldErrors
) -> None:
    """Requires each ``fileKeyRef`` to name an emptyDir volume."""
    volumes_by_name: dict[str, Object] = {}
    for container, path in containers:
        for index, variable in enumerate(container.get("env") or ()):
            reference = (variable.get("valueFrom") or {}).get("fileKeyRef")
            if reference is None:
                continue
            volumes_by_name = volumes_by_name or {volume.get("name") or "": volume for volume in volumes}
            field_path = f"{path}.env[{index}].valueFrom.fileKeyRef.volumeName"
            name = reference.get("volumeName") or ""
            if name not in volumes_by_name:
                field_errors.append(errors.field_not_found(field_path, name))
            elif volumes_by_name[name].get("emptyDir") is None:
                text = "referenced volume must be of type emptyDir"
                field_errors.append(errors.field_invalid(field_path, name, text))


_SOURCES = ("fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef")


def _validate_value_from(variable: Object, source: Object, path: str, field_errors: FieldErrors) -> bool:
    count = 0
    for name in _SOURCES:
        reference = source.get(name)
        if reference is None:
            continue
        count += 1
        item_path = f"{path}.{name}"
        if name == "fieldRef":
            validate_object_field_ref(reference, _ENV_FIELDS, item_path, field_errors, all_keys=False)
        elif name == "resourceFieldRef":
            validate_resource_field_ref(reference, item_path, field_errors, volume=False)
        elif name in ("configMapKeyRef", "secretKeyRef"):
            _validate_key_reference(reference, item_path, field_errors)
        elif name == "fileKeyRef":
            _validate_file_key_ref(reference, item_path, field_errors)
    if count == 0:
        field_errors.append(errors.field_invalid(path, "", _ONE_SOURCE))
    elif variable.get("value"):
        field_errors.append(errors.field_invalid(path, "", "may not be specified when `value` is not empty"))
    elif count > 1:
        field_errors.append(
            errors.field_invalid(path, "", "may not have more than one field specified at a time")
        )
    return source.get("fileKeyRef") is not None


def validate_environment(container: Object, path: str, found: FieldErrors) -> bool:
    """Validates ``env`` and ``envFrom``, and returns whether a variable uses ``fileKeyRef``."""
    has_file_key_ref = False
    for index, variable in enumerate(container.get("env") or ()):
        name = variable.get("name") or ""
        if not name:
            found.append(errors.field_required(f"{path}.env[{index}].name"))
        else:
            for message in _env_name_problems(name):
                found.append(errors.field_invalid(f"{path}.env[{index}].name", name, message))
        source = variable.get("valueFrom")
        if source is not None:
            has_file_key_ref |= _validate_value_from(
                variable, source, f"{path}.env[{index}].valueFrom", found
            )
    for index, source in enumerate(container.get("envFrom") or ()):
        item_path = f"{path}.envFrom[{index}]"
        prefix = source.get("prefix")
        if prefix:
            for message in _env_name_problems(prefix):
                found.append(errors.field_invalid(f"{item_path}.prefix", prefix, message))
        source_fields = [name for name in ("configMapRef", "secretRef") if source.get(name) is not None]
        for name in source_fields:
            reference = source[name].get("name") or ""
            if not reference:
                found.append(errors.field_required(f"{item_path}.{name}.name"))
            else:
                # It is validated as a prefix, so it may end in a dash.
                for message in validation_names.name_is_dns_subdomain(reference, True):
                    found.append(errors.field_invalid(f"{item_path}.{name}.name", reference, message))
        if not source_fields:
            text = "must specify one of: `configMapRef` or `secretRef`"
            found.append(errors.field_invalid(f"{path}.envFrom", "", text))
        elif len(source_fields) > 1:
            text = "may not have more than one field specified at a time"
            found.append(errors.field_invalid(f"{path}.envFrom", "", text))
    return has_file_key_ref
