"""Validation of regular, init and ephemeral containers.

Field paths are only built for errors, which keeps valid containers cheap.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (validateContainers,
validateInitContainers, validateEphemeralContainers, validateContainerCommon).
"""

from __future__ import annotations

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
from control_plane.apiserver.registry.validation.common import Found

_PULL: Final = ("Always", "IfNotPresent", "Never")
_MESSAGE: Final = ("File", "FallbackToLogsOnError")
_POLICIES: Final = ("Always", "Never", "OnFailure")
_RESTART_ACTIONS: Final = ("Restart", "RestartAllContainers")
_RESIZE: Final = ("NotRequired", "RestartContainer")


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


def _ports(ports: list[Object], path: str, found: Found) -> None:
    names: set[str] = set()
    for index, port in enumerate(ports):
        name = port.get("name")
        if name:
            problems = common.port_name_problems(name)
            for message in problems:
                found.append(errors.field_invalid(f"{path}[{index}].name", name, message))
            if not problems:
                if name in names:
                    found.append(errors.field_duplicate(f"{path}[{index}].name", name))
                names.add(name)
        number = port.get("containerPort")
        if not number:
            found.append(errors.field_required(f"{path}[{index}].containerPort"))
        elif not 0 < number < 65536:
            for message in validation_names.is_port_number(number):
                found.append(errors.field_invalid(f"{path}[{index}].containerPort", number, message))
        host = port.get("hostPort")
        if host and not 0 < host < 65536:
            for message in validation_names.is_port_number(host):
                found.append(errors.field_invalid(f"{path}[{index}].hostPort", host, message))
        if port.get("protocol") not in common.PROTOCOLS:
            common.one_of(port.get("protocol"), common.PROTOCOLS, f"{path}[{index}].protocol", found)


def _host_ports(containers: list[Object], path: str, found: Found) -> None:
    """Rejects duplicate host ports among containers that run at the same time."""
    taken: set[str] = set()
    for number, container in enumerate(containers):
        for index, port in enumerate(container.get("ports") or ()):
            if port.get("hostPort"):
                key = f"{port.get('protocol') or ''}/{port.get('hostIP') or ''}/{port['hostPort']}"
                if key in taken:
                    found.append(errors.field_duplicate(f"{path}[{number}].ports[{index}].hostPort", key))
                taken.add(key)


# ---- one container


def _common(container: Object, pod: PodContext, path: str, found: Found) -> None:
    """Validates the fields that all container types share."""
    name = container.get("name") or ""
    if not name:
        found.append(errors.field_required(f"{path}.name"))
    elif common.dns_label_problems(name):
        common.label(name, f"{path}.name", found)
    if not container.get("image"):
        found.append(errors.field_required(f"{path}.image"))
    policy = container.get("terminationMessagePolicy")
    if policy not in _MESSAGE:
        common.one_of(policy, _MESSAGE, f"{path}.terminationMessagePolicy", found)
    if container.get("ports"):
        _ports(container["ports"], f"{path}.ports", found)
    has_variables = container.get("env") or container.get("envFrom")
    if has_variables and environment.validate_environment(container, path, found):
        pod.rare.add("fileKeyRef")
    if container.get("volumeMounts") or container.get("volumeDevices"):
        mounts.validate_mounts(container, pod.volumes, path, found)
    policy = container.get("imagePullPolicy")
    if policy not in _PULL:
        common.one_of(policy, _PULL, f"{path}.imagePullPolicy", found)
    if container.get("resources"):
        resources.validate_resources(container["resources"], pod.claims, f"{path}.resources", found)
    if container.get("resizePolicy"):
        _resize_policy(container["resizePolicy"], pod.restart, f"{path}.resizePolicy", found)
    context = container.get("securityContext")
    if context:
        pod.rare.add("securityContext")
        where = f"{path}.securityContext"
        security.validate_container_context(context, where, found, host_users=pod.host_users)


def validate_images(containers: list[Object] | None, path: str, found: Found) -> None:
    """Rejects whitespace around a pod's images. Templates may have it as a placeholder."""
    for index, container in enumerate(containers or ()):
        image = container.get("image") or ""
        if image != image.strip():
            text = "must not have leading or trailing whitespace"
            found.append(errors.field_invalid(f"{path}[{index}].image", image, text))


def _resize_policy(policies: list[Object], restart: str, path: str, found: Found) -> None:
    """Validates ``resizePolicy``. As upstream, only duplicate errors include the list index."""
    seen: set[str] = set()
    for index, item in enumerate(policies):
        name, policy = item.get("resourceName") or "", item.get("restartPolicy") or ""
        if name in seen:
            found.append(errors.field_duplicate(f"{path}[{index}]", name))
        seen.add(name)
        common.one_of(name, ("cpu", "memory"), path, found)
        common.one_of(policy, _RESIZE, path, found)
        if restart == "Never" and policy != "NotRequired":
            text = "must be 'NotRequired' when pod `restartPolicy` is 'Never'"
            found.append(errors.field_invalid(path, policy, text))


