"""Validation of pods and pod templates.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodCreate, ValidatePodSpec,
ValidatePodTemplateSpec).
"""

from typing import Final

from control_plane.api import errors, toleration_annotations, validation_names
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
from control_plane.apiserver.registry.validation.common import FieldErrors

_RESTART_POLICIES: Final = ("Always", "OnFailure", "Never")
_PREEMPTION_POLICIES: Final = ("PreemptLowerPriority", "Never")
_VALID_SPECS: Final = pod_spec_cache.PassedSpecs()


MIRROR: Final = "kubernetes.io/config.mirror"
DELETION_COST: Final = "controller.kubernetes.io/pod-deletion-cost"
_TOLERATIONS: Final = toleration_annotations.POD_ANNOTATION


def validate_pod(obj: Object) -> list[FieldError]:
    """Validates a pod on creation."""
    field_errors: FieldErrors = []
    spec = obj.get("spec") or {}
    validate_metadata_and_spec(obj, field_errors)
    if spec.get("ephemeralContainers"):
        field_errors.append(errors.field_forbidden("spec.ephemeralContainers", "cannot be set on create"))
    if spec.get("schedulingGates") and spec.get("nodeName"):
        text = "cannot be set until all schedulingGates have been cleared"
        field_errors.append(errors.field_forbidden("spec.nodeName", text))
    annotations = (obj.get("metadata") or {}).get("annotations")
    if annotations:
        security.validate_annotations_match_fields(annotations, spec, "spec", field_errors)
    return field_errors


def validate_metadata_and_spec(obj: Object, field_errors: FieldErrors) -> None:
    """Applies the rules for both creation and updates."""
    spec, metadata = obj.get("spec") or {}, obj.get("metadata") or {}
    annotations = metadata.get("annotations")
    if annotations:
        validate_pod_specific_annotations(annotations, spec, "metadata.annotations", field_errors)
    validate_pod_spec(spec, "spec", field_errors, metadata=metadata)


def validate_pod_specific_annotations(
    annotations: dict[str, str], spec: Object, path: str, field_errors: FieldErrors
) -> None:
    if MIRROR in annotations and not spec.get("nodeName"):
        text = "must set spec.nodeName if mirror pod annotation is set"
        field_errors.append(errors.field_invalid(f"{path}[{MIRROR}]", annotations[MIRROR], text))
    if annotations.get(_TOLERATIONS):
        _validate_tolerations_annotation(annotations[_TOLERATIONS], path, field_errors)
    cost = annotations.get(DELETION_COST)
    if cost is not None and not _is_int32(cost):
        field_errors.append(errors.field_invalid(f"{path}[{DELETION_COST}]", cost, "must be a 32bit integer"))
    security.validate_annotations(annotations, spec, path, field_errors)


def _validate_tolerations_annotation(text: str, path: str, field_errors: FieldErrors) -> None:
    """Validates the legacy tolerations annotation."""
    try:
        tolerations = toleration_annotations.decode(text)
    except ValueError as error:
        field_errors.append(errors.field_invalid(path, _TOLERATIONS, str(error)))
    else:
        scheduling.validate_tolerations(tolerations, f"{path}.{_TOLERATIONS}", field_errors)


def _is_int32(text: str) -> bool:
    """Whether the text is an int32 without a plus sign or leading zeros."""
    digits = text.removeprefix("-")
    number = common.parse_non_negative_int(digits)
    if number is None or (digits != "0" and digits[0] == "0"):
        return False
    return -(2**31) <= (-number if text[0] == "-" else number) < 2**31


def validate_pod_spec(
    spec: Object, path: str, field_errors: FieldErrors, *, metadata: Object | None = None
) -> None:
    """Validates a pod spec on its own. ``metadata`` is None for templates."""
    name, mirror = "", False
    if metadata is not None:
        mirror = MIRROR in (metadata.get("annotations") or ())
        for volume in spec.get("volumes") or ():
            if volume.get("ephemeral"):
                # The pod's name only matters for ephemeral volumes' PVCs.
                name = metadata.get("name") or ""
                break
    cache_key = pod_spec_cache.spec_hash(spec, name, metadata is None, mirror)
    if cache_key in _VALID_SPECS:
        return
    old_error_count = len(field_errors)
    _validate_pod_spec_uncached(spec, path, field_errors, name, mirror=mirror, template=metadata is None)
    if metadata is not None:
        _validate_pod_only_fields(spec, path, field_errors)
    if len(field_errors) == old_error_count:
        _VALID_SPECS.add(cache_key)


