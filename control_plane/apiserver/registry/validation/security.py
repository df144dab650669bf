"""Validation of security contexts, of pods and of containers, and of the old annotations that mean the same.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validatePodSpecSecurityContext,
ValidateSecurityContext, validateWindows, validateLinux and the seccomp and AppArmor checks).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Final

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, windows
from control_plane.apiserver.registry.validation.common import Found

PROFILE_TYPES: Final = ("Localhost", "RuntimeDefault", "Unconfined")
SECCOMP_POD: Final = "seccomp.security.alpha.kubernetes.io/pod"
SECCOMP_CONTAINER: Final = "container.seccomp.security.alpha.kubernetes.io/"
APPARMOR_CONTAINER: Final = "container.apparmor.security.beta.kubernetes.io/"
APPARMOR_REPLACED: Final = 'deprecated since v1.30; use the "appArmorProfile" field instead'
_APPARMOR_TYPES: Final = {"unconfined": "Unconfined", "runtime/default": "RuntimeDefault"}
_MAX_PROFILE: Final = 4095
_SYSCTL: Final = re.compile(r"([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?")
_SYSCTL_TEXT: Final = (
    "must have at most 253 characters and match regex "
    "^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$"
)
_IPC_SYSCTLS: Final = ("kernel.sem", "kernel.shm", "kernel.msg", "fs.mqueue.")
CONTAINER_FIELDS: Final = ("initContainers", "containers", "ephemeralContainers")


def containers_with_paths(spec: Object, path: str) -> Iterator[tuple[Object, str]]:
    for field in CONTAINER_FIELDS:
        for index, container in enumerate(spec.get(field) or ()):
            yield container, f"{path}.{field}[{index}]"


def _seccomp(profile: Object | None, path: str, found: Found) -> None:
    if profile is None:
        return
    kind, local = profile.get("type") or "", profile.get("localhostProfile")
    if not kind:
        found.append(errors.field_required(f"{path}.type", "type is required when seccompProfile is set"))
    elif kind not in PROFILE_TYPES:
        found.append(errors.field_not_supported(f"{path}.type", kind, PROFILE_TYPES))
    where = f"{path}.localhostProfile"
    if kind != "Localhost":
        if local is not None:
            text = "can only be set when seccomp type is Localhost"
            found.append(internal_types.invalid(where, "core.SeccompProfile", profile, text))
    elif local is None:
        found.append(errors.field_required(where, "must be set when seccomp type is Localhost"))
    else:
        common.descending_path(local, where, found)


def _apparmor(profile: Object | None, path: str, found: Found) -> None:
    if profile is None:
        return
    kind, local = profile.get("type") or "", profile.get("localhostProfile")
    where = f"{path}.localhostProfile"
    if not kind:
        found.append(errors.field_required(f"{path}.type", "type is required when appArmorProfile is set"))
    elif kind not in PROFILE_TYPES:
        found.append(errors.field_not_supported(f"{path}.type", kind, PROFILE_TYPES))
    elif kind != "Localhost":
        if local is not None:
            text = "can only be set when AppArmor type is Localhost"
            found.append(errors.field_invalid(where, local, text))
    elif not local:
        found.append(errors.field_required(where, "must be set when AppArmor type is Localhost"))
    else:
        if local != local.strip():
            found.append(errors.field_invalid(where, local, "must not be padded with whitespace"))
        if len(local.encode()) > _MAX_PROFILE:
            found.append(errors.field_too_long(where, _MAX_PROFILE))


# ---- pods


def annotated_apparmor(value: str) -> Object | None:
    """Converts an AppArmor annotation to a profile field, or returns None if it is invalid."""
    name = value.removeprefix("localhost/")
    profile: Object = {"type": _APPARMOR_TYPES.get(value, "")}
    if name != value:
        profile = {"type": "Localhost", "localhostProfile": name}
    found: Found = []
    _apparmor(profile, "", found)
    return None if found else profile


def validate_pod_context(context: Object, spec: Object, path: str, found: Found) -> None:
    for name, check in (
        ("fsGroup", validation_names.is_group_id),
        ("runAsUser", validation_names.is_user_id),
        ("runAsGroup", validation_names.is_group_id),
    ):
        number = context.get(name)
        if number is not None and not 0 <= number <= 2**31 - 1:
            for message in check(number):
                found.append(errors.field_invalid(f"{path}.{name}", number, message))
    for index, number in enumerate(context.get("supplementalGroups") or ()):
        for message in validation_names.is_group_id(number):
            found.append(errors.field_invalid(f"{path}.supplementalGroups[{index}]", number, message))
    if context.get("sysctls"):
        _sysctls(context["sysctls"], spec, f"{path}.sysctls", found)
    changes = ("Always", "OnRootMismatch")
    common.optional_one_of(context.get("fsGroupChangePolicy"), changes, f"{path}.fsGroupChangePolicy", found)
    _seccomp(context.get("seccompProfile"), f"{path}.seccompProfile", found)
    windows.validate_options(context.get("windowsOptions"), f"{path}.windowsOptions", found)
    _apparmor(context.get("appArmorProfile"), f"{path}.appArmorProfile", found)
    for field, choices in (
        ("supplementalGroupsPolicy", ("Merge", "Strict")),
        ("seLinuxChangePolicy", ("MountOption", "Recursive")),
    ):
        common.optional_one_of(context.get(field), choices, f"{path}.{field}", found)


def _sysctls(sysctls: list[Object], spec: Object, path: str, found: Found) -> None:
    names: set[str] = set()
    for index, item in enumerate(sysctls):
        name = item.get("name") or ""
        base = f"{path}[{index}].name"
        if not name:
            found.append(errors.field_required(base))
        elif len(name) > 253 or not _SYSCTL.fullmatch(name):
            found.append(errors.field_invalid(base, name, _SYSCTL_TEXT))
        elif name in names:
            found.append(errors.field_duplicate(base, name))
        names.add(name)
        dotted = name.replace("/", ".")
        if spec.get("hostNetwork") and dotted.startswith("net."):
            text = "may not be specified when 'hostNetwork' is true"
            found.append(errors.field_invalid(base, name, text))
        if spec.get("hostIPC") and dotted.startswith(_IPC_SYSCTLS):
            text = "may not be specified when 'hostIPC' is true"
            found.append(errors.field_invalid(base, name, text))


# ---- containers


_privileged_allowed = True


def allow_privileged(allowed: bool) -> None:
    """Sets ``--allow-privileged`` for the whole process, as upstream does."""
    global _privileged_allowed
    _privileged_allowed = allowed


def is_privileged_allowed() -> bool:
    return _privileged_allowed


def validate_container_context(context: Object, path: str, found: Found, *, host_users: bool = True) -> None:
    """Validates a container's security context. ``host_users`` is false in a user namespace."""
    if context.get("privileged") and not _privileged_allowed:
        found.append(errors.field_forbidden(f"{path}.privileged", "disallowed by cluster policy"))
    for name, check in (
        ("runAsUser", validation_names.is_user_id),
        ("runAsGroup", validation_names.is_group_id),
    ):
        number = context.get(name)
        if number is not None and not 0 <= number <= 2**31 - 1:
            for message in check(number):
                found.append(errors.field_invalid(f"{path}.{name}", number, message))
    mount = context.get("procMount")
    common.optional_one_of(mount, ("Default", "Unmasked"), f"{path}.procMount", found)
    if mount == "Unmasked" and host_users:
        text = "`hostUsers` must be false to use `Unmasked`"
        found.append(errors.field_invalid(f"{path}.procMount", mount, text))
    _seccomp(context.get("seccompProfile"), f"{path}.seccompProfile", found)
    if context.get("allowPrivilegeEscalation") is False:
        text = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true"
        if context.get("privileged"):
            found.append(internal_types.invalid(path, "core.SecurityContext", context, text))
        for added in (context.get("capabilities") or {}).get("add") or ():
            if added == "CAP_SYS_ADMIN":
                text = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN"
                found.append(internal_types.invalid(path, "core.SecurityContext", context, text))
    windows.validate_options(context.get("windowsOptions"), f"{path}.windowsOptions", found)
    _apparmor(context.get("appArmorProfile"), f"{path}.appArmorProfile", found)


