"""Binding, reclaiming, expansion and protection of volumes."""

import copy

from tests.parity.controller_cases.case import field
from tests.parity.controller_cases.cases._volumes import (
    NFS,
    PV,
    PVC,
    USES_PVC,
    create_bound_pvc,
    create_pv,
    csi,
    pvc_spec,
)
from tests.parity.controller_cases.suite import Suite
from tests.parity.controllers.steps import SHARED_NODE

SUITE = Suite(
    "persistentvolume-binder,persistentvolume-expander,pv-protection,pvc-protection,ephemeral-volume,"
    "volumeattributesclass-protection-controller",
    upstream_flags={"pvclaimbinder-sync-period": "1s"},
    # Its plugin would add the finalizers before the controllers can.
    server_flags={"disable-admission-plugins": "ServiceAccount,StorageObjectInUseProtection"},
)
_PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
_MIGRATED_TO = "pv.kubernetes.io/migrated-to"
_IN_TREE_FINALIZER = "kubernetes.io/pv-controller"


async def _note_pv(case, name="pv"):
    await case.settle()
    volume = await case.get(PV, case.scoped("pv"))
    paths = ("metadata.annotations", "spec.claimRef", "status.phase", "status.message")
    case.note(name, {path: field(volume, path) for path in paths})
    case.note(f"{name} finalizers", sorted(field(volume, "metadata.finalizers") or ()))


@SUITE.table({"csi": csi, "nfs": lambda _: NFS})
async def expansion_is_left_to_an_external_controller(case, source):
    await case.create("StorageClass", case.namespace, provisioner="example.com/a", allowVolumeExpansion=True)
    await create_pv(case, source(case))
    await create_bound_pvc(case)
    await case.patch(PVC, "pvc", spec={"resources": {"requests": {"storage": "1024Mi"}}})
    await case.settle()
    case.note("same size", await case.events())
    await case.patch(PVC, "pvc", spec={"resources": {"requests": {"storage": "2Gi"}}})
    await case.settle()
    case.note("larger", await case.events())


@SUITE.table({"valid": "512Mi", "invalid": "half"})
async def pvc_gets_the_size_before_an_unfinished_expansion(case, size):
    await create_pv(
        case, csi(case), {"annotations": {"volume.alpha.kubernetes.io/pre-resize-capacity": size}}
    )
    await create_bound_pvc(case)
    case.note("capacity", await case.get(PVC, "pvc", "status.capacity"))


@SUITE.table(
    {
        "size": {"capacity": {"storage": "1G"}},
        "class": {"storageClassName": "other"},
        "attributes-class": {"volumeAttributesClassName": "fast"},
        "mode": {"volumeMode": "Block"},
        "access": {"accessModes": ["ReadOnlyMany"]},
        "taken": {"claimRef": {"namespace": "other", "name": "pvc"}},
    }
)
async def requested_pv_does_not_match(case, spec):
    await create_pv(case, csi(case), **spec)
    await case.create(PVC, "pvc", spec=pvc_spec(case) | {"volumeName": case.scoped("pv")})
    await case.wait_until(case.events, "an Event")
    case.note("events", await case.events())


@SUITE.table(
    {
        "retained": ("kubernetes.io/host-path", "Retain"),
        "migrated": ("kubernetes.io/aws-ebs", "Delete"),
        "external": ("example.com/a", "Retain"),
    }
)
async def finalizer_of_in_tree_deleter_is_removed_when_none_will_run(case, row):
    provisioner, policy = row
    metadata = {"annotations": {_PROVISIONED_BY: provisioner}, "finalizers": [_IN_TREE_FINALIZER]}
    await create_pv(case, NFS, metadata, persistentVolumeReclaimPolicy=policy)
    await case.settle()
    case.note("finalizers", sorted(await case.get(PV, case.scoped("pv"), "metadata.finalizers")))


@SUITE.table(
    {
        "csi": (csi, "Delete", None),
        "nfs": (lambda _: NFS, "Delete", None),
        "external": (lambda _: NFS, "Delete", "example.com/a"),
        "not-recyclable": (csi, "Recycle", None),
    }
)
async def released_pv_is_reclaimed(case, row):
    source, policy, provisioner = row
    metadata = {"annotations": {_PROVISIONED_BY: provisioner}} if provisioner else None
    await create_pv(case, source(case), metadata, persistentVolumeReclaimPolicy=policy)
    await create_bound_pvc(case)
    await case.delete(PVC, "pvc")
    await _note_pv(case)
    case.note("events", await case.events())


