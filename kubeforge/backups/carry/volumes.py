"""Merges PVCs and PersistentVolumes. A PVC keeps the volume that it has now, and no volume is deleted."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from control_plane.api import meta, pvc_matching
from control_plane.api.meta import Object
from kubeforge.backups.carry import controllers, datasets
from kubeforge.objects import restore_leftovers

CLAIMS, VOLUMES = "/registry/persistentvolumeclaims/", "/registry/persistentvolumes/"
PREFIXES: Final = (CLAIMS, VOLUMES)


def claim_keys(pod: Object) -> Iterator[str]:
    for volume in pod["spec"].get("volumes") or ():
        if "ephemeral" in volume:
            yield f"{CLAIMS}{meta.key_of(pod)}-{volume['name']}"
        elif source := volume.get("persistentVolumeClaim"):
            yield f"{CLAIMS}{meta.namespace_of(pod)}/{source['claimName']}"


class _Claim(NamedTuple):
    """The PVC that a volume names. Without a `uid`, the volume is not bound to it."""

    key: str
    uid: str

    @classmethod
    def of(cls, volume: Object) -> _Claim:
        ref = volume["spec"].get("claimRef") or {}
        return cls(f"{CLAIMS}{ref.get('namespace')}/{ref.get('name')}", ref.get("uid", ""))

    def __str__(self) -> str:
        return self.key.removeprefix(CLAIMS)

    def is_restored(self, merge: datasets.Merge) -> bool:
        return bool(self.uid) and meta.uid_of(merge.get(self.key) or {}) == self.uid


def merge_volumes(merge: datasets.Merge, owners: controllers.Owners, running: Sequence[Object]) -> None:
    """Call this before the PVCs of marked pods are added, which stay only as long as those pods."""
    _merge_claims(merge, owners, running)
    endangered = set(_endangered_claims(merge, owners, running))
    for key, saved in merge.saved.below(VOLUMES).items():
        # Its PVC has another volume now, so the saved reclaim policy could delete it.
        if (claim := _Claim.of(saved)).key in merge.changes and not claim.is_restored(merge):
            merge.put(key, merge.live.objects.get(key))
    for key, live in merge.live.below(VOLUMES).items():
        old, claim = merge.saved.objects.get(key), _Claim.of(live)
        name = f"PersistentVolume {meta.name_of(live)}"
        if old and (old_claim := _Claim.of(old)).is_restored(merge):
            if old_claim == claim and any(
                old["spec"].get(field) != live["spec"].get(field) for field in ("capacity", "nodeAffinity")
            ):
                merge.put(key, live)
            elif claim.uid and claim.key != old_claim.key:
                merge.put(key, _retained(old))  # It has another PVC's data by now.
                move = f"from PVC {claim} to {old_claim}, with the policy Retain"
                merge.report("changes", f"{name} goes back {move}")
        elif claim.is_restored(merge) and claim.key in endangered:
            merge.put(key, _retained(live))
            merge.report("data kept", f"{name} gets the reclaim policy Retain")
        elif claim.is_restored(merge):
            merge.put(key, live)
        elif claim.uid and not meta.is_deleting(live):
            is_bound = (live.get("status") or {}).get("phase") == "Bound"
            if is_bound or live["spec"].get("persistentVolumeReclaimPolicy") == "Retain":
                merge.put(key, _retained(live))
            if is_bound:
                outcome = f"its {name} stays, with the reclaim policy Retain"
                merge.report("data kept", f"PVC {claim} is not in the backup; {outcome}")


def _retained(volume: Object) -> Object:
    return volume | {"spec": volume["spec"] | {"persistentVolumeReclaimPolicy": "Retain"}}


def _endangered_claims(
    merge: datasets.Merge, owners: controllers.Owners, running: Sequence[Object]
) -> Iterator[str]:
    """Yield the keys of the PVCs that a controller may delete on its way back to the backup's state."""
    for pod in running:
        spec = (owners.restored_stateful_set(pod) or {}).get("spec") or {}
        if (spec.get("persistentVolumeClaimRetentionPolicy") or {}).get("whenScaled") == "Delete":
            yield from (key for key in claim_keys(pod) if key not in merge.saved.objects)
    for key, live in merge.live.below(CLAIMS).items():
        has_operator = any(
            owner["kind"] not in ("Pod", "StatefulSet") for owner in meta.owner_references(live)
        )
        namespace = merge.get(datasets.NAMESPACES + meta.namespace_of(live)) or {}
        if meta.is_deleting(namespace) or (has_operator and key not in merge.saved.objects):
            yield key


def _binding_of(claim: Object) -> tuple[object, ...]:
    """The selected node changes when a local volume is moved."""
    return meta.uid_of(claim), claim["spec"], meta.annotations_of(claim).get(pvc_matching.SELECTED_NODE)


def _merge_claims(merge: datasets.Merge, owners: controllers.Owners, running: Sequence[Object]) -> None:
    used = {key for pod in running if not restore_leftovers.workload_of(pod) for key in claim_keys(pod)}
    carried_uids = set(map(meta.uid_of, running))
    for key, live in merge.live.below(CLAIMS).items():
        saved, volume = merge.saved.objects.get(key), live["spec"].get("volumeName")
        if not volume or meta.is_deleting(live) or not (saved or key in used):
            continue
        if saved and _binding_of(saved) == _binding_of(live):
            continue
        # The PVC of an ephemeral volume belongs to its pod.
        is_ephemeral = (meta.controller_of(live) or {}).get("uid") in carried_uids
        merge.put(key, live if is_ephemeral else owners.with_restored_owners(live))
        if is_ephemeral:
            continue
        if not saved:
            merge.report("data kept", f"PVC {meta.key_of(live)} is not in the backup, but stays for its pod")
        elif (previous := saved["spec"].get("volumeName")) and previous != volume:
            merge.report(
                "data kept", f"PVC {meta.key_of(live)} keeps {volume}; in the backup it has {previous}"
            )
