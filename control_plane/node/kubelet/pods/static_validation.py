"""Validates a static pod before it replaces the running one.

Only fields that the kubelet relies on are checked. The API server validates the rest on the mirror pod.

Source: kubernetes pkg/apis/core/validation/validation.go (ValidatePodCreate).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from control_plane.api import errors, v1, validation_names

_POLICIES: Final = ("Always", "OnFailure", "Never")
_DNS_POLICIES: Final = ("ClusterFirstWithHostNet", "ClusterFirst", "Default", "None")

Found = list[errors.FieldError]


def validation_errors(pod: v1.Pod) -> Found:
    """Returns the validation errors of a defaulted pod."""
    found: Found = []
    metadata, spec = pod["metadata"], pod["spec"]
    _name(metadata["name"], "metadata.name", found, validation_names.is_dns1123_subdomain)
    _name(metadata["namespace"], "metadata.namespace", found)
    volumes: set[str] = set()
    for index, volume in enumerate(spec.get("volumes") or ()):
        _unique(volume, f"spec.volumes[{index}].name", volumes, found)
    names: set[str] = set()
    for field, containers in (
        ("containers", spec.get("containers")),
        ("initContainers", spec.get("initContainers")),
    ):
        for index, container in enumerate(containers or ()):
            path = f"spec.{field}[{index}]"
            _unique(container, f"{path}.name", names, found)
            _container(container, path, volumes, found)
    for field, value, choices in (
        ("restartPolicy", spec["restartPolicy"], _POLICIES),
        ("dnsPolicy", spec["dnsPolicy"], _DNS_POLICIES),
    ):
        if value not in choices:
            found.append(errors.field_not_supported(f"spec.{field}", value, choices))
    return found


def _name(
    name: str,
    path: str,
    found: Found,
    problems: Callable[[str], list[str]] = validation_names.is_dns1123_label,
) -> None:
    found += [errors.field_invalid(path, name, problem) for problem in problems(name)]


def _unique(named: v1.Volume | v1.Container, path: str, names: set[str], found: Found) -> None:
    name = named.get("name") or ""
    if not name:
        found.append(errors.field_required(path))
    elif name in names:
        found.append(errors.field_duplicate(path, name))
    else:
        _name(name, path, found)
    names.add(name)


def _container(container: v1.Container, path: str, volumes: Collection[str], found: Found) -> None:
    if not container.get("image"):
        found.append(errors.field_required(f"{path}.image"))
    for index, mount in enumerate(container.get("volumeMounts") or ()):
        where = f"{path}.volumeMounts[{index}]"
        if mount.get("name") not in volumes:
            found.append(errors.field_not_found(f"{where}.name", mount.get("name") or ""))
        if not mount.get("mountPath"):
            found.append(errors.field_required(f"{where}.mountPath"))
    for index, port in enumerate(container.get("ports") or ()):
        for field, number in (
            ("containerPort", port.get("containerPort")),
            ("hostPort", port.get("hostPort")),
        ):
            where = f"{path}.ports[{index}].{field}"
            if number:
                problems = validation_names.is_port_number(number)
                found += [errors.field_invalid(where, number, problem) for problem in problems]
            elif field == "containerPort":
                found.append(errors.field_required(where))
