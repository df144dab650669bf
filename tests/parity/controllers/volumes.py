"""Generates sequences for the binder, the protection and ephemeral volume controllers, and attach/detach."""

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
    delete_with_finalizer,
    patch_metadata,
    patch_spec,
    patch_status,
    pod_spec,
    random_sequence,
    random_subset,
    remove_finalizers,
    set_pod_state,
)

PV, PVC = "PersistentVolume", "PersistentVolumeClaim"
_CLASS = f"{PREFIX}-class"
_DRIVER = f"{PREFIX}.example.com"
_MODES = (["ReadWriteOnce"], ["ReadWriteOnce"], ["ReadWriteMany"], ["ReadWriteOnce", "ReadWriteMany"])


def _create_pv(number: int, modes: list[str], metadata: dict[str, Any] | None = None, **spec: Any) -> Action:
    # Sizes differ, because upstream picks at random among equally good PVs.
    spec |= {"accessModes": modes, "capacity": {"storage": f"{number + 1}Gi"}, "storageClassName": _CLASS}
    spec["csi"] = {"driver": _DRIVER, "volumeHandle": f"handle-{number}"}
    return create(PV, f"{PREFIX}-pv-{number}", metadata, spec=spec)


def _pvc_spec(modes: list[str], size: int = 1, **spec: Any) -> dict[str, Any]:
    resources = {"requests": {"storage": f"{size}Gi"}}
    return {"accessModes": modes, "resources": resources, "storageClassName": _CLASS, **spec}


def _create_pod_with_pvc(name: str, claim: str, **spec: Any) -> Action:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    return create("Pod", name, spec=pod_spec(volumes=volumes, **spec))


def volume_binding_sequence(rng: random.Random) -> Sequence:
    def volume(number: int) -> Action:
        reserved = {"namespace": PREFIX, "name": f"pvc-{rng.randrange(3)}"}
        spec = random_subset(rng, 0.15, claimRef=reserved, volumeMode="Block")
        spec["persistentVolumeReclaimPolicy"] = rng.choice(("Retain", "Delete"))
        return _create_pv(
            number, rng.choice(_MODES), random_subset(rng, 0.5, labels={"tier": "fast"}), **spec
        )

    def claim(number: int) -> Action:
        spec = random_subset(
            rng,
            0.15,
            volumeName=f"{PREFIX}-pv-{rng.randrange(4)}",
            volumeMode="Block",
            selector={"matchLabels": {"tier": "fast"}},
        )
        return create(PVC, f"pvc-{number}", spec=_pvc_spec(rng.choice(_MODES), rng.randint(1, 3), **spec))

    def pod() -> Step:
        return [
            _create_pod_with_pvc(
                f"pod-{rng.randrange(2)}",
                f"pvc-{rng.randrange(3)}",
                **random_subset(rng, 0.7, nodeName=SHARED_NODE),
            )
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
        lambda: [rng.choice((delete, delete, delete_with_finalizer))(PVC, rng.randrange(9))]: 4,
        lambda: [delete(PV, rng.randrange(9))]: 2,
        lambda: [patch_spec(PV, rng.randrange(9), claimRef=rng.choice((None, reservation)))]: 2,
        lambda: [patch_metadata(rng.choice((PV, PVC)), rng.randrange(9), finalizers=None)]: 1,
        lambda: [patch_metadata(PVC, rng.randrange(9), annotations=selected)]: 1,
        lambda: [Action("provision", PVC, rng.randrange(9), provisioned)]: 2,
        pod: 3,
        lambda: [
            rng.choice((delete("Pod", "*"), set_pod_state("succeeded"), PODS_STOP, remove_finalizers(PVC)))
        ]: 3,
    }
    setup = [*([storage_class] if rng.random() < 0.8 else []), *(volume(n) for n in range(rng.randint(1, 3)))]
    writes = ("UPDATE-persistentvolumeclaims", "UPDATE-persistentvolumeclaims.status")
    return random_sequence(rng, setup, choices, writes)


