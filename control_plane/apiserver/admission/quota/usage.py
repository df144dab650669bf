"""Computes the quota usage of a single object.

A usage maps quota names (``pods``, ``requests.cpu``, ``count/deployments.apps``) to quantities in text.

Source: kubernetes/pkg/quota/v1/evaluator/core, k8s.io/apiserver/pkg/quota/v1 (resources.go,
generic/evaluator.go).
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Final

from control_plane.api import quantity, resource_claims, scheme
from control_plane.api.meta import Object, parse_time
from control_plane.api.resize_states import Field, resize_states
from control_plane.apiserver.admission.quota import device_claims
from control_plane.apiserver.storage.interface import Store

type Usage = dict[str, str]
_CLASS_ANNOTATION: Final = "volume.beta.kubernetes.io/storage-class"
_CLASS_SUFFIX: Final = ".storageclass.storage.k8s.io/"
#: Kinds that count under their plain name too.
_LEGACY_COUNTS: Final = frozenset(("configmaps", "replicationcontrollers", "resourcequotas", "secrets"))
_RESOURCE_CLAIMS: Final = ("resource.k8s.io", "resourceclaims")
_COMPUTE: Final = ("cpu", "memory", "ephemeral-storage")
_POD_NAMES: Final = frozenset(
    ("pods", *(f"{prefix}{name}" for prefix in ("", "requests.", "limits.") for name in _COMPUTE))
)
#: Quotas have no effect on Events, nor on cluster-scoped resources and those that are not stored.
_NEVER_COUNTED: Final = frozenset(
    (item.group, item.resource)
    for item in scheme.RESOURCES
    if item.resource == "events" or not (item.namespaced and item.storage_prefix)
)


def object_count_quota_name(group: str, resource: str) -> str:
    return f"count/{resource}.{group}" if group else f"count/{resource}"


def object_usage(
    group: str,
    resource: str,
    obj: Object,
    now: datetime | None = None,
    store: Store | None = None,
    claims_by_owner: device_claims.ClaimsByOwner | None = None,
) -> Usage:
    """Returns an object's usage under every name that a quota can limit.

    ``now`` is passed to ``is_pod_finished``, and ``store`` resolves the extended resource names of devices.
    A caller that counts all ResourceClaims passes ``claims_by_owner``, or each would search the others.
    """
    result: Usage = {object_count_quota_name(group, resource): "1"}
    if group:
        if (group, resource) == ("resource.k8s.io", "resourceclaims"):
            result.update(_resource_claim_usage(obj, now, store, claims_by_owner))
        return result
    if resource in _LEGACY_COUNTS:
        result[resource] = "1"
    elif resource == "pods":
        if not is_pod_finished(obj, now):
            result.update(_pod_usage(obj))
    elif resource == "services":
        result.update(_service_usage(obj))
    elif resource == "persistentvolumeclaims":
        result.update(_pvc_usage(obj))
    return result


def _resource_claim_usage(
    claim: Object,
    now: datetime | None,
    store: Store | None,
    claims_by_owner: device_claims.ClaimsByOwner | None,
) -> Usage:
    """Returns a claim's usage, less the extended resources that are already charged to its pod."""
    claim_usage = device_claims.resource_claim_usage(claim, store)
    pod = device_claims.owning_pod(claim, store, claims_by_owner) if store is not None else None
    if pod is None or is_pod_finished(pod, now):
        return claim_usage
    remaining_usage = subtract(claim_usage, _pod_usage(pod))
    return {name: remaining_usage[name] for name in claim_usage if quantity.parse(remaining_usage[name]) > 0}


