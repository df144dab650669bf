"""Validation of pod status updates and container state transitions.

Source: kubernetes/kubernetes pkg/apis/core/validation/validation.go (ValidatePodStatusUpdate).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, pod_annotations, pod_resource_claims
from control_plane.apiserver.registry.validation.common import Found

_STATUSES: Final = ("containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses")
_HEALTH: Final = ("Healthy", "Unhealthy", "Unknown")
_MAX_MESSAGE_LENGTH: Final = 1024
_NON_NEGATIVE_MESSAGE: Final = "must be a non-negative integer"


def validate_status_update(new: Object, old: Object) -> list[FieldError]:
    status, old_status = new.get("status") or {}, old.get("status") or {}
    spec = old.get("spec") or {}
    found = pod_annotations.validate_update(new, old)
    # Kubelets often report unchanged conditions.
    if status.get("conditions") != old_status.get("conditions"):
        _conditions(status.get("conditions") or (), found)
    _nominated(status, old_status, spec, found)
    if (status.get("observedGeneration") or 0) < 0:
        where = "status.observedGeneration"
        found.append(errors.field_invalid(where, status["observedGeneration"], _NON_NEGATIVE_MESSAGE))
    if (status.get("qosClass") or "") != (old_status.get("qosClass") or ""):
        where = "status.qosClass"
        found.append(errors.field_invalid(where, status.get("qosClass") or "", common.IMMUTABLE))
    _transitions(status, old_status, spec, found)
    if status.get("resourceClaimStatuses"):
        _claims(status["resourceClaimStatuses"], new.get("spec") or {}, found)
    extended = "extendedResourceClaimStatus"
    pod_resource_claims.extended_claim_status(
        status.get(extended), new.get("spec") or {}, f"status.{extended}", found
    )
    _addresses(status, old_status, found)
    for field in _STATUSES:
        if status.get(field) != old_status.get(field):
            _container_statuses(status.get(field) or (), new.get("spec") or {}, field, found)
    return found


def _conditions(conditions: list[Object] | tuple[Object, ...], found: Found) -> None:
    for index, condition in enumerate(conditions):
        where, kind = f"status.conditions[{index}]", condition.get("type") or ""
        generation = condition.get("observedGeneration") or 0
        if generation < 0:
            found.append(
                errors.field_invalid(f"{where}.observedGeneration", generation, _NON_NEGATIVE_MESSAGE)
            )
        if kind not in ("PodScheduled", "Ready", "Initialized"):
            common.qualified_name(kind, f"{where}.Type", found)


def _nominated(status: Object, old_status: Object, spec: Object, found: Found) -> None:
    name, where = status.get("nominatedNodeName"), "status.nominatedNodeName"
    if not name or name == old_status.get("nominatedNodeName"):
        return
    common.subdomain(name, where, found)
    if spec.get("nodeName"):
        text = "may not be set on pods that are already bound to a node"
        found.append(errors.field_forbidden(where, text))


# ---- container state transitions


def _transitions(status: Object, old_status: Object, spec: Object, found: Found) -> None:
    containers = [item for field in ("initContainers", "containers") for item in spec.get(field) or ()]
    rules = [rule for container in containers for rule in container.get("restartPolicyRules") or ()]
    all_may_restart = any(rule.get("action") == "RestartAllContainers" for rule in rules)
    for field, own in (
        ("containerStatuses", "containers"),
        ("initContainerStatuses", "initContainers"),
        ("ephemeralContainerStatuses", ""),
    ):
        if not old_status.get(field) or (own and all_may_restart):
            continue
        known = {item.get("name"): item for item in spec.get(own) or ()} if own else {}
        _field_transitions(status, old_status, field, known, spec, found)


def _field_transitions(
    status: Object, old_status: Object, field: str, known: dict[Any, Object], spec: Object, found: Found
) -> None:
    now = {item.get("name"): item for item in status.get(field) or ()}
    for index, old in enumerate(old_status[field]):
        terminated, name = (old.get("state") or {}).get("terminated"), old.get("name")
        if terminated is None or name not in now:
            continue
        if (now[name].get("state") or {}).get("terminated") is not None:
            continue
        container = known.get(name)
        if container is None or not _restarts(container, field, spec, terminated.get("exitCode") or 0):
            text = "may not be transitioned to non-terminated state"
            found.append(errors.field_forbidden(f"status.{field}[{index}].state", text))


def _restarts(container: Object, field: str, spec: Object, code: int) -> bool:
    """Whether a container restarts after this exit code.

    Source: k8s.io/kubernetes pkg/api/v1/pod/util.go (ContainerShouldRestart).
    """
    for rule in container.get("restartPolicyRules") or ():
        codes = rule.get("exitCodes") or {}
        listed = code in (codes.get("values") or ())
        if codes and listed == (codes.get("operator") == "In"):
            return True
    policy = container.get("restartPolicy") or spec.get("restartPolicy") or "Always"
    return bool(policy == "Always" or (policy == "OnFailure" and code != 0))


# ---- claims and addresses


def _claims(statuses: list[Object], spec: Object, found: Found) -> None:
    known = {claim.get("name") for claim in spec.get("resourceClaims") or ()}
    seen: set[str] = set()
    for index, item in enumerate(statuses):
        path, name = f"status.resourceClaimStatuses[{index}]", item.get("name") or ""
        if name not in known:
            text = "must match the name of an entry in `spec.resourceClaims`"
            found.append(errors.field_invalid(f"{path}.name", name, text))
        if name in seen:
            found.append(errors.field_duplicate(f"{path}.name", name))
        seen.add(name)
        if item.get("resourceClaimName") is not None:
            common.subdomain(item["resourceClaimName"], f"{path}.resourceClaimName", found)


def _addresses(status: Object, old_status: Object, found: Found) -> None:
    hosts = status.get("hostIPs")
    if hosts and (status.get("hostIP") or "") != (hosts[0].get("ip") or ""):
        text = "must be equal to `hostIP`"
        found.append(errors.field_invalid("status.hostIPs[0].ip", hosts[0].get("ip") or "", text))
    for field in ("podIPs", "hostIPs"):
        items, before = status.get(field) or [], old_status.get(field) or []
        if items != before:
            _families(items, before, f"status.{field}", found)
        if field == "podIPs" and items and not (status.get("podIP") or items[0].get("ip")):
            text = "podIP and podIPs must either both be set or both be unset"
            found.append(errors.field_invalid("status.podIPs", _shown(items), text))


def _shown(items: list[Object]) -> list[Object] | None:
    """Formats IPs like upstream's internal type."""
    return [{"IP": item.get("ip") or ""} for item in items] or None


