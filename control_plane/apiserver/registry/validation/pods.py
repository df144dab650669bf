"""Validation of pods and pod templates.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodCreate, ValidatePodSpec,
ValidatePodTemplateSpec).
"""

from __future__ import annotations

import json
from typing import Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import pod_spec_cache
from control_plane.apiserver.registry.validation import (
    common,
    containers,
    environment,
    objectmeta,
    operating_system,
    pod_network,
    pod_resource_claims,
    resources,
    scheduling,
    security,
    volumes,
)
from control_plane.apiserver.registry.validation.common import Found

_RESTART: Final = ("Always", "OnFailure", "Never")
_PREEMPTION: Final = ("PreemptLowerPriority", "Never")
_VALID_SPECS: Final = pod_spec_cache.PassedSpecs()


MIRROR: Final = "kubernetes.io/config.mirror"
DELETION_COST: Final = "controller.kubernetes.io/pod-deletion-cost"
_TOLERATIONS: Final = "scheduler.alpha.kubernetes.io/tolerations"


def validate_pod(obj: Object) -> list[FieldError]:
    """Validates a pod on creation."""
    found: Found = []
    spec = obj.get("spec") or {}
    validate_metadata_and_spec(obj, found)
    if spec.get("ephemeralContainers"):
        found.append(errors.field_forbidden("spec.ephemeralContainers", "cannot be set on create"))
    if spec.get("schedulingGates") and spec.get("nodeName"):
        text = "cannot be set until all schedulingGates have been cleared"
        found.append(errors.field_forbidden("spec.nodeName", text))
    annotations = (obj.get("metadata") or {}).get("annotations")
    if annotations:
        security.match_annotations(annotations, spec, "spec", found)
    return found


def validate_metadata_and_spec(obj: Object, found: Found) -> None:
    """Applies the rules for both creation and updates."""
    spec, metadata = obj.get("spec") or {}, obj.get("metadata") or {}
    annotations = metadata.get("annotations")
    if annotations:
        specific_annotations(annotations, spec, "metadata.annotations", found)
    validate_pod_spec(spec, "spec", found, metadata=metadata)


def specific_annotations(annotations: dict[str, str], spec: Object, path: str, found: Found) -> None:
    if MIRROR in annotations and not spec.get("nodeName"):
        text = "must set spec.nodeName if mirror pod annotation is set"
        found.append(errors.field_invalid(f"{path}[{MIRROR}]", annotations[MIRROR], text))
    if annotations.get(_TOLERATIONS):
        _annotated_tolerations(annotations[_TOLERATIONS], path, found)
    cost = annotations.get(DELETION_COST)
    if cost is not None and not _is_int32(cost):
        found.append(errors.field_invalid(f"{path}[{DELETION_COST}]", cost, "must be a 32bit integer"))
    security.validate_annotations(annotations, spec, path, found)


def _annotated_tolerations(text: str, path: str, found: Found) -> None:
    """Validates the legacy tolerations annotation."""
    try:
        tolerations = json.loads(text)
    except (ValueError, RecursionError) as error:
        found.append(errors.field_invalid(path, _TOLERATIONS, str(error)))
        return
    if isinstance(tolerations, list) and all(isinstance(item, dict) for item in tolerations):
        for field in ("key", "operator", "value", "effect"):
            # Empty values of other types count as absent, because earlier releases stored them.
            if not all(isinstance(item.get(field) or "", str) for item in tolerations):
                found.append(errors.field_invalid(path, _TOLERATIONS, f"`{field}` must be a string"))
                return
        scheduling.validate_tolerations(tolerations, f"{path}.{_TOLERATIONS}", found)


def _is_int32(text: str) -> bool:
    """Whether the text is an int32 without a plus sign or leading zeros."""
    digits = text.removeprefix("-")
    number = common.whole_number(digits)
    if number is None or (digits != "0" and digits[0] == "0"):
        return False
    return -(2**31) <= (-number if text[0] == "-" else number) < 2**31


