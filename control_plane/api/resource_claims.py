"""Resolves a pod's ResourceClaims, for the scheduler, controller and kubelet.

An entry of ``spec.resourceClaims`` names a claim or a template. The name of a claim generated from a template
is in the pod's status.

Source: k8s.io/dynamic-resource-allocation/resourceclaim.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from control_plane.api import validation_names
from control_plane.api.meta import Object, is_controlled_by, key_of, name_of, uid_of

#: The finalizer on allocated claims.
FINALIZER = "resource.kubernetes.io/delete-protection"
#: On a generated claim, the name of the pod's entry.
ENTRY_ANNOTATION = "resource.kubernetes.io/pod-claim-name"
#: On claims that the scheduler makes for a pod's extended resources.
EXTENDED_ANNOTATION = "resource.kubernetes.io/extended-resource-claim"
#: This prefix and a DeviceClass name form the class's implicit extended resource.
CLASS_PREFIX = "deviceclass.resource.kubernetes.io/"


def is_dra_resource_name(resource: str) -> bool:
    """Whether a DeviceClass can provide this container resource."""
    return resource.startswith(CLASS_PREFIX) or validation_names.is_extended_resource(resource)


def pod_claim_entries(pod: Mapping[str, Any]) -> list[Object]:
    return (pod.get("spec") or {}).get("resourceClaims") or []


def claim_name(pod: Mapping[str, Any], entry: Mapping[str, Any]) -> str | None:
    """Returns an entry's claim name: None if it is not created yet, and empty if none is needed."""
    if entry.get("resourceClaimName") is not None:
        return str(entry["resourceClaimName"])
    for status in (pod.get("status") or {}).get("resourceClaimStatuses") or ():
        if status["name"] == entry["name"]:
            return str(status.get("resourceClaimName") or "")
    return None


def extended_claim_name(pod: Mapping[str, Any]) -> str:
    """Returns the claim for the pod's extended resources, or an empty string."""
    status = (pod.get("status") or {}).get("extendedResourceClaimStatus") or {}
    return str(status.get("resourceClaimName") or "")


def extended_resource_requests(pod: Mapping[str, Any], container: str) -> dict[str, list[str]]:
    """Maps a container's DRA-backed extended resources to their request names in the claim."""
    requests: dict[str, list[str]] = {}
    status = (pod.get("status") or {}).get("extendedResourceClaimStatus") or {}
    for mapping in status.get("requestMappings") or ():
        if mapping["containerName"] == container:
            requests.setdefault(mapping["resourceName"], []).append(mapping["requestName"])
    return requests


def iter_claim_references(pod: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """Yields each of the pod's claim names, and whether the claim was generated for it."""
    for entry in pod_claim_entries(pod):
        if name := claim_name(pod, entry):
            yield name, entry.get("resourceClaimName") is None
    if name := extended_claim_name(pod):
        yield name, True


def claim_names(pod: Mapping[str, Any]) -> Iterator[str]:
    return (name for name, _ in iter_claim_references(pod))


def ownership_error(pod: Mapping[str, Any], entry: Mapping[str, Any], claim: Mapping[str, Any]) -> str:
    """Returns an error if the pod does not own a generated claim. Named claims can have any owner."""
    if entry.get("resourceClaimName") is not None or is_controlled_by(claim, pod):
        return ""
    return f"ResourceClaim {key_of(claim)} was not created for pod {key_of(pod)} (pod is not owner)"


def allocation_of(claim: Mapping[str, Any]) -> Object | None:
    return (claim.get("status") or {}).get("allocation")


def claim_consumers(claim: Mapping[str, Any]) -> list[Object]:
    """Whom the claim is reserved for."""
    return (claim.get("status") or {}).get("reservedFor") or []


def is_reserved_for(pod: Mapping[str, Any], claim: Mapping[str, Any]) -> bool:
    return any(user.get("uid") == uid_of(pod) for user in claim_consumers(claim))


def consumer_reference(pod: Mapping[str, Any]) -> Object:
    """A pod, as an entry of ``status.reservedFor``."""
    return {"resource": "pods", "name": name_of(pod), "uid": uid_of(pod)}
