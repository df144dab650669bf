"""Validation of security contexts, of pods and of containers, and of the old annotations that mean the same.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validatePodSpecSecurityContext,
ValidateSecurityContext, validateWindows, validateLinux and the seccomp and AppArmor checks).
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from control_plane.api import errors, internal_types, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, windows
from control_plane.apiserver.registry.validation.common import FieldErrors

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


def _validate_seccomp_profile(profile: Object | None, path: str, field_errors: FieldErrors) -> None:
    if profile is None:
        return
    profile_type, localhost_profile = profile.get("type") or "", profile.get("localhostProfile")
    if not profile_type:
        field_errors.append(
            errors.field_required(f"{path}.type", "type is required when seccompProfile is set")
        )
    elif profile_type not in PROFILE_TYPES:
        field_errors.append(errors.field_not_supported(f"{path}.type", profile_type, PROFILE_TYPES))
    field_path = f"{path}.localhostProfile"
    if profile_type != "Localhost":
        if localhost_profile is not None:
            text = "can only be set when seccomp type is Localhost"
            field_errors.append(
                internal_types.field_invalid(field_path, "core.SeccompProfile", profile, text)
            )
    elif localhost_profile is None:
        field_errors.append(errors.field_required(field_path, "must be set when seccomp type is Localhost"))
    else:
        common.validate_local_descending_path(localhost_profile, field_path, field_errors)


def _validate_apparmor_profile(profile: Object | None, path: str, field_errors: FieldErrors) -> None:
    if profile is None:
        return
    profile_type, localhost_profile = profile.get("type") or "", profile.get("localhostProfile")
    field_path = f"{path}.localhostProfile"
    if not profile_type:
        field_errors.append(
            errors.field_required(f"{path}.type", "type is required when appArmorProfile is set")
        )
    elif profile_type not in PROFILE_TYPES:
        field_errors.append(errors.field_not_supported(f"{path}.type", profile_type, PROFILE_TYPES))
    elif profile_type != "Localhost":
        if localhost_profile is not None:
            text = "can only be set when AppArmor type is Localhost"
            field_errors.append(errors.field_invalid(field_path, localhost_profile, text))
    elif not localhost_profile:
        field_errors.append(errors.field_required(field_path, "must be set when AppArmor type is Localhost"))
    else:
        if localhost_profile != localhost_profile.strip():
            field_errors.append(
                errors.field_invalid(field_path, localhost_profile, "must not be padded with whitespace")
            )
        if len(localhost_profile.encode()) > _MAX_PROFILE:
            field_errors.append(errors.field_too_long(field_path, _MAX_PROFILE))


# ---- pods


def apparmor_profile_from_annotation(value: str) -> Object | None:
    """Converts an AppArmor annotation to a profile field, or returns None if it is invalid."""
    name = value.removeprefix("localhost/")
    profile: Object = {"type": _APPARMOR_TYPES.get(value, "")}
    if name != value:
        profile = {"type": "Localhost", "localhostProfile": name}
    field_errors: FieldErrors = []
    _validate_apparmor_profile(profile, "", field_errors)
    return None if field_errors else profile


def validate_pod_security_context(
    context: Object, spec: Object, path: str, field_errors: FieldErrors
) -> None:
    for name, check in (
        ("fsGroup", validation_names.is_group_id),
        ("runAsUser", validation_names.is_user_id),
        ("runAsGroup", validation_names.is_group_id),
    ):
        id_value = context.get(name)
        if id_value is not None and not 0 <= id_value <= 2**31 - 1:
            for message in check(id_value):
                field_errors.append(errors.field_invalid(f"{path}.{name}", id_value, message))
    for index, id_value in enumerate(context.get("supplementalGroups") or ()):
        for message in validation_names.is_group_id(id_value):
            field_errors.append(
                errors.field_invalid(f"{path}.supplementalGroups[{index}]", id_value, message)
            )
    if context.get("sysctls"):
        _validate_sysctls(context["sysctls"], spec, f"{path}.sysctls", field_errors)
    changes = ("Always", "OnRootMismatch")
    common.validate_optional_enum(
        context.get("fsGroupChangePolicy"), changes, f"{path}.fsGroupChangePolicy", field_errors
    )
    _validate_seccomp_profile(context.get("seccompProfile"), f"{path}.seccompProfile", field_errors)
    windows.validate_windows_options(context.get("windowsOptions"), f"{path}.windowsOptions", field_errors)
    _validate_apparmor_profile(context.get("appArmorProfile"), f"{path}.appArmorProfile", field_errors)
    for field, choices in (
        ("supplementalGroupsPolicy", ("Merge", "Strict")),
        ("seLinuxChangePolicy", ("MountOption", "Recursive")),
    ):
        common.validate_optional_enum(context.get(field), choices, f"{path}.{field}", field_errors)


def _validate_sysctls(sysctls: list[Object], spec: Object, path: str, field_errors: FieldErrors) -> None:
    names: set[str] = set()
    for index, item in enumerate(sysctls):
        name = item.get("name") or ""
        item_path = f"{path}[{index}].name"
        if not name:
            field_errors.append(errors.field_required(item_path))
        elif len(name) > 253 or not _SYSCTL.fullmatch(name):
            field_errors.append(errors.field_invalid(item_path, name, _SYSCTL_TEXT))
        elif name in names:
            field_errors.append(errors.field_duplicate(item_path, name))
        names.add(name)
        dotted_name = name.replace("/", ".")
        if spec.get("hostNetwork") and dotted_name.startswith("net."):
            text = "may not be specified when 'hostNetwork' is true"
            field_errors.append(errors.field_invalid(item_path, name, text))
        if spec.get("hostIPC") and dotted_name.startswith(_IPC_SYSCTLS):
            text = "may not be specified when 'hostIPC' is true"
            field_errors.append(errors.field_invalid(item_path, name, text))


# ---- containers


_privileged_allowed = True


def set_allow_privileged(allowed: bool) -> None:
    """Sets ``--allow-privileged`` for the whole process, as upstream does."""
    global _privileged_allowed
    _privileged_allowed = allowed


def is_privileged_allowed() -> bool:
    return _privileged_allowed


def validate_container_security_context(
    context: Object, path: str, field_errors: FieldErrors, *, host_users: bool = True
) -> None:
    """Validates a container's security context. ``host_users`` is false in a user namespace."""
    if context.get("privileged") and not _privileged_allowed:
        field_errors.append(errors.field_forbidden(f"{path}.privileged", "disallowed by cluster policy"))
    for name, check in (
        ("runAsUser", validation_names.is_user_id),
        ("runAsGroup", validation_names.is_group_id),
    ):
        id_value = context.get(name)
        if id_value is not None and not 0 <= id_value <= 2**31 - 1:
            for message in check(id_value):
                field_errors.append(errors.field_invalid(f"{path}.{name}", id_value, message))
    mount = context.get("procMount")
    common.validate_optional_enum(mount, ("Default", "Unmasked"), f"{path}.procMount", field_errors)
    if mount == "Unmasked" and host_users:
        text = "`hostUsers` must be false to use `Unmasked`"
        field_errors.append(errors.field_invalid(f"{path}.procMount", mount, text))
    _validate_seccomp_profile(context.get("seccompProfile"), f"{path}.seccompProfile", field_errors)
    if context.get("allowPrivilegeEscalation") is False:
        text = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true"
        if context.get("privileged"):
            field_errors.append(internal_types.field_invalid(path, "core.SecurityContext", context, text))
        for added_capability in (context.get("capabilities") or {}).get("add") or ():
            if added_capability == "CAP_SYS_ADMIN":
                text = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN"
                field_errors.append(internal_types.field_invalid(path, "core.SecurityContext", context, text))
    windows.validate_windows_options(context.get("windowsOptions"), f"{path}.windowsOptions", field_errors)
    _validate_apparmor_profile(context.get("appArmorProfile"), f"{path}.appArmorProfile", field_errors)