def validate_pod_spec(spec: Object, path: str, found: Found, *, metadata: Object | None = None) -> None:
    """Validates a pod spec on its own. ``metadata`` is None for templates."""
    name, mirror = "", False
    if metadata is not None:
        mirror = MIRROR in (metadata.get("annotations") or ())
        for volume in spec.get("volumes") or ():
            if volume.get("ephemeral"):
                # The pod's name only matters for ephemeral volumes' PVCs.
                name = metadata.get("name") or ""
                break
    mark = pod_spec_cache.spec_hash(spec, name, metadata is None, mirror)
    if mark in _VALID_SPECS:
        return
    before = len(found)
    _check_pod_spec(spec, path, found, name, mirror=mirror, template=metadata is None)
    if metadata is not None:
        _only_pods(spec, path, found)
    if len(found) == before:
        _VALID_SPECS.add(mark)


def _check_pod_spec(
    spec: Object, path: str, found: Found, pod_name: str, *, mirror: bool, template: bool
) -> None:
    if spec.get("terminationGracePeriodSeconds") is None:
        found.append(errors.field_required(f"{path}.terminationGracePeriodSeconds"))
    known = volumes.validate_volumes(spec.get("volumes"), f"{path}.volumes", found, pod_name=pod_name)
    if spec.get("resourceClaims"):
        pod_resource_claims.validate_pod_claims(
            spec["resourceClaims"], f"{path}.resourceClaims", found, mirror=mirror
        )
    pod = containers.pod_context(spec, known)
    containers.validate_containers(spec, pod, path, found)
    if spec.get("initContainers"):
        containers.validate_init_containers(spec, pod, path, found)
    if spec.get("ephemeralContainers"):
        containers.validate_ephemeral_containers(spec, pod, path, found)
    if spec.get("resources") is not None:
        resources.validate_pod_resources(spec, pod.claims, path, found)
    pod_network.validate_host_ports(spec, path, found, template=template)
    restart = spec.get("restartPolicy")
    if restart not in _RESTART:
        common.one_of(restart, _RESTART, f"{path}.restartPolicy", found)
    pod_network.validate_dns_policy(spec, path, found)
    if spec.get("nodeSelector"):
        objectmeta.validate_labels(spec["nodeSelector"], f"{path}.nodeSelector", found)
    if spec.get("securityContext"):
        security.validate_pod_context(spec["securityContext"], spec, f"{path}.securityContext", found)
    if spec.get("shareProcessNamespace") and spec.get("hostPID"):
        text = "ShareProcessNamespace and HostPID cannot both be enabled"
        found.append(errors.field_invalid(f"{path}.shareProcessNamespace", True, text))
    if spec.get("affinity"):
        scheduling.validate_affinity(spec["affinity"], f"{path}.affinity", found)
    pod_network.validate_dns_config(spec, path, found)
    _gates(spec, path, found)
    if spec.get("topologySpreadConstraints"):
        base = f"{path}.topologySpreadConstraints"
        scheduling.validate_topology_spread(spec["topologySpreadConstraints"], base, found)
    if spec.get("securityContext") or "securityContext" in pod.rare:
        operating_system.validate_host_process(spec, path, found)
    _host_users(spec, path, found)
    pod_network.validate_host_name_override(spec, path, found)
    _names_and_deadline(spec, path, found)
    _rest(spec, path, found)
    if "fileKeyRef" in pod.rare:
        everywhere = security.containers_with_paths(spec, path)
        environment.validate_file_volumes(everywhere, spec.get("volumes") or [], found)


def _gates(spec: Object, path: str, found: Found) -> None:
    for index, gate in enumerate(spec.get("readinessGates") or ()):
        where = f"{path}.readinessGates[{index}].conditionType"
        common.qualified_name(gate.get("conditionType") or "", where, found)
    seen: set[str] = set()
    for index, gate in enumerate(spec.get("schedulingGates") or ()):
        name = gate.get("name") or ""
        common.qualified_name(name, f"{path}.schedulingGates[{index}]", found)
        if name in seen:
            found.append(errors.field_duplicate(f"{path}.schedulingGates[{index}]", name))
        seen.add(name)


