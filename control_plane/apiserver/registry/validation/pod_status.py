"""Validation of pod status updates and container state transitions.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodStatusUpdate).
"""

from collections.abc import Iterable
from typing import Any, Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pod_annotations, pod_resource_claims
from control_plane.apiserver.registry.validation.common import FieldErrors

_STATUSES: Final = ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses")
_HEALTH: Final = ("Healthy", "Unhealthy", "Unknown")
_MAX_MESSAGE_LENGTH: Final = 1024
_NON_NEGATIVE_MESSAGE: Final = "must be a non-negative integer"


def validate_status_update(new: Object, old: Object) -> list[FieldError]:
    status, old_status = new.get("status") or {}, old.get("status") or {}
    spec = old.get("spec") or {}
    field_errors = pod_annotations.validate_update(new, old)
    # Kubelets often report unchanged conditions.
    if status.get("conditions") != old_status.get("conditions"):
        _validate_conditions(status.get("conditions") or (), field_errors)
    _validate_nominated_node_name(status, old_status, spec, field_errors)
    if (status.get("observedGeneration") or 0) < 0:
        field_path = "status.observedGeneration"
        field_errors.append(
            errors.field_invalid(field_path, status["observedGeneration"], _NON_NEGATIVE_MESSAGE)
        )
    if (status.get("qosClass") or "") != (old_status.get("qosClass") or ""):
        field_path = "status.qosClass"
        field_errors.append(errors.field_invalid(field_path, status.get("qosClass") or "", common.IMMUTABLE))
    _validate_state_transitions(status, old_status, spec, field_errors)
    if status.get("resourceClaimStatuses"):
        _validate_resource_claim_statuses(
            status["resourceClaimStatuses"], new.get("spec") or {}, field_errors
        )
    extended_field = "extendedResourceClaimStatus"
    pod_resource_claims.validate_extended_claim_status(
        status.get(extended_field), new.get("spec") or {}, f"status.{extended_field}", field_errors
    )
    _validate_pod_and_host_ips(status, old_status, field_errors)
    for field in _STATUSES:
        if status.get(field) != old_status.get(field):
            _validate_container_statuses(status.get(field) or (), new.get("spec") or {}, field, field_errors)
    return field_errors


def _validate_conditions(conditions: list[Object] | tuple[Object, ...], field_errors: FieldErrors) -> None:
    for index, condition in enumerate(conditions):
        field_path, condition_type = f"status.conditions[{index}]", condition.get("type") or ""
        generation = condition.get("observedGeneration") or 0
        if generation < 0:
            field_errors.append(
                errors.field_invalid(f"{field_path}.observedGeneration", generation, _NON_NEGATIVE_MESSAGE)
            )
        if condition_type not in ("PodScheduled", "Ready", "Initialized"):
            common.validate_qualified_name(condition_type, f"{field_path}.Type", field_errors)


def _validate_nominated_node_name(
    status: Object, old_status: Object, spec: Object, field_errors: FieldErrors
) -> None:
    name, field_path = status.get("nominatedNodeName"), "status.nominatedNodeName"
    if not name or name == old_status.get("nominatedNodeName"):
        return
    common.validate_dns_subdomain(name, field_path, field_errors)
    if spec.get("nodeName"):
        text = "may not be set on pods that are already bound to a node"
        field_errors.append(errors.field_forbidden(field_path, text))


# ---- container state transitions


def _validate_state_transitions(
    status: Object, old_status: Object, spec: Object, field_errors: FieldErrors
) -> None:
    containers = [item for field in ("initContainers", "containers") for item in spec.get(field) or ()]
    rules = [rule for container in containers for rule in container.get("restartPolicyRules") or ()]
    all_may_restart = any(rule.get("action") == "RestartAllContainers" for rule in rules)
    for field, spec_field in (
        ("containerStatuses", "containers"),
        ("initContainerStatuses", "initContainers"),
        ("ephemeralContainerStatuses", ""),
    ):
        if not old_status.get(field) or (spec_field and all_may_restart):
            continue
        by_name = {item.get("name"): item for item in spec.get(spec_field) or ()} if spec_field else {}
        _validate_status_list_transitions(status, old_status, field, by_name, spec, field_errors)


def _validate_status_list_transitions(
    status: Object,
    old_status: Object,
    field: str,
    by_name: dict[Any, Object],
    spec: Object,
    field_errors: FieldErrors,
) -> None:
    new_statuses = {item.get("name"): item for item in status.get(field) or ()}
    for index, old in enumerate(old_status[field]):
        terminated_state, name = (old.get("state") or {}).get("terminated"), old.get("name")
        if terminated_state is None or name not in new_statuses:
            continue
        if (new_statuses[name].get("state") or {}).get("terminated") is not None:
            continue
        container = by_name.get(name)
        if container is None or not _should_restart_on_exit(
            container, field, spec, terminated_state.get("exitCode") or 0
        ):
            text = "may not be transitioned to non-terminated state"
            field_errors.append(errors.field_forbidden(f"status.{field}[{index}].state", text))