# ---- legacy seccomp and AppArmor annotations


def validate_annotations(annotations: Mapping[str, str], spec: Object, path: str, found: FieldErrors) -> None:
    security_annotations = {key: value for key, value in annotations.items() if "kubernetes.io/" in key}
    if not security_annotations:
        return
    names = {container.get("name") for container, _ in containers_with_paths(spec, path)}
    for key, value in security_annotations.items():
        if key == SECCOMP_POD or key.startswith(SECCOMP_CONTAINER):
            _validate_seccomp_annotation(value, f"{path}.{key}", found)
        elif key.startswith(APPARMOR_CONTAINER):
            name = key.removeprefix(APPARMOR_CONTAINER)
            if name not in names:
                found.append(errors.field_invalid(f"{path}[{key}]", name, "container not found"))
            if value not in ("", "runtime/default", "unconfined") and not value.startswith("localhost/"):
                text = f'invalid AppArmor profile name: "{value}"'
                found.append(errors.field_invalid(f"{path}[{key}]", value, text))


def validate_annotations_match_fields(
    annotations: Mapping[str, str], spec: Object, path: str, field_errors: FieldErrors
) -> None:
    """Requires seccomp and AppArmor annotations to match the fields. ``path`` is the pod spec's."""
    if any("kubernetes.io/" in key for key in annotations):
        _validate_seccomp_annotations_match(annotations, spec, path, field_errors)
        _validate_apparmor_annotations_match(annotations, spec, path, field_errors)


