"""Points a PVC at another node without deleting it.

A PersistentVolume's node affinity cannot be changed, so it is deleted and created again under its name. The
PVC is `Lost` in between, and the controller manager binds it again.
"""

import contextlib
from collections.abc import Collection, Iterator, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_storage, pvc_matching
from control_plane.api.meta import Object
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    PODS,
    GroupVersionResource,
)
from control_plane.client import rest
from control_plane.lib.volume_copies import records
from kubeforge import api_lists, api_session, waiting
from kubeforge.volumes import observation

POPULATOR_KIND = "VolumeCopy"
"""In a new PVC's `dataSourceRef`, it keeps the driver from provisioning an empty volume meanwhile."""
RESTORED_FROM = f"{node_storage.DRIVER}/restored-from"
"""The PVC annotation that names another volume whose copy it got."""
_WAIT_SECONDS = 120.0
_MAX_ROUNDS = 5


def pv_on_node(pv: Object, node: str) -> Object:
    """Return the PersistentVolume that replaces `pv`."""
    metadata, spec = pv["metadata"], pv["spec"]
    term = {"matchExpressions": [{"key": node_storage.NODE_LABEL, "operator": "In", "values": [node]}]}
    is_deleted_with_pvc = spec.get("persistentVolumeReclaimPolicy") == "Delete"
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": metadata["name"],
            "labels": {**meta.labels_of(pv), node_storage.NODE_LABEL: node},
            "annotations": {
                key: value for key, value in meta.annotations_of(pv).items() if key != records.FAILURE
            },
            "finalizers": [node_storage.FINALIZER] if is_deleted_with_pvc else [],
        },
        "spec": spec | {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
    }


def new_pvc(claim: records.Claim, copy: records.Copy) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": claim.name, "namespace": claim.namespace},
        "spec": {
            "accessModes": list(claim.access_modes),
            "resources": {"requests": {"storage": claim.size}},
            "storageClassName": claim.storage_class,
            "dataSourceRef": {"apiGroup": node_storage.DRIVER, "kind": POPULATOR_KIND, "name": copy.id[:8]},
        },
    }


def awaits_restore(pvc: Object) -> bool:
    """Return whether an earlier run has created a PVC, and has not given it a volume."""
    return _is_created_for_copy(pvc) and not pvc["spec"].get("volumeName")


def has_other_volumes_data(pvc: Object) -> bool:
    return _is_created_for_copy(pvc) or RESTORED_FROM in meta.annotations_of(pvc)


def _is_created_for_copy(pvc: Object) -> bool:
    source = pvc["spec"].get("dataSourceRef") or {}
    return (source.get("apiGroup"), source.get("kind")) == (node_storage.DRIVER, POPULATOR_KIND)


def new_pv(pvc: Object, reclaim_policy: str) -> Object:
    """Return the volume for a new PVC, as the driver would create it, but without a node."""
    name, spec = f"pvc-{meta.uid_of(pvc)}", pvc["spec"]
    reference = {"namespace": meta.namespace_of(pvc), "name": meta.name_of(pvc), "uid": meta.uid_of(pvc)}
    return {
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": node_storage.DRIVER}},
        "spec": {
            "accessModes": spec["accessModes"],
            "capacity": spec["resources"]["requests"],
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **reference},
            "csi": {"driver": node_storage.DRIVER, "volumeHandle": name},
            "persistentVolumeReclaimPolicy": reclaim_policy,
            "storageClassName": spec["storageClassName"],
            "volumeMode": "Filesystem",
        },
    }


async def get_or_none(
    api: rest.Client, resource: GroupVersionResource, name: str, namespace: str = ""
) -> Object | None:
    with _unless_gone():
        found: Object = await api.get(resource, name, namespace)
        return found
    return None


@contextlib.contextmanager
def _unless_gone() -> Iterator[None]:
    """A conflict with a UID means that another object has the name by now."""
    try:
        yield
    except api_errors.StatusError as error:
        if not (api_errors.is_not_found(error) or api_errors.is_conflict(error)):
            raise


async def pvc_of(api: rest.Client, pv: Object) -> Object | None:
    reference = pv["spec"].get("claimRef") or {}
    if not reference.get("uid"):
        return None
    pvc = await get_or_none(api, PERSISTENT_VOLUME_CLAIMS, reference["name"], reference["namespace"])
    return pvc if pvc and meta.uid_of(pvc) == reference["uid"] else None


