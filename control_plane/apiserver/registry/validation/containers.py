"""Validation of regular, init and ephemeral containers.

Field paths are only built for errors, which keeps valid containers cheap.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateContainers,
validateInitContainers, validateEphemeralContainers, validateContainerCommon).
"""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from control_plane.api import errors, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import (
    common,
    environment,
    mounts,
    probes,
    resources,
    security,
)
from control_plane.apiserver.registry.validation.common import FieldErrors

_PULL_POLICIES: Final = ("Always", "IfNotPresent", "Never")
_TERMINATION_MESSAGE_POLICIES: Final = ("File", "FallbackToLogsOnError")
_RESTART_POLICIES: Final = ("Always", "Never", "OnFailure")
_RESTART_ACTIONS: Final = ("Restart", "RestartAllContainers")
_RESIZE_RESTART_POLICIES: Final = ("NotRequired", "RestartContainer")


class PodContext(msgspec.Struct, frozen=True, kw_only=True):
    """The pod-level context for validating a container, such as its valid volumes and claims."""

    volumes: Mapping[str, Object]
    claims: Collection[str]
    restart: str
    grace: int | None
    system: str | None
    host_users: bool
    #: The uncommon features seen so far. Cross-container checks only run for these.
    rare: set[str]


def pod_context(spec: Object, volumes: Mapping[str, Object]) -> PodContext:
    system = spec.get("os")
    return PodContext(
        volumes=volumes,
        claims={claim["name"] for claim in spec.get("resourceClaims") or () if claim.get("name")},
        restart=spec.get("restartPolicy") or "",
        grace=spec.get("terminationGracePeriodSeconds"),
        system=None if system is None else system.get("name") or "",
        host_users=spec.get("hostUsers") is not False,
        rare=set(),
    )


def _validate_ports(ports: list[Object], path: str, field_errors: FieldErrors) -> None:
    names: set[str] = set()
    for index, port in enumerate(ports):
        name = port.get("name")
        if name:
            problems = common.port_name_problems(name)
            for message in problems:
                field_errors.append(errors.field_invalid(f"{path}[{index}].name", name, message))
            if not problems:
                if name in names:
                    field_errors.append(errors.field_duplicate(f"{path}[{index}].name", name))
                names.add(name)
        port_number = port.get("containerPort")
        if not port_number:
            field_errors.append(errors.field_required(f"{path}[{index}].containerPort"))
        elif not 0 < port_number < 65536:
            for message in validation_names.is_port_number(port_number):
                field_errors.append(
                    errors.field_invalid(f"{path}[{index}].containerPort", port_number, message)
                )
        host = port.get("hostPort")
        if host and not 0 < host < 65536:
            for message in validation_names.is_port_number(host):
                field_errors.append(errors.field_invalid(f"{path}[{index}].hostPort", host, message))
        if port.get("protocol") not in common.PROTOCOLS:
            common.validate_required_enum(
                port.get("protocol"), common.PROTOCOLS, f"{path}[{index}].protocol", field_errors
            )


def _validate_host_port_conflicts(containers: list[Object], path: str, field_errors: FieldErrors) -> None:
    """Rejects duplicate host ports among containers that run at the same time."""
    used_ports: set[str] = set()
    for number, container in enumerate(containers):
        for index, port in enumerate(container.get("ports") or ()):
            if port.get("hostPort"):
                key = f"{port.get('protocol') or ''}/{port.get('hostIP') or ''}/{port['hostPort']}"
                if key in used_ports:
                    field_errors.append(
                        errors.field_duplicate(f"{path}[{number}].ports[{index}].hostPort", key)
                    )
                used_ports.add(key)


# ---- one container