# ---- legacy seccomp and AppArmor annotations


def validate_annotations(annotations: Mapping[str, str], spec: Object, path: str, found: Found) -> None:
    security = {key: value for key, value in annotations.items() if "kubernetes.io/" in key}
    if not security:
        return
    names = {container.get("name") for container, _ in containers_with_paths(spec, path)}
    for key, value in security.items():
        if key == SECCOMP_POD or key.startswith(SECCOMP_CONTAINER):
            _seccomp_annotation(value, f"{path}.{key}", found)
        elif key.startswith(APPARMOR_CONTAINER):
            name = key.removeprefix(APPARMOR_CONTAINER)
            if name not in names:
                found.append(errors.field_invalid(f"{path}[{key}]", name, "container not found"))
            if value not in ("", "runtime/default", "unconfined") and not value.startswith("localhost/"):
                text = f'invalid AppArmor profile name: "{value}"'
                found.append(errors.field_invalid(f"{path}[{key}]", value, text))


def match_annotations(annotations: Mapping[str, str], spec: Object, path: str, found: Found) -> None:
    """Requires seccomp and AppArmor annotations to match the fields. ``path`` is the pod spec's."""
    if any("kubernetes.io/" in key for key in annotations):
        _match_seccomp(annotations, spec, path, found)
        _match_apparmor(annotations, spec, path, found)