_NO_POLICY: Final = "must specify restartPolicy when restart rules are used"


def _restart_policy(container: Object, path: str, found: Found) -> None:
    policy, rules = container.get("restartPolicy"), container.get("restartPolicyRules")
    if policy is not None:
        common.optional_one_of(policy, _POLICIES, f"{path}.restartPolicy", found)
    elif rules:
        found.append(errors.field_required(f"{path}.restartPolicy", _NO_POLICY))
    if rules:
        if len(rules) > 20:
            found.append(errors.field_too_many(f"{path}.restartPolicyRules", len(rules), 20))
        for index, rule in enumerate(rules):
            _restart_rule(rule, f"{path}.restartPolicyRules[{index}]", found)


def _restart_rule(rule: Object, path: str, found: Found) -> None:
    action, codes = rule.get("action") or "", rule.get("exitCodes")
    if action not in _RESTART_ACTIONS:
        found.append(errors.field_not_supported(f"{path}.action", action, _RESTART_ACTIONS))
    if codes is None:
        found.append(errors.field_required(f"{path}.exitCodes", "must be specified"))
        return
    operator, values = codes.get("operator") or "", codes.get("values") or ()
    if operator not in ("In", "NotIn"):
        found.append(errors.field_not_supported(f"{path}.exitCodes.operator", operator, ("In", "NotIn")))
    if len(values) > 255:
        found.append(errors.field_too_many(f"{path}.exitCodes.values", len(values), 255))


# ---- the lists


def validate_containers(spec: Object, pod: PodContext, path: str, found: Found) -> None:
    regular = spec.get("containers") or []
    if not regular:
        found.append(errors.field_required(f"{path}.containers"))
    names: set[str] = set()
    for index, container in enumerate(regular):
        where = f"{path}.containers[{index}]"
        _common(container, pod, where, found)
        _check_unique_name(container, names, where, found)
        probes.validate_lifecycle_and_probes(container, pod.grace, pod.system, where, found)
        if container.get("restartPolicy") is not None or container.get("restartPolicyRules"):
            _restart_policy(container, where, found)
    _host_ports(regular, f"{path}.containers", found)


_NOT_IN_INIT: Final = ("lifecycle", "livenessProbe", "readinessProbe", "startupProbe")


def validate_init_containers(spec: Object, pod: PodContext, path: str, found: Found) -> None:
    names = {container.get("name") or "" for container in spec.get("containers") or ()}
    for index, container in enumerate(spec.get("initContainers") or ()):
        where = f"{path}.initContainers[{index}]"
        _common(container, pod, where, found)
        if container.get("restartPolicy") is not None:
            _restart_policy(container, where, found)
        elif container.get("restartPolicyRules"):
            found.append(errors.field_required(f"{where}.restartPolicy", _NO_POLICY))
        _check_unique_name(container, names, where, found)
        _host_ports([container], f"{path}.initContainers", found)
        if container.get("restartPolicy") == "Always":
            probes.validate_lifecycle_and_probes(container, pod.grace, pod.system, where, found)
            continue
        for name in _NOT_IN_INIT:
            if container.get(name) is not None:
                text = "may not be set for init containers without restartPolicy=Always"
                found.append(errors.field_forbidden(f"{where}.{name}", text))
        for number, policy in enumerate(container.get("resizePolicy") or ()):
            if policy.get("restartPolicy") == "RestartContainer":
                text = "must not be set to 'RestartContainer' for non-sidecar initContainers"
                place = f"{where}.resizePolicy[{number}].restartPolicy"
                found.append(errors.field_invalid(place, "RestartContainer", text))


def _check_unique_name(container: Object, names: set[str], path: str, found: Found) -> None:
    name = container.get("name") or ""
    if name in names:
        found.append(errors.field_duplicate(f"{path}.name", name))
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


def validate_ephemeral_containers(spec: Object, pod: PodContext, path: str, found: Found) -> None:
    others = {
        item.get("name") or "" for field in ("containers", "initContainers") for item in spec.get(field) or ()
    }
    names = set(others)
    ephemeral = spec.get("ephemeralContainers") or []
    for index, container in enumerate(ephemeral):
        where = f"{path}.ephemeralContainers[{index}]"
        _common(container, pod, where, found)
        _check_unique_name(container, names, where, found)
        target = container.get("targetContainerName")
        if target and target not in others:
            found.append(errors.field_not_found(f"{where}.targetContainerName", target))
        for name in _EPHEMERAL_FORBIDDEN:
            if container.get(name):
                found.append(errors.field_forbidden(f"{where}.{name}", _NOT_EPHEMERAL))
        for number, mount in enumerate(container.get("volumeMounts") or ()):
            for name in ("subPath", "subPathExpr"):
                if mount.get(name):
                    place = f"{where}.volumeMounts[{number}].{name}"
                    found.append(errors.field_forbidden(place, _NOT_EPHEMERAL))
    validate_images(ephemeral, f"{path}.ephemeralContainers", found)