def _families(items: list[Object], old: list[Object], path: str, found: Found) -> None:
    known = {item.get("ip") for item in old}
    families = []
    for index, item in enumerate(items):
        text = item.get("ip") or ""
        if text not in known:
            common.ip_address(text, f"{path}[{index}]", found)
        address = validation_names.parse_ip(text)
        families.append(address.version if address is not None else 0)
    if len(items) > 1 and (len(items) > 2 or len(set(families)) < 2):
        text = "may specify no more than one IP for each IP family"
        found.append(errors.field_invalid(path, _shown(items), text))


# ---- containers


def _container_statuses(
    statuses: list[Object] | tuple[Object, ...], spec: Object, field: str, found: Found
) -> None:
    windows = (spec.get("os") or {}).get("name") == "windows"
    for index, item in enumerate(statuses):
        path = f"status.{field}[{index}]"
        user = (item.get("user") or {}).get("linux")
        if user is not None:
            if windows:
                found.append(errors.field_forbidden(f"{path}.user.linux", "cannot be set for a windows pod"))
            else:
                _user(user, f"{path}.user.linux", found)
        devices, path = item.get("allocatedResourcesStatus") or (), f"{path}.allocatedResourcesStatus"
        if devices and field == "ephemeralContainerStatuses":
            found.append(errors.field_forbidden(path, "must not be specified in container status"))
            continue
        for number, device in enumerate(devices):
            _health(device.get("resources") or (), f"{path}[{number}].resources", found)


def _health(resources: Iterable[Object], path: str, found: Found) -> None:
    seen: set[str] = set()
    for index, item in enumerate(resources):
        where, name = f"{path}[{index}]", item.get("resourceID") or ""
        common.optional_one_of(item.get("health") or "", _HEALTH, f"{where}.health", found)
        message = item.get("message")
        if message == "":
            found.append(errors.field_required(f"{where}.message", "must be non-empty if specified"))
        elif message and len(message.encode()) > _MAX_MESSAGE_LENGTH:
            found.append(errors.field_too_long(f"{where}.message", _MAX_MESSAGE_LENGTH))
        if name in seen:
            found.append(errors.field_duplicate(f"{where}.resourceID", name))
        seen.add(name)


def _user(user: Object, path: str, found: Found) -> None:
    number = user.get("uid") or 0
    if not 0 <= number < 2**32:
        text = validation_names.inclusive_range_error(0, 2**32 - 1)
        found.append(errors.field_invalid(f"{path}.uid", number, text))
    groups = [("gid", user.get("gid") or 0)]
    groups += [
        (f"supplementalGroups[{index}]", group)
        for index, group in enumerate(user.get("supplementalGroups") or ())
    ]
    for name, group in groups:
        for message in validation_names.is_group_id(group):
            found.append(errors.field_invalid(f"{path}.{name}", group, message))