def _seccomp_annotation(value: str, path: str, found: Found) -> None:
    if value in ("runtime/default", "docker/default", "unconfined"):
        return
    if value.startswith("localhost/"):
        common.descending_path(value.removeprefix("localhost/"), path, found)
    else:
        found.append(errors.field_invalid(path, value, "must be a valid seccomp profile"))


def _mismatch(value: str, profile: Object, kind: str, defaults: tuple[str, ...]) -> str:
    """Returns the part of the profile that differs from the annotation, if any."""
    match profile.get("type"):
        case "Unconfined":
            return "" if value == "unconfined" else "type"
        case "RuntimeDefault":
            return "" if value in defaults else "type"
        case "Localhost":
            if not value.startswith("localhost/"):
                return "type"
            same = profile.get("localhostProfile") == value.removeprefix("localhost/")
            return "" if same else "localhostProfile"
    return ""


def _reject_mismatch(
    value: str, profile: Object, kind: str, defaults: tuple[str, ...], path: str, found: Found
) -> None:
    part = _mismatch(value, profile, kind, defaults)
    if part:
        what = "type" if part == "type" else "profile"
        text = f"{kind} {what} in annotation and field must match"
        found.append(errors.field_forbidden(f"{path}.{part}", text))


def _match_seccomp(annotations: Mapping[str, str], spec: Object, path: str, found: Found) -> None:
    defaults = ("runtime/default", "docker/default")
    profile = (spec.get("securityContext") or {}).get("seccompProfile")
    if profile is not None and SECCOMP_POD in annotations:
        where = f"{path}.securityContext.seccompProfile"
        _reject_mismatch(annotations[SECCOMP_POD], profile, "seccomp", defaults, where, found)
    for container, base in containers_with_paths(spec, path):
        own = (container.get("securityContext") or {}).get("seccompProfile")
        value = annotations.get(f"{SECCOMP_CONTAINER}{container.get('name')}")
        if own is not None and value is not None:
            where = f"{base}.securityContext.seccompProfile"
            _reject_mismatch(value, own, "seccomp", defaults, where, found)


def _match_apparmor(annotations: Mapping[str, str], spec: Object, path: str, found: Found) -> None:
    if (spec.get("os") or {}).get("name") == "windows":
        return
    of_pod = (spec.get("securityContext") or {}).get("appArmorProfile")
    for container, base in containers_with_paths(spec, path):
        profile = (container.get("securityContext") or {}).get("appArmorProfile") or of_pod
        value = annotations.get(f"{APPARMOR_CONTAINER}{container.get('name')}")
        if profile is not None and value is not None:
            where = f"{base}.securityContext.appArmorProfile"
            _reject_mismatch(value, profile, "apparmor", ("runtime/default",), where, found)