def _validate_seccomp_annotation(value: str, path: str, field_errors: FieldErrors) -> None:
    if value in ("runtime/default", "docker/default", "unconfined"):
        return
    if value.startswith("localhost/"):
        common.validate_local_descending_path(value.removeprefix("localhost/"), path, field_errors)
    else:
        field_errors.append(errors.field_invalid(path, value, "must be a valid seccomp profile"))


def _mismatched_profile_field(value: str, profile: Object, kind: str, defaults: tuple[str, ...]) -> str:
    """Returns the part of the profile that differs from the annotation, if any."""
    match profile.get("type"):
        case "Unconfined":
            return "" if value == "unconfined" else "type"
        case "RuntimeDefault":
            return "" if value in defaults else "type"
        case "Localhost":
            if not value.startswith("localhost/"):
                return "type"
            is_same = profile.get("localhostProfile") == value.removeprefix("localhost/")
            return "" if is_same else "localhostProfile"
    return ""


def _validate_profile_matches_annotation(
    value: str, profile: Object, kind: str, defaults: tuple[str, ...], path: str, field_errors: FieldErrors
) -> None:
    mismatched_field = _mismatched_profile_field(value, profile, kind, defaults)
    if mismatched_field:
        noun = "type" if mismatched_field == "type" else "profile"
        text = f"{kind} {noun} in annotation and field must match"
        field_errors.append(errors.field_forbidden(f"{path}.{mismatched_field}", text))


def _validate_seccomp_annotations_match(
    annotations: Mapping[str, str], spec: Object, path: str, field_errors: FieldErrors
) -> None:
    defaults = ("runtime/default", "docker/default")
    profile = (spec.get("securityContext") or {}).get("seccompProfile")
    if profile is not None and SECCOMP_POD in annotations:
        field_path = f"{path}.securityContext.seccompProfile"
        _validate_profile_matches_annotation(
            annotations[SECCOMP_POD], profile, "seccomp", defaults, field_path, field_errors
        )
    for container, container_path in containers_with_paths(spec, path):
        container_profile = (container.get("securityContext") or {}).get("seccompProfile")
        value = annotations.get(f"{SECCOMP_CONTAINER}{container.get('name')}")
        if container_profile is not None and value is not None:
            field_path = f"{container_path}.securityContext.seccompProfile"
            _validate_profile_matches_annotation(
                value, container_profile, "seccomp", defaults, field_path, field_errors
            )


def _validate_apparmor_annotations_match(
    annotations: Mapping[str, str], spec: Object, path: str, field_errors: FieldErrors
) -> None:
    if (spec.get("os") or {}).get("name") == "windows":
        return
    pod_profile = (spec.get("securityContext") or {}).get("appArmorProfile")
    for container, container_path in containers_with_paths(spec, path):
        profile = (container.get("securityContext") or {}).get("appArmorProfile") or pod_profile
        value = annotations.get(f"{APPARMOR_CONTAINER}{container.get('name')}")
        if profile is not None and value is not None:
            field_path = f"{container_path}.securityContext.appArmorProfile"
            _validate_profile_matches_annotation(
                value, profile, "apparmor", ("runtime/default",), field_path, field_errors
            )
