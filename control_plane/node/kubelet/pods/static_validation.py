"""Validates a static pod before it replaces the running one.

Only fields that the kubelet relies on are checked. The API server validates the rest on the mirror pod.

Source: kubernetes pkg/apis/core/validation/validation.go (ValidatePodCreate).
"""

from collections.abc import Callable, Collection
from typing import Final

from control_plane.api import errors, v1, validation_names

_RESTART_POLICIES: Final = ("Always", "OnFailure", "Never")
_DNS_POLICIES: Final = ("ClusterFirstWithHostNet", "ClusterFirst", "Default", "None")

type FieldErrors = list[errors.FieldError]


def validation_errors(pod: v1.Pod) -> FieldErrors:
    """Returns the validation errors of a defaulted pod."""
    field_errors: FieldErrors = []
    metadata, spec = pod["metadata"], pod["spec"]
    _validate_name(metadata["name"], "metadata.name", field_errors, validation_names.is_dns1123_subdomain)
    _validate_name(metadata["namespace"], "metadata.namespace", field_errors)
    volumes: set[str] = set()
    for index, volume in enumerate(spec.get("volumes") or ()):
        _validate_unique_name(volume, f"spec.volumes[{index}].name", volumes, field_errors)
    names: set[str] = set()
    for field, containers in (
        ("containers", spec.get("containers")),
        ("initContainers", spec.get("initContainers")),
    ):
        for index, container in enumerate(containers or ()):
            path = f"spec.{field}[{index}]"
            _validate_unique_name(container, f"{path}.name", names, field_errors)
            _validate_container(container, path, volumes, field_errors)
    for field, value, choices in (
        ("restartPolicy", spec["restartPolicy"], _RESTART_POLICIES),
        ("dnsPolicy", spec["dnsPolicy"], _DNS_POLICIES),
    ):
        if value not in choices:
            field_errors.append(errors.field_not_supported(f"spec.{field}", value, choices))
    return field_errors


def _validate_name(
    name: str,
    path: str,
    field_errors: FieldErrors,
    problems: Callable[[str], list[str]] = validation_names.is_dns1123_label,
) -> None:
    field_errors += [errors.field_invalid(path, name, problem) for problem in problems(name)]


def _validate_unique_name(
    item: v1.Volume | v1.Container, path: str, names: set[str], field_errors: FieldErrors
) -> None:
    name = item.get("name") or ""
    if not name:
        field_errors.append(errors.field_required(path))
    elif name in names:
        field_errors.append(errors.field_duplicate(path, name))
    else:
        _validate_name(name, path, field_errors)
    names.add(name)


def _validate_container(
    container: v1.Container, path: str, volumes: Collection[str], field_errors: FieldErrors
) -> None:
    if not container.get("image"):
        field_errors.append(errors.field_required(f"{path}.image"))
    for index, mount in enumerate(container.get("volumeMounts") or ()):
        field_path = f"{path}.volumeMounts[{index}]"
        if mount.get("name") not in volumes:
            field_errors.append(errors.field_not_found(f"{field_path}.name", mount.get("name") or ""))
        if not mount.get("mountPath"):
            field_errors.append(errors.field_required(f"{field_path}.mountPath"))
    for index, port in enumerate(container.get("ports") or ()):
        for field, port_number in (
            ("containerPort", port.get("containerPort")),
            ("hostPort", port.get("hostPort")),
        ):
            field_path = f"{path}.ports[{index}].{field}"
            if port_number:
                problems = validation_names.is_port_number(port_number)
                field_errors += [
                    errors.field_invalid(field_path, port_number, problem) for problem in problems
                ]
            elif field == "containerPort":
                field_errors.append(errors.field_required(field_path))