def _host_users(spec: Object, path: str, found: Found) -> None:
    """Rejects host namespaces in a pod that uses a user namespace."""
    if spec.get("hostUsers") is not False:
        return
    text = "when `hostUsers` is false"
    if spec.get("hostNetwork"):
        found.append(errors.field_forbidden(f"{path}.hostNetwork", text))
    for name, shown in (("hostPID", "HostPID"), ("hostIPC", "HostIPC")):
        if spec.get(name):
            found.append(errors.field_forbidden(f"{path}.{shown}", text))
    for container, base in security.containers_with_paths(spec, path):
        if container.get("volumeDevices"):
            found.append(errors.field_forbidden(f"{base}.volumeDevices", text))


def _names_and_deadline(spec: Object, path: str, found: Found) -> None:
    for name in ("serviceAccountName", "nodeName"):
        value = spec.get(name)
        if value and common.dns_subdomain_problems(value):
            common.subdomain(value, f"{path}.{name}", found)
    deadline = spec.get("activeDeadlineSeconds")
    if deadline is not None and not 1 <= deadline <= 2**31 - 1:
        text = validation_names.inclusive_range_error(1, 2**31 - 1)
        found.append(errors.field_invalid(f"{path}.activeDeadlineSeconds", deadline, text))
    for name in ("hostname", "subdomain"):
        if spec.get(name):
            common.label(spec[name], f"{path}.{name}", found)


def _rest(spec: Object, path: str, found: Found) -> None:
    if spec.get("tolerations"):
        scheduling.validate_tolerations(spec["tolerations"], f"{path}.tolerations", found)
    for index, alias in enumerate(spec.get("hostAliases") or ()):
        base = f"{path}.hostAliases[{index}]"
        common.ip_address(alias.get("ip"), f"{base}.ip", found)
        for number, hostname in enumerate(alias.get("hostnames") or ()):
            common.subdomain(hostname, f"{base}.hostnames[{number}]", found)
    if spec.get("priorityClassName"):
        common.subdomain(spec["priorityClassName"], f"{path}.priorityClassName", found)
    if spec.get("runtimeClassName") is not None:
        common.subdomain(spec["runtimeClassName"], f"{path}.runtimeClassName", found)
    preemption = spec.get("preemptionPolicy")
    if preemption is not None:
        common.one_of(preemption, _PREEMPTION, f"{path}.preemptionPolicy", found)
    if spec.get("overhead"):
        resources.validate_resources({"limits": spec["overhead"]}, (), f"{path}.overhead", found)
    operating_system.validate(spec, path, found)


def _only_pods(spec: Object, path: str, found: Found) -> None:
    """Applies the rules that templates are exempt from, because admission fills in these fields."""
    if not spec.get("serviceAccountName"):
        for index, volume in enumerate(spec.get("volumes") or ()):
            for number, source in enumerate((volume.get("projected") or {}).get("sources") or ()):
                if source.get("serviceAccountToken") is not None:
                    where = f"{path}.volumes[{index}].projected.sources[{number}].serviceAccountToken"
                    text = "must not be specified when serviceAccountName is not set"
                    found.append(errors.field_forbidden(where, text))
    for field in ("containers", "initContainers"):
        containers.validate_images(spec.get(field), f"{path}.{field}", found)


def validate_template(template: Object | None, path: str, found: Found) -> None:
    """A pod template: labels, annotations and the spec."""
    template = template or {}
    metadata, spec = template.get("metadata") or {}, template.get("spec") or {}
    annotations = metadata.get("annotations")
    # Upstream's paths leave ``metadata`` out.
    objectmeta.validate_labels(metadata.get("labels"), f"{path}.labels", found)
    objectmeta.validate_annotations(annotations, f"{path}.annotations", found)
    if annotations:
        specific_annotations(annotations, spec, f"{path}.annotations", found)
    validate_pod_spec(spec, f"{path}.spec", found)
    if annotations:
        security.match_annotations(annotations, spec, f"{path}.spec", found)
    if spec.get("ephemeralContainers"):
        text = "ephemeral containers not allowed in pod template"
        found.append(errors.field_forbidden(f"{path}.spec.ephemeralContainers", text))


def validate_pod_template_object(obj: Object) -> list[FieldError]:
    found: Found = []
    validate_template(obj.get("template"), "template", found)
    return found