def is_pod_finished(pod: Object, now: datetime | None = None) -> bool:
    """Whether the pod has terminated or, if ``now`` is given, has exceeded its grace period.

    A pod stuck on a lost node must not block its replacement.

    Source: QuotaV1Pod.
    """
    if (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed"):
        return True
    metadata = pod.get("metadata") or {}
    deleted_at, grace = metadata.get("deletionTimestamp"), metadata.get("deletionGracePeriodSeconds")
    if now is None or not deleted_at or grace is None:
        return False
    return (now - parse_time(str(deleted_at))).total_seconds() > int(grace)


def _pod_usage(pod: Object) -> Usage:
    result: Usage = {"pods": "1"}
    for name, amount in _held_resources(pod, "requests").items():
        if name in _COMPUTE or name.startswith("hugepages-"):
            result[name] = result[f"requests.{name}"] = amount
        elif resource_claims.is_dra_resource_name(name):
            result[f"requests.{name}"] = amount
    for name, amount in _held_resources(pod, "limits").items():
        if name in _COMPUTE:
            result[f"limits.{name}"] = amount
    return result


def _held_resources(pod: Object, field: Field) -> Usage:
    """Returns the pod's requests or limits, including what it still holds during a resize."""
    spec = pod.get("spec") or {}
    held: Usage = {}
    for state in resize_states(pod, field) or (spec,):
        held = _max_usage(held, pod_resources(state, field, spec.get("overhead") or {}))
    return held


def pod_resources(spec: Object, field: str, overhead: Mapping[str, str]) -> Usage:
    """Returns a pod's effective requests or limits, including sidecars, init containers and overhead."""
    pod_level = (spec.get("resources") or {}).get(field)
    total: Usage = {}
    for container in spec.get("containers") or ():
        total |= _sums(total, (container.get("resources") or {}).get(field) or {})
    sidecars: Usage = {}
    init_peak: Usage = {}
    for container in spec.get("initContainers") or ():
        amounts = (container.get("resources") or {}).get(field) or {}
        with_sidecars = _sums(sidecars, amounts)
        init_peak |= _larger_amounts(init_peak, with_sidecars)
        if container.get("restartPolicy") == "Always":
            total |= _sums(total, amounts)
            sidecars |= with_sidecars
    total = _max_usage(total, init_peak)
    if pod_level:
        total = {**total, **pod_level}
    if field == "limits":
        # Overhead is only added to limits that are set.
        overhead = {name: amount for name, amount in overhead.items() if quantity.parse(total.get(name, "0"))}
    return add(total, overhead)


def _service_usage(service: Object) -> Usage:
    spec = service.get("spec") or {}
    service_type = spec.get("type") or "ClusterIP"
    ports = spec.get("ports") or ()
    result: Usage = {"services": "1", "services.nodeports": "0", "services.loadbalancers": "0"}
    if service_type == "NodePort":
        result["services.nodeports"] = str(len(ports))
    elif service_type == "LoadBalancer":
        result["services.loadbalancers"] = "1"
        node_ports = len(ports)
        if spec.get("allocateLoadBalancerNodePorts") is False:
            node_ports = sum(1 for port in ports if port.get("nodePort"))
        result["services.nodeports"] = str(node_ports)
    return result


def _pvc_usage(claim: Object) -> Usage:
    spec = claim.get("spec") or {}
    annotations = (claim.get("metadata") or {}).get("annotations") or {}
    name = annotations.get(_CLASS_ANNOTATION, spec.get("storageClassName"))
    result: Usage = {"persistentvolumeclaims": "1"}
    storage = ((spec.get("resources") or {}).get("requests") or {}).get("storage")
    if storage is not None:
        # A volume keeps its size when the request is lowered after an expansion.
        allocated_storage = ((claim.get("status") or {}).get("allocatedResources") or {}).get(
            "storage", storage
        )
        storage = max(str(storage), str(allocated_storage), key=quantity.parse)
        if quantity.parse(storage).denominator != 1:
            storage = str(quantity.value(storage))
        result["requests.storage"] = storage
    if name:
        result[f"{name}{_CLASS_SUFFIX}persistentvolumeclaims"] = "1"
        if storage is not None:
            result[f"{name}{_CLASS_SUFFIX}requests.storage"] = storage
    return result


def add(left: Mapping[str, str], right: Mapping[str, str]) -> Usage:
    return {**left, **_sums(left, right)}


def _sums(left: Mapping[str, str], right: Mapping[str, str]) -> Usage:
    """Returns the sums for the names in ``right``. The work does not depend on the size of ``left``."""
    return {
        name: quantity.add(left[name], amount) if name in left else str(amount)
        for name, amount in right.items()
    }


def subtract(left: Mapping[str, str], right: Mapping[str, str]) -> Usage:
    return {name: quantity.subtract(left.get(name, "0"), right.get(name, "0")) for name in {**left, **right}}


def _max_usage(left: Mapping[str, str], right: Mapping[str, str]) -> Usage:
    return {**left, **_larger_amounts(left, right)}


def _larger_amounts(left: Mapping[str, str], right: Mapping[str, str]) -> Usage:
    return {
        name: str(amount)
        for name, amount in right.items()
        if name not in left or quantity.parse(amount) > quantity.parse(left[name])
    }


def counted_resources(names: Iterable[str]) -> set[tuple[str, str]]:
    """Returns the (group, resource) pairs that these quota names count."""
    resources: set[tuple[str, str]] = set()
    for name in names:
        if name.startswith("count/"):
            resource, _, group = name[len("count/") :].partition(".")
            resources.add((group, resource))
        elif name in _LEGACY_COUNTS:
            resources.add(("", name))
        elif name == "services" or name.startswith("services."):
            resources.add(("", "services"))
        elif name in ("persistentvolumeclaims", "requests.storage") or _CLASS_SUFFIX in name:
            resources.add(("", "persistentvolumeclaims"))
        elif name.endswith(device_claims.SUFFIX):
            resources.add(_RESOURCE_CLAIMS)
        elif name.startswith("requests.") and resource_claims.is_dra_resource_name(
            name.removeprefix("requests.")
        ):
            resources |= {("", "pods"), _RESOURCE_CLAIMS}
        elif name in _POD_NAMES or name.removeprefix("requests.").startswith("hugepages-"):
            resources.add(("", "pods"))
    return resources - _NEVER_COUNTED


def storage_prefix(store: Store, group: str, resource: str) -> str | None:
    """Returns the resource's storage prefix, or None if it is not served."""
    for candidate in scheme.RESOURCES:
        if (candidate.group, candidate.resource) == (group, resource) and candidate.storage_prefix:
            return candidate.storage_prefix
    custom_prefix = f"{group}/{resource}"
    return custom_prefix if group and store.is_registered(custom_prefix) else None


def limited_resource_names(quota: Object, group: str, resource: str) -> set[str]:
    """Names in ``spec.hard`` that objects of this kind may use."""
    hard_limits = (quota.get("spec") or {}).get("hard") or {}
    return {name for name in hard_limits if (group, resource) in counted_resources((name,))}
