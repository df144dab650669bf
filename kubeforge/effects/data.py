"""Finds the volumes whose data a change deletes, or leaves behind on a node. No I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence

from control_plane.api import meta, pod_references
from control_plane.api.meta import Object
from control_plane.lib.volume_copies import records
from kubeforge.effects import model, nodes, requirements
from kubeforge.effects.model import Ref
from kubeforge.effects.pods import Fate, Owner
from kubeforge.effects.snapshot import Snapshot

_SYSTEM_PATH = re.compile(
    r"/*$|/(boot|dev|etc|lib|proc|run|sys|usr|opt/cni|var/(log|run|lib/(cni|containerd|docker|kubelet)))(/|$)"
)
"""What agents mount to reach their node. Every node has its own."""


def of_deleted_claims(cluster: Snapshot, deleted: Mapping[Ref, str]) -> Iterator[model.DataLoss]:
    """Yield the volumes whose PVC is deleted: directly, with its namespace, or with its owners."""
    claims = {meta.uid_of(claim): claim for claim in cluster.all(requirements.PVC)}
    for volume in cluster.all("PersistentVolume") if deleted else ():
        spec, owner = volume["spec"], owner_of(volume)
        claim = cluster.get(owner.kind, owner.namespace, owner.name) or {"metadata": {}}
        causes = [
            deleted.get(Ref(reference["kind"], owner.namespace, reference["name"]))
            for reference in claim["metadata"].get("ownerReferences") or ()
        ]
        cause = deleted.get(owner) or deleted.get(Ref("Namespace", "", owner.namespace))
        cause = cause or (causes[0] if causes and all(causes) else None)
        if cause and spec.get("persistentVolumeReclaimPolicy") == "Delete" and not is_scratch(volume, claims):
            yield model.DataLoss(
                type="pvc",
                owner=owner,
                volume=(spec.get("capacity") or {}).get("storage", ""),
                cause=cause,
                remedy="to keep the volumes, set the persistentVolumeReclaimPolicy of their PVs to Retain",
            )


def is_scratch(volume: Object, claims: Mapping[str, Object]) -> bool:
    """Return whether a PV is already being deleted, or is a pod's ephemeral volume. `claims` are by UID."""
    claim = claims.get((volume["spec"].get("claimRef") or {}).get("uid", ""), {"metadata": {}})
    pod = meta.controller_of(claim)
    # A StatefulSet also gives a PVC to its pod, but that one's name ends with the pod's.
    is_ephemeral = pod and pod["kind"] == "Pod" and meta.name_of(claim).startswith(f"{pod['name']}-")
    is_deleted_with_claim = volume["spec"].get("persistentVolumeReclaimPolicy") == "Delete"
    return records.is_being_deleted(volume) or bool(is_ephemeral and is_deleted_with_claim)


def is_unshared_host_path(volume: Object) -> bool:
    """Return whether a PV is a directory on whichever node runs its pod. One for many may be a share."""
    spec = volume["spec"]
    is_for_many = any("Many" in mode for mode in spec["accessModes"])
    return "hostPath" in spec and not is_for_many and not nodes.local_node_of(volume)


def owner_of(volume: Object) -> Ref:
    if claim := volume["spec"].get("claimRef"):
        return Ref(requirements.PVC, claim.get("namespace", ""), claim.get("name", ""))
    return Ref("PersistentVolume", "", meta.name_of(volume))


def temporary_volumes(owner: Owner, fates: Sequence[Fate]) -> Iterator[model.DataLoss]:
    """Yield the volumes that go with a workload's pods. A reboot empties only those in memory."""
    fate = next((fate for fate in fates if fate.action not in ("keep", "reboot")), fates[0])
    volumes = () if fate.action == "keep" else fate.pod["spec"].get("volumes") or ()
    if fate.action == "reboot":
        volumes = [volume for volume in volumes if (volume.get("emptyDir") or {}).get("medium")]
    for kind in ("emptyDir", "ephemeral"):
        if names := [volume["name"] for volume in volumes if kind in volume]:
            yield model.DataLoss(type=kind, owner=owner.ref, volume=", ".join(names), cause=fate.cause)


def check_host_paths(
    owner: Owner, fate: Fate, cluster: Snapshot, future: Mapping[str, Object]
) -> Iterator[model.DataLoss]:
    """Yield the directories that a pod leaves behind if its replacement can start on another node.

    Losing a PV is harm. A directory in the pod's own spec may be a cache, and one for many nodes may be a
    mounted share, so those are only named.
    """
    pod, name = fate.pod, fate.pod["spec"]["nodeName"]
    if not fate.is_replaced or owner.workload.kind == "DaemonSet":
        return
    volumes = requirements.bound_volumes(pod, cluster)
    paths = [(owner.ref, path, False) for path in _written_host_paths(pod["spec"])] + [
        (owner_of(volume), spec["hostPath"]["path"], is_unshared_host_path(volume))
        for volume in volumes.values()
        if "hostPath" in (spec := volume["spec"]) and not nodes.local_node_of(volume)
    ]
    others = (node for other, node in future.items() if other != name and not fate.pinned_node)
    if not paths or not (
        fate.action == "remove"
        or any(not any(nodes.obstacles(fate.next_pod, node, volumes.values())) for node in others)
    ):
        return
    for ref, path, is_persistent in paths:
        if is_persistent:
            fate.harm = f"the data of its hostPath volume {ref.name} stays in {path} on {name}"
        yield model.DataLoss(type="hostPath", owner=ref, volume=f"{path} on {name}", cause=fate.cause)


def _written_host_paths(spec: Object) -> Iterator[str]:
    written = {
        mount["name"]
        for container in pod_references.containers_of(spec)
        for mount in container.get("volumeMounts") or ()
        if not mount.get("readOnly")
    }
    for volume in spec.get("volumes") or ():
        source = volume.get("hostPath")
        holds_data = source and not (source.get("type") or "").endswith(("Socket", "Device"))
        if holds_data and volume["name"] in written and not _SYSTEM_PATH.match(source["path"]):
            yield source["path"]