def _validate_pod_spec_uncached(
    spec: Object, path: str, field_errors: FieldErrors, pod_name: str, *, mirror: bool, template: bool
) -> None:
    if spec.get("terminationGracePeriodSeconds") is None:
        field_errors.append(errors.field_required(f"{path}.terminationGracePeriodSeconds"))
    volumes_by_name = volumes.validate_volumes(
        spec.get("volumes"), f"{path}.volumes", field_errors, pod_name=pod_name
    )
    if spec.get("resourceClaims"):
        pod_resource_claims.validate_pod_resource_claims(
            spec["resourceClaims"], f"{path}.resourceClaims", field_errors, mirror=mirror
        )
    pod = containers.pod_context(spec, volumes_by_name)
    containers.validate_containers(spec, pod, path, field_errors)
    if spec.get("initContainers"):
        containers.validate_init_containers(spec, pod, path, field_errors)
    if spec.get("ephemeralContainers"):
        containers.validate_ephemeral_containers(spec, pod, path, field_errors)
    if spec.get("resources") is not None:
        resources.validate_pod_resources(spec, pod.claims, path, field_errors)
    pod_network.validate_host_ports(spec, path, field_errors, template=template)
    restart = spec.get("restartPolicy")
    if restart not in _RESTART_POLICIES:
        common.validate_required_enum(restart, _RESTART_POLICIES, f"{path}.restartPolicy", field_errors)
    pod_network.validate_dns_policy(spec, path, field_errors)
    if spec.get("nodeSelector"):
        objectmeta.validate_labels(spec["nodeSelector"], f"{path}.nodeSelector", field_errors)
    if spec.get("securityContext"):
        security.validate_pod_security_context(
            spec["securityContext"], spec, f"{path}.securityContext", field_errors
        )
    if spec.get("shareProcessNamespace") and spec.get("hostPID"):
        text = "ShareProcessNamespace and HostPID cannot both be enabled"
        field_errors.append(errors.field_invalid(f"{path}.shareProcessNamespace", True, text))
    if spec.get("affinity"):
        scheduling.validate_affinity(spec["affinity"], f"{path}.affinity", field_errors)
    pod_network.validate_dns_config(spec, path, field_errors)
    _validate_readiness_and_scheduling_gates(spec, path, field_errors)
    if spec.get("topologySpreadConstraints"):
        constraints_path = f"{path}.topologySpreadConstraints"
        scheduling.validate_topology_spread(spec["topologySpreadConstraints"], constraints_path, field_errors)
    if spec.get("securityContext") or "securityContext" in pod.rare:
        operating_system.validate_host_process(spec, path, field_errors)
    _validate_host_users(spec, path, field_errors)
    pod_network.validate_host_name_override(spec, path, field_errors)
    _validate_names_and_deadline(spec, path, field_errors)
    _validate_remaining_spec_fields(spec, path, field_errors)
    if "fileKeyRef" in pod.rare:
        all_containers = security.containers_with_paths(spec, path)
        environment.validate_file_key_ref_volumes(all_containers, spec.get("volumes") or [], field_errors)


def _validate_readiness_and_scheduling_gates(spec: Object, path: str, field_errors: FieldErrors) -> None:
    for index, gate in enumerate(spec.get("readinessGates") or ()):
        field_path = f"{path}.readinessGates[{index}].conditionType"
        common.validate_qualified_name(gate.get("conditionType") or "", field_path, field_errors)
    seen: set[str] = set()
    for index, gate in enumerate(spec.get("schedulingGates") or ()):
        name = gate.get("name") or ""
        common.validate_qualified_name(name, f"{path}.schedulingGates[{index}]", field_errors)
        if name in seen:
            field_errors.append(errors.field_duplicate(f"{path}.schedulingGates[{index}]", name))
        seen.add(name)


