"""Claims of devices, as pods name them: what the scheduler, the controller and kubelets have to agree on.

An entry of a pod's ``spec.resourceClaims`` names a claim, or a template out of which one is made for the pod;
the name of that one stands in the pod's status.

Source: k8s.io/dynamic-resource-allocation/resourceclaim.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from control_plane.api import validation_names
from control_plane.api.meta import Object, is_controlled_by, key_of, name_of, uid_of

#: On claims that have devices.
FINALIZER = "resource.kubernetes.io/delete-protection"
#: On claims out of templates: for which entry of the pod.
ENTRY_ANNOTATION = "resource.kubernetes.io/pod-claim-name"
#: On claims that the scheduler makes for a pod's extended resources.
EXTENDED_ANNOTATION = "resource.kubernetes.io/extended-resource-claim"
#: With a DeviceClass' name behind it, this too is a resource that the class stands for.
CLASS_PREFIX = "deviceclass.resource.kubernetes.io/"


def may_be_claimed(resource: str) -> bool:
    """Whether a DeviceClass can stand for a resource that containers ask for."""
    return resource.startswith(CLASS_PREFIX) or validation_names.is_extended_resource(resource)


def entries(pod: Mapping[str, Any]) -> list[Object]:
    return (pod.get("spec") or {}).get("resourceClaims") or []


def claim_name(pod: Mapping[str, Any], entry: Mapping[str, Any]) -> str | None:
    """The claim of an entry: None while it is not made yet, empty if the entry needs none."""
    if entry.get("resourceClaimName") is not None:
        return str(entry["resourceClaimName"])
    for status in (pod.get("status") or {}).get("resourceClaimStatuses") or ():
        if status["name"] == entry["name"]:
            return str(status.get("resourceClaimName") or "")
    return None


def extended_claim_name(pod: Mapping[str, Any]) -> str:
    """The claim that stands for the pod's extended resources; empty if devices of no driver do."""
    status = (pod.get("status") or {}).get("extendedResourceClaimStatus") or {}
    return str(status.get("resourceClaimName") or "")


def claimed_resources(pod: Mapping[str, Any], container: str) -> dict[str, list[str]]:
    """Extended resources of a container that are devices of a claim, each with its requests in there."""
    found: dict[str, list[str]] = {}
    status = (pod.get("status") or {}).get("extendedResourceClaimStatus") or {}
    for one in status.get("requestMappings") or ():
        if one["containerName"] == container:
            found.setdefault(one["resourceName"], []).append(one["requestName"])
    return found


def named(pod: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """All claims that a pod has by now, and whether each was made for it alone."""
    for entry in entries(pod):
        if name := claim_name(pod, entry):
            yield name, entry.get("resourceClaimName") is None
    if name := extended_claim_name(pod):
        yield name, True


def claim_names(pod: Mapping[str, Any]) -> Iterator[str]:
    return (name for name, _ in named(pod))


def ownership_problem(pod: Mapping[str, Any], entry: Mapping[str, Any], claim: Object) -> str:
    """Why a claim is not the pod's; empty if it is. One that the pod names itself may be anybody's."""
    if entry.get("resourceClaimName") is not None or is_controlled_by(claim, pod):
        return ""
    return f"ResourceClaim {key_of(claim)} was not created for pod {key_of(pod)} (pod is not owner)"


def allocation_of(claim: Object) -> Object | None:
    return (claim.get("status") or {}).get("allocation")


def users_of(claim: Object) -> list[Object]:
    """Whom the claim is reserved for."""
    return (claim.get("status") or {}).get("reservedFor") or []


def is_reserved_for(pod: Mapping[str, Any], claim: Object) -> bool:
    return any(user.get("uid") == uid_of(pod) for user in users_of(claim))


def user(pod: Mapping[str, Any]) -> Object:
    """A pod, as an entry of ``status.reservedFor``."""
    return {"resource": "pods", "name": name_of(pod), "uid": uid_of(pod)}