def ephemeral_volume_sequence(rng: random.Random) -> Sequence:
    def pod(number: int) -> Action:
        template = {"spec": _pvc_spec(["ReadWriteOnce"])}
        template |= random_subset(rng, metadata={"labels": {"a": "b"}, "annotations": {"c": "d"}})
        volumes = [{"name": "data", "ephemeral": {"volumeClaimTemplate": template}}]
        return create(
            "Pod",
            f"pod-{number}",
            spec=pod_spec(volumes=volumes, **random_subset(rng, 0.7, nodeName=SHARED_NODE)),
        )

    choices = {
        lambda: [pod(rng.randrange(2))]: 4,
        lambda: [create(PVC, "pod-1-data", spec=_pvc_spec(["ReadWriteOnce"]))]: 1,
        lambda: [delete(PVC, rng.randrange(9))]: 3,
        lambda: [rng.choice((delete, delete_with_finalizer))("Pod", rng.randrange(9))]: 3,
        lambda: [set_pod_state(rng.choice(("ready", "succeeded")), rng.randrange(9))]: 3,
        lambda: [rng.choice((PODS_STOP, remove_finalizers("Pod")))]: 3,
    }
    return random_sequence(rng, [pod(0)], choices, ("CREATE-persistentvolumeclaims",))


def attach_detach_sequence(rng: random.Random) -> Sequence:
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
    setup += [_create_pv(0, modes), create(PVC, "pvc", spec=_pvc_spec(modes, volumeName=f"{PREFIX}-pv-0"))]

    def any_node() -> str:
        return nodes.name(rng.randrange(2))

    in_use = [f"kubernetes.io/csi/{_DRIVER}^handle-0"]
    out_of_service = [nodes.taint("node.kubernetes.io/out-of-service", "NoSchedule")]
    choices = {
        lambda: [_create_pod_with_pvc(f"pod-{rng.randrange(3)}", "pvc", nodeName=any_node())]: 7,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [PODS_STOP]: 3,
        lambda: [set_pod_state(rng.choice(("ready", "succeeded")), rng.randrange(9))]: 3,
        lambda: [patch_status("Node", any_node(), volumesInUse=rng.choice((in_use, None)))]: 4,
        lambda: [patch_spec("Node", any_node(), taints=out_of_service)]: 1,
    }
    return random_sequence(rng, setup, choices, ())


def shared_disk_sequence(rng: random.Random) -> Sequence:
    """Two PVs, and for iSCSI also inline volumes, name one disk. A PV may be deleted by force."""
    managed = {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}
    source: dict[str, Any] = {"csi": {"driver": _DRIVER, "volumeHandle": "disk"}}
    unique_name = f"kubernetes.io/csi/{_DRIVER}^disk"
    if is_iscsi := rng.random() < 0.6:
        iqn = f"iqn.2026-01.com.example:{PREFIX}"
        source = {"iscsi": {"targetPortal": "192.0.2.7", "iqn": iqn, "lun": 1}}
        unique_name = f"kubernetes.io/iscsi/192.0.2.7:{iqn}:1"
    modes = rng.choice(_MODES)
    setup = [create("CSIDriver", _DRIVER, spec={})]
    for number in range(2):
        name = f"{PREFIX}-pv-{number}"
        spec = {"accessModes": modes, "capacity": {"storage": "1Gi"}, "storageClassName": _CLASS, **source}
        setup += [
            nodes.node(number, annotations=managed),
            create("CSINode", nodes.name(number), spec={"drivers": [{"name": _DRIVER, "nodeID": name}]}),
            create(PV, name, spec=spec),
            create(PVC, f"pvc-{number}", spec=_pvc_spec(modes, volumeName=name)),
        ]

    def pod() -> Step:
        number = rng.randrange(2)
        name, node = f"pod-{number}", nodes.name(number)
        if is_iscsi and "ReadWriteMany" in modes and rng.random() < 0.5:
            return [create("Pod", name, spec=pod_spec(volumes=[{"name": "data", **source}], nodeName=node))]
        return [_create_pod_with_pvc(name, f"pvc-{number}", nodeName=node)]

    def any_node() -> str:
        return nodes.name(rng.randrange(2))

    out_of_service = [nodes.taint("node.kubernetes.io/out-of-service", "NoSchedule")]
    choices = {
        pod: 8,
        lambda: [delete("Pod", rng.randrange(9))]: 3,
        lambda: [PODS_STOP]: 2,
        lambda: [patch_status("Node", any_node(), volumesInUse=rng.choice(([unique_name], None)))]: 4,
        lambda: [patch_spec("Node", any_node(), taints=out_of_service)]: 1,
        lambda: [delete(PV, f"{PREFIX}-pv-0"), patch_metadata(PV, f"{PREFIX}-pv-0", finalizers=None)]: 2,
    }
    return random_sequence(rng, setup, choices, ())