def _validate_container_common(
    container: Object, pod: PodContext, path: str, field_errors: FieldErrors
) -> None:
    """Validates the fields that all container types share."""
    name = container.get("name") or ""
    if not name:
        field_errors.append(errors.field_required(f"{path}.name"))
    elif common.dns_label_problems(name):
        common.validate_dns_label(name, f"{path}.name", field_errors)
    if not container.get("image"):
        field_errors.append(errors.field_required(f"{path}.image"))
    policy = container.get("terminationMessagePolicy")
    if policy not in _TERMINATION_MESSAGE_POLICIES:
        common.validate_required_enum(
            policy, _TERMINATION_MESSAGE_POLICIES, f"{path}.terminationMessagePolicy", field_errors
        )
    if container.get("ports"):
        _validate_ports(container["ports"], f"{path}.ports", field_errors)
    has_variables = container.get("env") or container.get("envFrom")
    if has_variables and environment.validate_environment(container, path, field_errors):
        pod.rare.add("fileKeyRef")
    if container.get("volumeMounts") or container.get("volumeDevices"):
        mounts.validate_mounts(container, pod.volumes, path, field_errors)
    policy = container.get("imagePullPolicy")
    if policy not in _PULL_POLICIES:
        common.validate_required_enum(policy, _PULL_POLICIES, f"{path}.imagePullPolicy", field_errors)
    if container.get("resources"):
        resources.validate_resources(container["resources"], pod.claims, f"{path}.resources", field_errors)
    if container.get("resizePolicy"):
        _validate_resize_policy(container["resizePolicy"], pod.restart, f"{path}.resizePolicy", field_errors)
    context = container.get("securityContext")
    if context:
        pod.rare.add("securityContext")
        field_path = f"{path}.securityContext"
        security.validate_container_security_context(
            context, field_path, field_errors, host_users=pod.host_users
        )


def validate_images(containers: list[Object] | None, path: str, found: FieldErrors) -> None:
    """Rejects whitespace around a pod's images. Templates may have it as a placeholder."""
    for index, container in enumerate(containers or ()):
        image = container.get("image") or ""
        if image != image.strip():
            text = "must not have leading or trailing whitespace"
            found.append(errors.field_invalid(f"{path}[{index}].image", image, text))


def _validate_resize_policy(
    policies: list[Object], restart: str, path: str, field_errors: FieldErrors
) -> None:
    """Validates ``resizePolicy``. As upstream, only duplicate errors include the list index."""
    seen: set[str] = set()
    for index, item in enumerate(policies):
        name, policy = item.get("resourceName") or "", item.get("restartPolicy") or ""
        if name in seen:
            field_errors.append(errors.field_duplicate(f"{path}[{index}]", name))
        seen.add(name)
        common.validate_required_enum(name, ("cpu", "memory"), path, field_errors)
        common.validate_required_enum(policy, _RESIZE_RESTART_POLICIES, path, field_errors)
        if restart == "Never" and policy != "NotRequired":
            text = "must be 'NotRequired' when pod `restartPolicy` is 'Never'"
            field_errors.append(errors.field_invalid(path, policy, text))


_NO_POLICY: Final = "must specify restartPolicy when restart rules are used"


def _validate_restart_policy(container: Object, path: str, field_errors: FieldErrors) -> None:
    policy, rules = container.get("restartPolicy"), container.get("restartPolicyRules")
    if policy is not None:
        common.validate_optional_enum(policy, _RESTART_POLICIES, f"{path}.restartPolicy", field_errors)
    elif rules:
        field_errors.append(errors.field_required(f"{path}.restartPolicy", _NO_POLICY))
    if rules:
        if len(rules) > 20:
            field_errors.append(errors.field_too_many(f"{path}.restartPolicyRules", len(rules), 20))
        for index, rule in enumerate(rules):
            _validate_restart_rule(rule, f"{path}.restartPolicyRules[{index}]", field_errors)


def _validate_restart_rule(rule: Object, path: str, field_errors: FieldErrors) -> None:
    action, codes = rule.get("action") or "", rule.get("exitCodes")
    if action not in _RESTART_ACTIONS:
        field_errors.append(errors.field_not_supported(f"{path}.action", action, _RESTART_ACTIONS))
    if codes is None:
        field_errors.append(errors.field_required(f"{path}.exitCodes", "must be specified"))
        return
    operator, values = codes.get("operator") or "", codes.get("values") or ()
    if operator not in ("In", "NotIn"):
        field_errors.append(
            errors.field_not_supported(f"{path}.exitCodes.operator", operator, ("In", "NotIn"))
        )
    if len(values) > 255:
        field_errors.append(errors.field_too_many(f"{path}.exitCodes.values", len(values), 255))