@SUITE.table({"by-user": {}, "by-controller": {"pv.kubernetes.io/bound-by-controller": "yes"}})
async def pv_is_unbound_if_its_pvc_names_another(case, annotations):
    claim = await case.create(PVC, "pvc", spec=pvc_spec(case) | {"volumeName": "other"})
    reference = {key: claim["metadata"][key] for key in ("name", "namespace", "uid", "resourceVersion")}
    await create_pv(case, csi(case), {"annotations": annotations}, claimRef=reference)
    await _note_pv(case)


@SUITE.table({"pv": "UPDATE-persistentvolumes", "status": "UPDATE-persistentvolumes.status"})
async def binding_resumes_after_a_rejected_write(case, write):
    await create_pv(case, csi(case))
    await case.settle()
    await case.reject(write, PV, case.scoped("pv"))
    await case.create(PVC, "pvc", spec=pvc_spec(case))
    await case.settle()
    case.note("while rejected", await case.get(PVC, "pvc", "status.phase"))
    await case.reject(None, PV, case.scoped("pv"))
    await case.wait_for(PVC, "pvc", "status.phase", "Bound")
    await _note_pv(case)


@SUITE.case
async def objects_in_use_are_protected(case):
    attributes = case.scoped("fast")
    await case.create("VolumeAttributesClass", attributes, driverName="example.com", parameters={"a": "b"})
    await create_pv(case, csi(case), volumeAttributesClassName=attributes)
    await create_bound_pvc(case, volumeAttributesClassName=attributes)
    await case.create_pod("pod", volumes=USES_PVC, nodeName=SHARED_NODE)
    objects = ((PVC, "pvc"), (PV, case.scoped("pv")), ("VolumeAttributesClass", attributes))
    await case.settle()
    for kind, name in objects:
        await case.delete(kind, name)
    await case.settle()
    case.note("finalizers", [await case.get(kind, name, "metadata.finalizers") for kind, name in objects])
    await case.delete("Pod", "pod", grace=0)
    for kind, name in objects:
        await case.wait_for_deletion(kind, name)