async def refresh(api: rest.Client, pv: Object) -> Object:
    """Return a recorded PersistentVolume with what was edited since, such as its reclaim policy.

    If it is gone with its PVC, its last policy is unknown, so it is retained.
    """
    current = await get_or_none(api, PERSISTENT_VOLUMES, meta.name_of(pv))
    if current is None and await pvc_of(api, pv) is None:
        return pv | {"spec": pv["spec"] | {"persistentVolumeReclaimPolicy": "Retain"}}
    if current is None or meta.uid_of(current) != meta.uid_of(pv):
        return pv
    edited = {"labels": meta.labels_of(current), "annotations": meta.annotations_of(current)}
    return pv | {"metadata": pv["metadata"] | edited, "spec": current["spec"]}


async def select_node(api: rest.Client, pv: Object, node: str) -> None:
    """Hand the PVC to a node's driver, which then expands it, and keeps even an empty directory for it."""
    await annotate_pvc(api, pv, {pvc_matching.SELECTED_NODE: node})


async def annotate_pvc(api: rest.Client, pv: Object, annotations: dict[str, str]) -> None:
    if pvc := await pvc_of(api, pv):
        patch = {"metadata": {"uid": meta.uid_of(pvc), "annotations": annotations}}
        with _unless_gone():
            await api.patch(PERSISTENT_VOLUME_CLAIMS, meta.name_of(pvc), patch, meta.namespace_of(pvc))


async def replace_pv(api: rest.Client, pv: Object, node: str) -> None:
    """Replace the PersistentVolume with one on `node`, and wait until its PVC is bound. It is repeatable."""
    name, wait = meta.name_of(pv), api_session.wait_for(api, _WAIT_SECONDS, hint="see: kubectl describe pv")
    while True:
        current = await get_or_none(api, PERSISTENT_VOLUMES, name)
        if current is None:
            await api.create(PERSISTENT_VOLUMES, pv_on_node(pv, node))
        elif records.node_of(current) == node and not meta.is_deleting(current):
            pvc = await pvc_of(api, pv)
            if pvc is None or all(
                (item.get("status") or {}).get("phase") == "Bound" for item in (current, pvc)
            ):
                return
            await wait.sleep(f"{name} is not bound to its PVC yet")
        else:
            pv = current
            # The driver deletes files only of a volume that is Released, which this one is not.
            with _unless_gone():
                await api.delete(PERSISTENT_VOLUMES, name, uid=meta.uid_of(current))
                await api.patch(
                    PERSISTENT_VOLUMES, name, {"metadata": {"uid": meta.uid_of(current), "finalizers": None}}
                )
            if await get_or_none(api, PERSISTENT_VOLUMES, name):
                await wait.sleep(f"the old {name} is not gone yet")


async def users(api: rest.Client, pvs: Sequence[Object]) -> list[Object]:
    claims = {str(meta.key_of(pvc)) for pv in pvs if (pvc := await pvc_of(api, pv))}
    namespaces = sorted({claim.partition("/")[0] for claim in claims})

    def is_user(pod: Object) -> bool:
        return not claims.isdisjoint(observation.claims_of(pod))

    return [
        pod
        for namespace in namespaces
        for pod in await api_lists.pods(api, namespace, where=is_user, field_selector=api_lists.UNFINISHED)
    ]


async def delete_stranded_pods(
    api: rest.Client, pvs: Sequence[Object], node: str, lost_nodes: Collection[str]
) -> list[str]:
    """Delete the pods that are bound to another node than their volumes. Return warnings.

    None of them is running: they were created while the volumes were held, or their node is lost.
    The scheduler may bind one more before it has seen the new volume, so the pods are looked at twice.

    Raises: waiting.TimedOut.
    """
    wait, rounds, is_settled = api_session.wait_for(api, _WAIT_SECONDS), 0, False
    while True:
        pods = [pod for pod in await users(api, pvs) if pod["spec"].get("nodeName") not in (None, "", node)]
        if not pods and is_settled:
            return []
        is_settled = not pods
        due = [pod for pod in pods if not meta.is_deleting(pod) or pod["spec"]["nodeName"] in lost_nodes]
        if due and (rounds := rounds + 1) > _MAX_ROUNDS:
            return [
                f"pod {meta.key_of(due[0])} keeps returning to {due[0]['spec']['nodeName']}; "
                "remove its nodeName"
            ]
        for pod in due:
            await _delete_pod(api, pod, at_once=pod["spec"]["nodeName"] in lost_nodes)
        if pods:
            await wait.sleep(f"pod {meta.key_of(pods[0])} is still on the old node")
        else:
            await waiting.sleep(1.0)


async def _delete_pod(api: rest.Client, pod: Object, *, at_once: bool = False) -> None:
    with _unless_gone():
        await api.delete(
            PODS,
            meta.name_of(pod),
            meta.namespace_of(pod),
            uid=meta.uid_of(pod),
            grace_period_seconds=0 if at_once else None,
        )