def _should_restart_on_exit(container: Object, field: str, spec: Object, code: int) -> bool:
    """Whether a container restarts after this exit code.

    Source: k8s.io/kubernetes pkg/api/v1/pod/util.go (ContainerShouldRestart).
    """
    for rule in container.get("restartPolicyRules") or ():
        codes = rule.get("exitCodes") or {}
        is_listed = code in (codes.get("values") or ())
        if codes and is_listed == (codes.get("operator") == "In"):
            return True
    policy = container.get("restartPolicy") or spec.get("restartPolicy") or "Always"
    return bool(policy == "Always" or (policy == "OnFailure" and code != 0))


# ---- claims and addresses


def _validate_resource_claim_statuses(
    statuses: list[Object], spec: Object, field_errors: FieldErrors
) -> None:
    claim_names = {claim.get("name") for claim in spec.get("resourceClaims") or ()}
    seen: set[str] = set()
    for index, item in enumerate(statuses):
        path, name = f"status.resourceClaimStatuses[{index}]", item.get("name") or ""
        if name not in claim_names:
            text = "must match the name of an entry in `spec.resourceClaims`"
            field_errors.append(errors.field_invalid(f"{path}.name", name, text))
        if name in seen:
            field_errors.append(errors.field_duplicate(f"{path}.name", name))
        seen.add(name)
        if item.get("resourceClaimName") is not None:
            common.validate_dns_subdomain(
                item["resourceClaimName"], f"{path}.resourceClaimName", field_errors
            )


def _validate_pod_and_host_ips(status: Object, old_status: Object, field_errors: FieldErrors) -> None:
    hosts = status.get("hostIPs")
    if hosts and (status.get("hostIP") or "") != (hosts[0].get("ip") or ""):
        text = "must be equal to `hostIP`"
        field_errors.append(errors.field_invalid("status.hostIPs[0].ip", hosts[0].get("ip") or "", text))
    for field in ("podIPs", "hostIPs"):
        items, old_items = status.get(field) or [], old_status.get(field) or []
        if items != old_items:
            _validate_ip_families(items, old_items, f"status.{field}", field_errors)
        if field == "podIPs" and items and not (status.get("podIP") or items[0].get("ip")):
            text = "podIP and podIPs must either both be set or both be unset"
            field_errors.append(errors.field_invalid("status.podIPs", _to_internal_ips(items), text))


def _to_internal_ips(items: list[Object]) -> list[Object] | None:
    """Formats IPs like upstream's internal type."""
    return [{"IP": item.get("ip") or ""} for item in items] or None


def _validate_ip_families(
    items: list[Object], old: list[Object], path: str, field_errors: FieldErrors
) -> None:
    old_ips = {item.get("ip") for item in old}
    families = []
    for index, item in enumerate(items):
        text = item.get("ip") or ""
        if text not in old_ips:
            common.validate_ip_address(text, f"{path}[{index}]", field_errors)
        address = validation_names.parse_ip(text)
        families.append(address.version if address is not None else 0)
    if len(items) > 1 and (len(items) > 2 or len(set(families)) < 2):
        text = "may specify no more than one IP for each IP family"
        field_errors.append(errors.field_invalid(path, _to_internal_ips(items), text))


# ---- containers


def _validate_container_statuses(
    statuses: list[Object] | tuple[Object, ...], spec: Object, field: str, field_errors: FieldErrors
) -> None:
    is_windows = (spec.get("os") or {}).get("name") == "windows"
    for index, item in enumerate(statuses):
        path = f"status.{field}[{index}]"
        user = (item.get("user") or {}).get("linux")
        if user is not None:
            if is_windows:
                field_errors.append(
                    errors.field_forbidden(f"{path}.user.linux", "cannot be set for a windows pod")
                )
            else:
                _validate_container_user(user, f"{path}.user.linux", field_errors)
        devices, path = item.get("allocatedResourcesStatus") or (), f"{path}.allocatedResourcesStatus"
        if devices and field == "ephemeralContainerStatuses":
            field_errors.append(errors.field_forbidden(path, "must not be specified in container status"))
            continue
        for number, device in enumerate(devices):
            _validate_resource_health(
                device.get("resources") or (), f"{path}[{number}].resources", field_errors
            )


def _validate_resource_health(resources: Iterable[Object], path: str, field_errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, item in enumerate(resources):
        field_path, name = f"{path}[{index}]", item.get("resourceID") or ""
        common.validate_optional_enum(item.get("health") or "", _HEALTH, f"{field_path}.health", field_errors)
        message = item.get("message")
        if message == "":
            field_errors.append(
                errors.field_required(f"{field_path}.message", "must be non-empty if specified")
            )
        elif message and len(message.encode()) > _MAX_MESSAGE_LENGTH:
            field_errors.append(errors.field_too_long(f"{field_path}.message", _MAX_MESSAGE_LENGTH))
        if name in seen:
            field_errors.append(errors.field_duplicate(f"{field_path}.resourceID", name))
        seen.add(name)


def _validate_container_user(user: Object, path: str, field_errors: FieldErrors) -> None:
    uid = user.get("uid") or 0
    if not 0 <= uid < 2**32:
        text = validation_names.inclusive_range_error(0, 2**32 - 1)
        field_errors.append(errors.field_invalid(f"{path}.uid", uid, text))
    groups = [("gid", user.get("gid") or 0)]
    groups += [
        (f"supplementalGroups[{index}]", group)
        for index, group in enumerate(user.get("supplementalGroups") or ())
    ]
    for name, group in groups:
        for message in validation_names.is_group_id(group):
            field_errors.append(errors.field_invalid(f"{path}.{name}", group, message))