# ---- the lists


def validate_containers(spec: Object, pod: PodContext, path: str, field_errors: FieldErrors) -> None:
    regular_containers = spec.get("containers") or []
    if not regular_containers:
        field_errors.append(errors.field_required(f"{path}.containers"))
    names: set[str] = set()
    for index, container in enumerate(regular_containers):
        container_path = f"{path}.containers[{index}]"
        _validate_container_common(container, pod, container_path, field_errors)
        _check_unique_name(container, names, container_path, field_errors)
        probes.validate_lifecycle_and_probes(container, pod.grace, pod.system, container_path, field_errors)
        if container.get("restartPolicy") is not None or container.get("restartPolicyRules"):
            _validate_restart_policy(container, container_path, field_errors)
    _validate_host_port_conflicts(regular_containers, f"{path}.containers", field_errors)


_NOT_IN_INIT: Final = ("lifecycle", "livenessProbe", "readinessProbe", "startupProbe")


def validate_init_containers(spec: Object, pod: PodContext, path: str, found: FieldErrors) -> None:
    names = {container.get("name") or "" for container in spec.get("containers") or ()}
    for index, container in enumerate(spec.get("initContainers") or ()):
        container_path = f"{path}.initContainers[{index}]"
        _validate_container_common(container, pod, container_path, found)
        if container.get("restartPolicy") is not None:
            _validate_restart_policy(container, container_path, found)
        elif container.get("restartPolicyRules"):
            found.append(errors.field_required(f"{container_path}.restartPolicy", _NO_POLICY))
        _check_unique_name(container, names, container_path, found)
        _validate_host_port_conflicts([container], f"{path}.initContainers", found)
        if container.get("restartPolicy") == "Always":
            probes.validate_lifecycle_and_probes(container, pod.grace, pod.system, container_path, found)
            continue
        for name in _NOT_IN_INIT:
            if container.get(name) is not None:
                text = "may not be set for init containers without restartPolicy=Always"
                found.append(errors.field_forbidden(f"{container_path}.{name}", text))
        for number, policy in enumerate(container.get("resizePolicy") or ()):
            if policy.get("restartPolicy") == "RestartContainer":
                text = "must not be set to 'RestartContainer' for non-sidecar initContainers"
                field_path = f"{container_path}.resizePolicy[{number}].restartPolicy"
                found.append(errors.field_invalid(field_path, "RestartContainer", text))


def _check_unique_name(container: Object, names: set[str], path: str, field_errors: FieldErrors) -> None:
    name = container.get("name") or ""
    if name in names:
        field_errors.append(errors.field_duplicate(f"{path}.name", name))
    elif name:
        names.add(name)


_NOT_EPHEMERAL: Final = "cannot be set for an Ephemeral Container"
#: In the order of upstream's type.
_EPHEMERAL_FORBIDDEN: Final = (
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
)


def validate_ephemeral_containers(spec: Object, pod: PodContext, path: str, found: FieldErrors) -> None:
    used_names = {
        item.get("name") or "" for field in ("containers", "initContainers") for item in spec.get(field) or ()
    }
    names = set(used_names)
    ephemeral_containers = spec.get("ephemeralContainers") or []
    for index, container in enumerate(ephemeral_containers):
        container_path = f"{path}.ephemeralContainers[{index}]"
        _validate_container_common(container, pod, container_path, found)
        _check_unique_name(container, names, container_path, found)
        target = container.get("targetContainerName")
        if target and target not in used_names:
            found.append(errors.field_not_found(f"{container_path}.targetContainerName", target))
        for name in _EPHEMERAL_FORBIDDEN:
            if container.get(name):
                found.append(errors.field_forbidden(f"{container_path}.{name}", _NOT_EPHEMERAL))
        for number, mount in enumerate(container.get("volumeMounts") or ()):
            for name in ("subPath", "subPathExpr"):
                if mount.get(name):
                    field_path = f"{container_path}.volumeMounts[{number}].{name}"
                    found.append(errors.field_forbidden(field_path, _NOT_EPHEMERAL))
    validate_images(ephemeral_containers, f"{path}.ephemeralContainers", found)
