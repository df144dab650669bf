"""Generates sequences for the binder, the protection and ephemeral volume controllers, and attach/detach."""

from __future__ import annotations

import random
from typing import Any

from tests.parity.controllers import nodes
from tests.parity.controllers.steps import (
    PODS_STOP,
    PREFIX,
    SHARED_NODE,
    Action,
    Sequence,
    Step,
    create,
    delete,
    edit,
    edit_metadata,
    edit_status,
    hold,
    pod_spec,
    pods_become,
    release,
    sequence,
    some,
)

PV, PVC = "PersistentVolume", "PersistentVolumeClaim"
_CLASS = f"{PREFIX}-class"
_DRIVER = f"{PREFIX}.example.com"
_MODES = (["ReadWriteOnce"], ["ReadWriteOnce"], ["ReadWriteMany"], ["ReadWriteOnce", "ReadWriteMany"])


def _volume(number: int, modes: list[str], metadata: dict[str, Any] | None = None, **spec: Any) -> Action:
    # Sizes differ, because upstream picks at random among equally good PVs.
    spec |= {"accessModes": modes, "capacity": {"storage": f"{number + 1}Gi"}, "storageClassName": _CLASS}
    spec["csi"] = {"driver": _DRIVER, "volumeHandle": f"handle-{number}"}
    return create(PV, f"{PREFIX}-pv-{number}", metadata, spec=spec)


def _claim_spec(modes: list[str], size: int = 1, **spec: Any) -> dict[str, Any]:
    resources = {"requests": {"storage": f"{size}Gi"}}
    return {"accessModes": modes, "resources": resources, "storageClassName": _CLASS, **spec}


def _pod(name: str, claim: str, **spec: Any) -> Action:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    return create("Pod", name, spec=pod_spec(volumes=volumes, **spec))


def binding(rng: random.Random) -> Sequence:
    def volume(number: int) -> Action:
        reserved = {"namespace": PREFIX, "name": f"pvc-{rng.randrange(3)}"}
        spec = some(rng, 0.15, claimRef=reserved, volumeMode="Block")
        spec["persistentVolumeReclaimPolicy"] = rng.choice(("Retain", "Delete"))
        return _volume(number, rng.choice(_MODES), some(rng, 0.5, labels={"tier": "fast"}), **spec)

    def claim(number: int) -> Action:
        spec = some(
            rng,
            0.15,
            volumeName=f"{PREFIX}-pv-{rng.randrange(4)}",
            volumeMode="Block",
            selector={"matchLabels": {"tier": "fast"}},
        )
        return create(PVC, f"pvc-{number}", spec=_claim_spec(rng.choice(_MODES), rng.randint(1, 3), **spec))

    def pod() -> Step:
        return [
            _pod(f"pod-{rng.randrange(2)}", f"pvc-{rng.randrange(3)}", **some(rng, 0.7, nodeName=SHARED_NODE))
        ]

    provisioner = rng.choice((_DRIVER, "kubernetes.io/no-provisioner"))
    mode = rng.choice(("Immediate", "Immediate", "WaitForFirstConsumer"))
    storage_class = create("StorageClass", _CLASS, provisioner=provisioner, volumeBindingMode=mode)
    provisioned = {
        "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": _DRIVER}},
        "spec": {
            "csi": {"driver": _DRIVER, "volumeHandle": "new"},
            "persistentVolumeReclaimPolicy": "Delete",
        },
    }
    reservation = {"namespace": PREFIX, "name": "pvc-0", "uid": None}
    selected = {"volume.kubernetes.io/selected-node": SHARED_NODE}
    choices = {
        lambda: [claim(rng.randrange(3))]: 8,
        lambda: [volume(rng.randrange(4))]: 3,
        lambda: [rng.choice((delete, delete, hold))(PVC, rng.randrange(9))]: 4,
        lambda: [delete(PV, rng.randrange(9))]: 2,
        lambda: [edit(PV, rng.randrange(9), claimRef=rng.choice((None, reservation)))]: 2,
        lambda: [edit_metadata(rng.choice((PV, PVC)), rng.randrange(9), finalizers=None)]: 1,
        lambda: [edit_metadata(PVC, rng.randrange(9), annotations=selected)]: 1,
        lambda: [Action("provision", PVC, rng.randrange(9), provisioned)]: 2,
        pod: 3,
        lambda: [rng.choice((delete("Pod", "*"), pods_become("succeeded"), PODS_STOP, release(PVC)))]: 3,
    }
    setup = [*([storage_class] if rng.random() < 0.8 else []), *(volume(n) for n in range(rng.randint(1, 3)))]
    writes = ("UPDATE-persistentvolumeclaims", "UPDATE-persistentvolumeclaims.status")
    return sequence(rng, setup, choices, writes)


def ephemeral(rng: random.Random) -> Sequence:
    def pod(number: int) -> Action:
        template = {"spec": _claim_spec(["ReadWriteOnce"])}
        template |= some(rng, metadata={"labels": {"a": "b"}, "annotations": {"c": "d"}})
        volumes = [{"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]
        return create(
            "Pod", f"pod-{number}", spec=pod_spec(volumes=volumes, **some(rng, 0.7, nodeName=SHARED_NODE))
        )

    choices = {
        lambda: [pod(rng.randrange(2))]: 4,
        lambda: [create(PVC, "pod-1-data", spec=_claim_spec(["ReadWriteOnce"]))]: 1,
        lambda: [delete(PVC, rng.randrange(9))]: 3,
        lambda: [rng.choice((delete, hold))("Pod", rng.randrange(9))]: 3,
        lambda: [pods_become(rng.choice(("ready", "succeeded")), rng.randrange(9))]: 3,
        lambda: [rng.choice((PODS_STOP, release("Pod")))]: 3,
    }
    return sequence(rng, [pod(0)], choices, ("CREATE-persistentvolumeclaims",))


def attachment(rng: random.Random) -> Sequence:
    """A CSI attacher answers every VolumeAttachment at once; see ``cluster.py``."""
    managed = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
    modes = rng.choice(_MODES)
    setup = [create("CSIDriver", _DRIVER, spec={"attachRequired": rng.random() < 0.9})]
    for number in range(2):
        driver = {"name": _DRIVER, "nodeID": f"id-{number}"}
        setup += [
            nodes.node(number, annotations=managed),
            create("CSINode", nodes.name(number), spec={"drivers": [driver]}),
        ]
    setup += [_volume(0, modes), create(PVC, "pvc", spec=_claim_spec(modes, volumeName=f"{PREFIX}-pv-0"))]

    def any_node() -> str:
        return nodes.name(rng.randrange(2))

    in_use = [f"kubernetes.io/csi/{_DRIVER}^handle-0"]
    out_of_service = [nodes.taint("node.kubernetes.io/out-of-service", "NoSchedule")]
    choices = {
        lambda: [_pod(f"pod-{rng.randrange(3)}", "pvc", nodeName=any_node())]: 7,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [PODS_STOP]: 3,
        lambda: [pods_become(rng.choice(("ready", "succeeded")), rng.randrange(9))]: 3,
        lambda: [edit_status("Node", any_node(), volumesInUse=rng.choice((in_use, None)))]: 4,
        lambda: [edit("Node", any_node(), taints=out_of_service)]: 1,
    }
    return sequence(rng, setup, choices, ())
