"""Validation of the pod fields that depend on ``spec.os``.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateOS, validateLinux,
validateWindows, validateWindowsHostProcessPod).
"""

from typing import Final

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import security
from control_plane.apiserver.registry.validation.common import FieldErrors

_NOT_WINDOWS: Final = "cannot be set for a windows pod"
_NOT_LINUX: Final = "windows options cannot be set for a linux pod"
_LINUX_ONLY_POD_FIELDS: Final = (
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
)
_LINUX_ONLY_CONTAINER_FIELDS: Final = (
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
)


def validate(spec: Object, path: str, found: FieldErrors) -> None:
    system = spec.get("os")
    if system is None:
        return
    name = system.get("name") or ""
    if not name:
        found.append(errors.field_required(f"{path}.os.name"))
    elif name == "linux":
        _validate_linux_pod(spec, path, found)
    elif name == "windows":
        _validate_windows_pod(spec, path, found)
    else:
        found.append(errors.field_not_supported(f"{path}.os", name, ("linux", "windows")))


def _validate_linux_pod(spec: Object, path: str, field_errors: FieldErrors) -> None:
    if (spec.get("securityContext") or {}).get("windowsOptions") is not None:
        field_errors.append(errors.field_forbidden(f"{path}.securityContext.windowsOptions", _NOT_LINUX))
    for container, container_path in security.containers_with_paths(spec, path):
        if (container.get("securityContext") or {}).get("windowsOptions") is not None:
            field_errors.append(
                errors.field_forbidden(f"{container_path}.securityContext.windowsOptions", _NOT_LINUX)
            )


def _validate_windows_pod(spec: Object, path: str, field_errors: FieldErrors) -> None:
    context = spec.get("securityContext") or {}
    for name in _LINUX_ONLY_POD_FIELDS:
        if context.get(name) is not None:
            field_errors.append(errors.field_forbidden(f"{path}.securityContext.{name}", _NOT_WINDOWS))
    for name in ("hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"):
        value = spec.get(name)
        if value or (value is False and name in ("hostUsers", "shareProcessNamespace")):
            field_errors.append(errors.field_forbidden(f"{path}.{name}", _NOT_WINDOWS))
    for container, container_path in security.containers_with_paths(spec, path):
        container_context = container.get("securityContext") or {}
        for name in _LINUX_ONLY_CONTAINER_FIELDS:
            if container_context.get(name) is not None:
                field_errors.append(
                    errors.field_forbidden(f"{container_path}.securityContext.{name}", _NOT_WINDOWS)
                )


def _host_process_setting(context: Object | None) -> bool | None:
    host_process: bool | None = ((context or {}).get("windowsOptions") or {}).get("hostProcess")
    return host_process


def validate_host_process(spec: Object, path: str, found: FieldErrors) -> None:
    """Requires either all or none of a pod's containers to be Windows HostProcess containers."""
    pod_host_process = _host_process_setting(spec.get("securityContext"))
    containers = list(security.containers_with_paths(spec, path))
    count = 0
    for container, container_path in containers:
        host_process = _host_process_setting(container.get("securityContext"))
        if pod_host_process is not None and host_process is not None and host_process != pod_host_process:
            text = (
                "pod hostProcess value must be identical if both "
                f"are specified, was {str(pod_host_process).lower()}"
            )
            field_path = f"{container_path}.securityContext.windowsOptions.hostProcess"
            found.append(errors.field_invalid(field_path, host_process, text))
        count += bool(pod_host_process if host_process is None else host_process)
    if not count:
        return
    if count != len(containers):
        text = "If pod contains any hostProcess containers then all containers must be HostProcess containers"
        found.append(errors.field_invalid(path, "", text))
    if not spec.get("hostNetwork"):
        text = "hostNetwork must be true if pod contains any hostProcess containers"
        found.append(errors.field_invalid(f"{path}.hostNetwork", False, text))
    if not security.is_privileged_allowed():
        text = "hostProcess containers are disallowed by cluster policy"
        found.append(errors.field_forbidden(path, text))
