"""Warnings about pods that use one volume with different SELinux labels."""

from tests.parity.controller_cases.cases._volumes import (
    NFS,
    PVC,
    USES_PVC,
    create_bound_pvc,
    create_pv,
    csi,
    pvc_spec,
)
from tests.parity.controller_cases.suite import Suite

SUITE = Suite("persistentvolume-binder,selinux-warning-controller")
_MOUNTS = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}


def _iscsi(case):
    return {
        "iscsi": {
            "targetPortal": "192.0.2.1:3260",
            "iqn": f"iqn.2020-01.com.example:{case.namespace}",
            "lun": 0,
        }
    }


def _level(level):
    return {"seLinuxOptions": {"level": level}}


async def _create_pod(case, name, context, containers=(_MOUNTS,), volumes=USES_PVC):
    containers = [{"name": f"c{index}", "image": "v1", **fields} for index, fields in enumerate(containers)]
    await case.create_pod(name, volumes=volumes, containers=containers, securityContext=context)


@SUITE.table(
    {
        "same": (csi, _level("s0:c1")),
        "level": (csi, _level("s0:c2")),
        "type": (csi, {"seLinuxOptions": {"level": "s0:c1", "type": "spc_t"}}),
        "recursive": (csi, {**_level("s0:c1"), "seLinuxChangePolicy": "Recursive"}),
        "unlabeled": (csi, {}),
        "iscsi": (_iscsi, _level("s0:c2")),
        "nfs": (lambda _: NFS, _level("s0:c2")),
    }
)
async def selinux_conflict_is_reported(case, row):
    source, context = row
    await case.create("CSIDriver", case.scoped("driver"), spec={"seLinuxMount": True})
    await create_pv(case, source(case))
    await create_bound_pvc(case)
    for name, pod_context in (("first", _level("s0:c1")), ("second", context)):
        await _create_pod(case, name, pod_context)
    await case.settle()
    await case.set_status("Pod", "first", phase="Succeeded")
    await case.settle()
    await case.delete("CSIDriver", case.scoped("driver"))
    await case.settle()
    case.note("events", await case.events())


async def _create_labeled_pod_with_volume(case, *, supported=True):
    await case.create("CSIDriver", case.scoped("driver"), spec={"seLinuxMount": supported})
    await create_pv(case, csi(case))
    await create_bound_pvc(case)
    await _create_pod(case, "first", {"seLinuxOptions": {"level": "s0:c1", "type": "container_t"}})
    await case.settle()


async def _note_pod_events(case, name="events"):
    await case.settle()
    case.note(name, [line for line in await case.events() if line.startswith("Pod/")])


@SUITE.table(
    {
        "not-mounted": [{}],
        "default-type": [_MOUNTS | {"securityContext": _level("s0:c1")}],
        "other-type": [
            _MOUNTS | {"securityContext": {"seLinuxOptions": {"level": "s0:c1", "type": "spc_t"}}}
        ],
        "empty-options": [_MOUNTS | {"securityContext": {"seLinuxOptions": {}}}],
        "two-labels": [_MOUNTS, _MOUNTS | {"securityContext": _level("s0:c2")}],
    }
)
async def label_comes_from_the_containers_that_mount_the_volume(case, containers):
    await _create_labeled_pod_with_volume(case)
    await _create_pod(case, "second", _level("s0:c1"), containers)
    await _note_pod_events(case)


@SUITE.case
async def pvc_that_names_a_foreign_pv_causes_no_conflict(case):
    await _create_labeled_pod_with_volume(case)
    await case.create(PVC, "pending", spec=pvc_spec(case) | {"volumeName": case.scoped("pv")})
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "pending"}}]
    await _create_pod(case, "second", _level("s0:c2"), volumes=volumes)
    await _note_pod_events(case)


@SUITE.case
async def conflict_is_reported_once_the_driver_supports_labels(case):
    await _create_labeled_pod_with_volume(case, supported=False)
    await _create_pod(case, "second", _level("s0:c2"))
    await _note_pod_events(case, "unsupported")
    await case.patch("CSIDriver", case.scoped("driver"), spec={"seLinuxMount": True})
    await case.settle()
    # The other Events depend on which pod is checked first.
    case.note("supported", [line for line in await case.events() if line.count("s0:c") == 2])


@SUITE.case
async def conflicts_are_reported_once_the_pvc_is_bound(case):
    await case.create("CSIDriver", case.scoped("driver"), spec={"seLinuxMount": True})
    for number in range(3):
        await _create_pod(case, f"pod{number}", _level(f"s0:c{number}"))
    await case.set_status("Pod", "pod0", phase="Running")
    await _note_pod_events(case, "without a PVC")
    await create_pv(case, csi(case))
    await create_bound_pvc(case)
    await case.settle()
    await case.delete("Pod", "pod0", grace=0)
    await _note_pod_events(case)
