"""Computes the quota usage of ResourceClaims, by DeviceClass and extended resource.

Source: kubernetes/pkg/quota/v1/evaluator/core/resource_claims.go.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from control_plane.api import resource_claims
from control_plane.api.meta import Object, annotations_of, controller_of, name_of, namespace_of, uid_of
from control_plane.apiserver.storage.interface import Entry, Store

#: The names of claims by the UID of their controller.
type ClaimsByOwner = dict[str, list[str]]
SUFFIX: Final = ".deviceclass.resource.k8s.io/devices"
#: The maximum number of devices in a claim, which is charged for allocation mode All.
_MAX_DEVICES_PER_CLAIM: Final = 32


def resource_claim_usage(claim: Object, store: Store | None) -> dict[str, str]:
    """Returns a claim's usage, counting the maximum over alternative requests.

    Extended resources are only counted if ``store`` is given.
    """
    total: Counter[str] = Counter()
    for request in (((claim.get("spec") or {}).get("devices") or {}).get("requests")) or ():
        max_counts: Counter[str] = Counter()
        for alternative in request.get("firstAvailable") or [request.get("exactly") or {}]:
            name = alternative.get("deviceClassName")
            if not name:
                continue
            count = (
                _MAX_DEVICES_PER_CLAIM
                if alternative.get("allocationMode") == "All"
                else int(alternative.get("count") or 1)
            )
            max_counts |= Counter({f"{name}{SUFFIX}": count})
            if store is not None:
                names = _extended_resource_names(name, store)
                max_counts |= Counter({f"requests.{name}": count for name in names})
        total += max_counts
    return {name: str(count) for name, count in total.items()}


def _extended_resource_names(device_class: str, store: Store) -> set[str]:
    """Returns the resource names under which pods can request a DeviceClass."""
    entry = store.peek("deviceclasses", "", device_class) if store.is_registered("deviceclasses") else None
    extended_resource = (
        (entry.decode().get("spec") or {}).get("extendedResourceName") if entry is not None else None
    )
    return {resource_claims.CLASS_PREFIX + device_class, *([extended_resource] if extended_resource else [])}


def owning_pod(claim: Object, store: Store, claims_by_owner: ClaimsByOwner | None = None) -> Object | None:
    """Returns the pod for whose extended resources the scheduler created the claim.

    Users can create such claims too. Until the pod's status names one, only its sole claim counts.
    """
    owner = controller_of(claim)
    if annotations_of(claim).get(resource_claims.EXTENDED_ANNOTATION) != "true" or owner is None:
        return None
    entry = store.peek("pods", namespace_of(claim), owner["name"]) if owner["kind"] == "Pod" else None
    pod = entry.decode() if entry is not None else {}
    if uid_of(pod) != owner["uid"]:
        return None
    if claim_name := resource_claims.extended_claim_name(pod):
        return pod if claim_name == name_of(claim) else None
    if claims_by_owner is None:
        claims_by_owner = extended_claims(store.scan("resourceclaims", namespace_of(pod)), uid_of(pod))
    names = claims_by_owner.get(uid_of(pod), ())
    return pod if all(name == name_of(claim) for name in names) else None


def extended_claims(entries: Iterable[Entry], owner_uid: str = "") -> ClaimsByOwner:
    """Indexes the claims for extended resources. With ``owner_uid``, those of other owners may be missing."""
    uid, annotation = owner_uid.encode(), resource_claims.EXTENDED_ANNOTATION.encode()
    claims_by_owner: ClaimsByOwner = {}
    for entry in entries:
        if uid in entry.data and annotation in entry.data and (owner := controller_of(entry.decode())):
            claims_by_owner.setdefault(owner["uid"], []).append(entry.name)
    return claims_by_owner