def _validate_host_users(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Rejects host namespaces in a pod that uses a user namespace."""
    if spec.get("hostUsers") is not False:
        return
    text = "when `hostUsers` is false"
    if spec.get("hostNetwork"):
        field_errors.append(errors.field_forbidden(f"{path}.hostNetwork", text))
    for name, go_name in (("hostPID", "HostPID"), ("hostIPC", "HostIPC")):
        if spec.get(name):
            field_errors.append(errors.field_forbidden(f"{path}.{go_name}", text))
    for container, container_path in security.containers_with_paths(spec, path):
        if container.get("volumeDevices"):
            field_errors.append(errors.field_forbidden(f"{container_path}.volumeDevices", text))


def _validate_names_and_deadline(spec: Object, path: str, field_errors: FieldErrors) -> None:
    for name in ("serviceAccountName", "nodeName"):
        value = spec.get(name)
        if value and common.dns_subdomain_problems(value):
            common.validate_dns_subdomain(value, f"{path}.{name}", field_errors)
    deadline = spec.get("activeDeadlineSeconds")
    if deadline is not None and not 1 <= deadline <= 2**31 - 1:
        text = validation_names.inclusive_range_error(1, 2**31 - 1)
        field_errors.append(errors.field_invalid(f"{path}.activeDeadlineSeconds", deadline, text))
    for name in ("hostname", "subdomain"):
        if spec.get(name):
            common.validate_dns_label(spec[name], f"{path}.{name}", field_errors)


def _validate_remaining_spec_fields(spec: Object, path: str, field_errors: FieldErrors) -> None:
    if spec.get("tolerations"):
        scheduling.validate_tolerations(spec["tolerations"], f"{path}.tolerations", field_errors)
    for index, alias in enumerate(spec.get("hostAliases") or ()):
        item_path = f"{path}.hostAliases[{index}]"
        common.validate_ip_address(alias.get("ip"), f"{item_path}.ip", field_errors)
        for number, hostname in enumerate(alias.get("hostnames") or ()):
            common.validate_dns_subdomain(hostname, f"{item_path}.hostnames[{number}]", field_errors)
    if spec.get("priorityClassName"):
        common.validate_dns_subdomain(spec["priorityClassName"], f"{path}.priorityClassName", field_errors)
    if spec.get("runtimeClassName") is not None:
        common.validate_dns_subdomain(spec["runtimeClassName"], f"{path}.runtimeClassName", field_errors)
    preemption_policy = spec.get("preemptionPolicy")
    if preemption_policy is not None:
        common.validate_required_enum(
            preemption_policy, _PREEMPTION_POLICIES, f"{path}.preemptionPolicy", field_errors
        )
    if spec.get("overhead"):
        resources.validate_resources({"limits": spec["overhead"]}, (), f"{path}.overhead", field_errors)
    operating_system.validate(spec, path, field_errors)


def _validate_pod_only_fields(spec: Object, path: str, field_errors: FieldErrors) -> None:
    """Applies the rules that templates are exempt from, because admission fills in these fields."""
    if not spec.get("serviceAccountName"):
        for index, volume in enumerate(spec.get("volumes") or ()):
            for number, source in enumerate((volume.get("projected") or {}).get("sources") or ()):
                if source.get("serviceAccountToken") is not None:
                    field_path = f"{path}.volumes[{index}].projected.sources[{number}].serviceAccountToken"
                    text = "must not be specified when serviceAccountName is not set"
                    field_errors.append(errors.field_forbidden(field_path, text))
    for field in ("containers", "initContainers"):
        containers.validate_images(spec.get(field), f"{path}.{field}", field_errors)


def validate_pod_template_spec(template: Object | None, path: str, field_errors: FieldErrors) -> None:
    """A pod template: labels, annotations and the spec."""
    template = template or {}
    metadata, spec = template.get("metadata") or {}, template.get("spec") or {}
    annotations = metadata.get("annotations")
    # Upstream's paths leave ``metadata`` out.
    objectmeta.validate_labels(metadata.get("labels"), f"{path}.labels", field_errors)
    objectmeta.validate_annotations(annotations, f"{path}.annotations", field_errors)
    if annotations:
        validate_pod_specific_annotations(annotations, spec, f"{path}.annotations", field_errors)
    validate_pod_spec(spec, f"{path}.spec", field_errors)
    if annotations:
        security.validate_annotations_match_fields(annotations, spec, f"{path}.spec", field_errors)
    if spec.get("ephemeralContainers"):
        text = "ephemeral containers not allowed in pod template"
        field_errors.append(errors.field_forbidden(f"{path}.spec.ephemeralContainers", text))


def validate_pod_template_object(obj: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    validate_pod_template_spec(obj.get("template"), "template", field_errors)
    return field_errors