@SUITE.table({"foreign": None, "rejected": "CREATE-persistentvolumeclaims"})
async def ephemeral_pvc_cannot_be_created(case, write):
    spec = pvc_spec(case) | {"volumeName": "missing"}
    await (case.reject(write) if write else case.create(PVC, "pod-data", spec=spec))
    await case.settle()
    await case.create_pod(
        "pod", volumes=[{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": spec}}}]
    )
    await case.wait_until(case.events, "an Event")
    case.note("events", await case.events())


@SUITE.case
async def unused_condition_follows_the_pods(case):
    await case.create(PVC, "pending", spec=pvc_spec(case) | {"volumeName": "missing"})
    await create_pv(case, csi(case))
    await create_bound_pvc(case)

    async def note_condition(name, status):
        claim = await case.wait_for(PVC, "pvc", "status.conditions.0.status", status)
        case.note(name, claim["status"]["conditions"])

    await note_condition("new", "True")
    await case.create_pod("pod", volumes=USES_PVC)
    await note_condition("used", "False")
    await case.set_status("Pod", "pod", phase="Succeeded")
    await note_condition("finished", "True")
    conditions = await case.get(PVC, "pending", "status.conditions")
    case.note("pending", conditions)


@SUITE.table({"succeeded": {"phase": "Succeeded"}, "failed": {"phase": "Failed", "message": "no access"}})
async def pv_is_recycled_by_a_pod(case, status):
    default, name = copy.copy(case), f"recycler-for-{case.scoped('pv')}"
    default.namespace = "default"
    # Upstream mixes up the pods if it recycles two PVs of one type at once.
    source = {"hostPath": {"path": "/data"}} if "message" in status else NFS
    await create_pv(case, source, persistentVolumeReclaimPolicy="Recycle")
    await create_bound_pvc(case)
    await case.delete(PVC, "pvc")
    pod = await default.wait_for("Pod", name)
    case.note("pod", [pod["spec"]["volumes"], pod["spec"]["activeDeadlineSeconds"]])
    await default.set_status("Pod", name, **status)
    phase = "Failed" if "message" in status else "Available"
    volume = await case.wait_for(PV, case.scoped("pv"), "status.phase", phase)
    case.note("pv", [volume["status"], "claimRef" in volume["spec"]])


@SUITE.table({"none": 0, "one": 1})
async def pvc_says_which_pod_it_waits_for(case, pods):
    mode = "WaitForFirstConsumer"
    await case.create("StorageClass", case.namespace, provisioner="example.com/a", volumeBindingMode=mode)
    for number in range(pods):
        await case.create_pod(f"pod{number}", volumes=USES_PVC)
    await case.settle()
    await case.create(PVC, "pvc", spec=pvc_spec(case))
    await case.wait_until(case.events, "an Event")
    case.note("events", await case.events())
    await case.patch(PVC, "pvc", metadata={"annotations": {"volume.kubernetes.io/selected-node": "a"}})
    await case.settle()
    case.note("annotations", await case.get(PVC, "pvc", "metadata.annotations"))


@SUITE.table({"no-name": "", "missing": "missing", "misbound": "pv"})
async def bound_pvc_without_its_pv_is_lost(case, name):
    await create_pv(case, csi(case), claimRef={"namespace": "other", "name": "pvc", "uid": "other"})
    await case.settle()
    metadata = {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}
    await case.create(PVC, "pvc", metadata, spec=pvc_spec(case) | {"volumeName": name and case.scoped(name)})
    await case.wait_for(PVC, "pvc", "status.phase", "Lost")
    case.note("events", await case.wait_until(case.events, "an Event"))


def _reference(claim):
    return {key: claim["metadata"][key] for key in ("name", "namespace", "uid")}


async def _note_events(case):
    case.note("events", await case.wait_until(case.events, "an Event"))


@SUITE.case
async def terminating_pv_is_not_bound(case):
    await create_pv(case, csi(case), {"finalizers": ["example.com/hold"]})
    await case.delete(PV, case.scoped("pv"))
    await case.settle()
    await case.create(PVC, "pvc", spec=pvc_spec(case) | {"volumeName": case.scoped("pv")})
    await _note_events(case)


@SUITE.case
async def reserved_pv_with_another_volume_mode_is_not_bound(case):
    await case.create("StorageClass", case.namespace, provisioner="example.com/a")
    claim = await case.create(PVC, "pvc", spec=pvc_spec(case))
    await case.wait_until(case.events, "an Event")
    await create_pv(case, csi(case), volumeMode="Block", claimRef=_reference(claim))
    await _note_pv(case)
    case.note("events", [line for line in await case.events() if "VolumeMismatch" in line])


@SUITE.case
async def bound_pvc_gets_its_pv_back(case):
    await create_pv(case, csi(case))
    await create_bound_pvc(case)
    await case.patch(PV, case.scoped("pv"), spec={"claimRef": None})
    await case.wait_for(PV, case.scoped("pv"), "spec.claimRef.name", "pvc")
    await _note_pv(case)


@SUITE.case
async def lost_pvc_is_bound_to_its_recreated_pv(case):
    await create_pv(case, csi(case), volumeAttributesClassName="fast")
    await create_bound_pvc(case, volumeAttributesClassName="fast")
    await case.settle()  # Otherwise upstream may remove the finalizer because of a PV's earlier phase.
    await case.delete(PV, case.scoped("pv"))
    await case.settle()
    await case.patch(PV, case.scoped("pv"), metadata={"finalizers": None})
    status = (await case.wait_for(PVC, "pvc", "status.phase", "Lost"))["status"]
    case.note("lost", [status.get(key) for key in ("capacity", "currentVolumeAttributesClassName")])
    await create_pv(case, csi(case), volumeAttributesClassName="fast")
    status = (await case.wait_for(PVC, "pvc", "status.phase", "Bound"))["status"]
    case.note("capacity", status["capacity"])
    case.note(
        "class", status.get("currentVolumeAttributesClassName"), accepted="attributes-class-of-lost-pvc"
    )
    assert case.is_upstream or status["currentVolumeAttributesClassName"] == "fast"


@SUITE.table({"csi": (csi, "example.com/a"), "unknown-in-tree": (lambda _: NFS, "kubernetes.io/unknown")})
async def surplus_provisioned_pv_is_released(case, row):
    source, provisioner = row
    claim = await case.create(PVC, "pvc", spec=pvc_spec(case) | {"volumeName": "other"})
    spec = {"claimRef": _reference(claim), "persistentVolumeReclaimPolicy": "Delete"}
    await create_pv(case, source(case), {"annotations": {_PROVISIONED_BY: provisioner}}, **spec)
    await case.settle()
    case.note("status", await case.get(PV, case.scoped("pv"), "status"))
    case.note("events", await case.events())


@SUITE.table({"stale": {_PROVISIONED_BY: "example.com/a"}, "without-provisioner": {}})
async def migration_annotation_is_removed_only_if_it_is_stale(case, annotations):
    metadata = {"annotations": {_MIGRATED_TO: "example.com/b", **annotations}}
    await create_pv(case, NFS, metadata, persistentVolumeReclaimPolicy="Delete")
    provisioner = {"volume.beta.kubernetes.io/storage-provisioner": "example.com/a"} if annotations else {}
    metadata = {"annotations": {_MIGRATED_TO: "example.com/b", **provisioner}}
    await case.create(PVC, "pvc", metadata, spec=pvc_spec(case))
    claim = await case.wait_for(PVC, "pvc", "status.phase", "Bound")
    case.note("pvc", claim["metadata"]["annotations"])
    await case.delete(PVC, "pvc")
    await case.wait_for(PV, case.scoped("pv"), "status.phase", "Released")
    await _note_pv(case)


@SUITE.case
async def pvc_gets_a_later_default_class_despite_rejected_writes(case):
    await case.create(PVC, "pvc", spec=pvc_spec(case) | {"storageClassName": None})
    await _note_events(case)
    await case.reject("UPDATE-persistentvolumeclaims")
    default = {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    await case.create("StorageClass", case.namespace, default, provisioner="example.com/a")
    await case.patch(PVC, "pvc", metadata={"labels": {"sync": "now"}})
    await case.settle()
    case.note("while rejected", await case.get(PVC, "pvc", "spec.storageClassName"))
    await case.reject(None)
    claim = await case.wait_for(PVC, "pvc", "metadata.annotations")
    case.note("pvc", [claim["spec"]["storageClassName"], claim["metadata"]["annotations"]])


@SUITE.case
async def provisioning_is_requested_after_a_rejected_write(case):
    await case.create("StorageClass", case.namespace, provisioner="example.com/a")
    await case.reject("UPDATE-persistentvolumeclaims")
    await case.create(PVC, "pvc", spec=pvc_spec(case))
    await _note_events(case)
    await case.reject(None)
    case.note("pvc", (await case.wait_for(PVC, "pvc", "metadata.annotations"))["metadata"]["annotations"])


@SUITE.case
async def pv_is_not_recycled_while_a_pod_names_its_pvc(case):
    for name in ("running", "finished"):
        await case.create_pod(name, volumes=USES_PVC, nodeName=SHARED_NODE)
    await case.set_status("Pod", "finished", phase="Succeeded")
    await case.settle()
    reference = {"namespace": case.namespace, "name": "pvc", "uid": "deleted"}
    await create_pv(case, NFS, claimRef=reference, persistentVolumeReclaimPolicy="Recycle")
    await _note_events(case)
    await _note_pv(case)


@SUITE.table({"pv": PV, "pvc": PVC})
async def attributes_class_is_protected_until_it_is_replaced(case, kind):
    attributes, name = case.scoped("fast"), case.scoped("pv") if kind == PV else "pvc"
    await case.create("VolumeAttributesClass", attributes, driverName="example.com", parameters={"a": "b"})
    await create_pv(case, csi(case))
    await create_bound_pvc(case)
    if kind == PV:
        await case.patch(PV, name, spec={"volumeAttributesClassName": attributes})
    else:
        modification = {"targetVolumeAttributesClassName": attributes, "status": "InProgress"}
        await case.set_status(PVC, name, modifyVolumeStatus=modification)
    await case.settle()
    await case.delete("VolumeAttributesClass", attributes)
    await case.settle()
    case.note("finalizers", await case.get("VolumeAttributesClass", attributes, "metadata.finalizers"))
    await case.reject("UPDATE-volumeattributesclasses", "VolumeAttributesClass", attributes)
    if kind == PV:
        await case.patch(PV, name, spec={"volumeAttributesClassName": "slow"})
    else:
        await case.set_status(PVC, name, modifyVolumeStatus=None)
    await case.settle()
    await case.reject(None, "VolumeAttributesClass", attributes)
    await case.wait_for_deletion("VolumeAttributesClass", attributes)
