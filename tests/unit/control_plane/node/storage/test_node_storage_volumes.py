"""The next action for a volume, based on the state of the cluster and the disk."""

from typing import Any

import pytest

from control_plane.api import meta
from control_plane.api.node_storage import DRIVER, FINALIZER, NODE_LABEL
from control_plane.node.storage import capacity, project_quota, provisioning_rules

NODE = "n1"
UID = "6e3a4f0e-0000-4000-8000-000000000000"
NAME = f"pvc-{UID}"
CLASS: meta.Object = {"metadata": {"name": "node-storage"}, "reclaimPolicy": "Delete"}


def _pvc(node: str = NODE, size: str = "1Gi", current_size: str = "", **spec: Any) -> meta.Object:
    annotations = {
        "volume.kubernetes.io/selected-node": node,
        "volume.kubernetes.io/storage-provisioner": DRIVER,
    }
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "c", "namespace": "d", "uid": UID, "annotations": annotations},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": size}},
            "storageClassName": "node-storage",
            **spec,
        },
        "status": {"phase": "Bound", "capacity": {"storage": current_size}}
        if current_size
        else {"phase": "Pending"},
    }


def _volume(
    phase: str = "Bound", size: str = "1Gi", *, has_finalizer: bool = True, **fields: Any
) -> meta.Object:
    pv = provisioning_rules.build_pv(_pvc(size=size), CLASS, NODE)
    finalizers = ["kubernetes.io/pv-protection", *([FINALIZER] if has_finalizer else [])]
    pv["metadata"] |= {"finalizers": finalizers, **fields.pop("metadata", {})}
    return {**pv, "spec": {**pv["spec"], **fields}, "status": {"phase": phase}}


_DELETING = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
_RETAIN = {"persistentVolumeReclaimPolicy": "Retain"}
_BOUND = _pvc(current_size="1Gi", volumeName=NAME)


@pytest.mark.parametrize(
    ("claim", "volume", "has_folder", "step"),
    [
        pytest.param(_pvc(), None, False, "make", id="a-new-claim"),
        pytest.param(_pvc(), None, True, "make", id="begun-before-the-service-ended"),
        pytest.param(None, None, True, "sweep", id="a-folder-of-nobody"),
        pytest.param(_pvc("n2"), None, True, "sweep", id="the-pod-went-elsewhere"),
        pytest.param(_BOUND, None, True, "", id="bound-to-a-volume-not-seen-yet"),
        pytest.param(_BOUND, _volume(), True, "", id="all-is-well"),
        pytest.param(_pvc(), _volume("Pending"), True, "", id="not-bound-yet"),
        pytest.param(_pvc(size="2Gi", current_size="1Gi"), _volume(), True, "grow", id="asks-for-more"),
        pytest.param(_pvc(size="2Gi", current_size="1Gi"), _volume(size="2Gi"), True, "tell", id="has-grown"),
        pytest.param(None, _volume("Released"), True, "remove", id="the-claim-is-gone"),
        pytest.param(
            None, _volume("Released", metadata=_DELETING), True, "remove", id="both-are-being-deleted"
        ),
        pytest.param(
            None,
            _volume("Released", has_finalizer=False, metadata=_DELETING),
            False,
            "",
            id="removed-and-let-go",
        ),
        pytest.param(_BOUND, _volume(metadata=_DELETING), True, "", id="deleted-while-it-is-used"),
        pytest.param(None, _volume("Released", has_finalizer=False, **_RETAIN), True, "", id="retained"),
        pytest.param(_BOUND, _volume(**_RETAIN), True, "let go", id="is-to-be-retained-from-now-on"),
        pytest.param(_BOUND, _volume(has_finalizer=False), True, "hold", id="is-to-be-deleted-from-now-on"),
    ],
)
def test_next_provisioning_step_follows_from_pvc_pv_and_directory(
    claim: meta.Object | None, volume: meta.Object | None, has_folder: bool, step: str
) -> None:
    assert provisioning_rules.next_provisioning_step(NODE, claim, volume, has_folder=has_folder) == step


def test_pvcs_for_other_provisioner_or_node_are_not_provisioned() -> None:
    assert provisioning_rules.should_provision(_pvc(), NODE)
    assert not provisioning_rules.should_provision(_pvc("n2"), NODE)
    assert not provisioning_rules.should_provision(_pvc(volumeName="by-hand"), NODE)
    foreign = _pvc()
    foreign["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"] = "disk.csi.test"
    assert not provisioning_rules.should_provision(foreign, NODE)


def test_pvcs_of_other_nodes_are_cached_as_metadata_only() -> None:
    assert provisioning_rules.strip_pvc_for_cache(NODE, _pvc())["spec"] == _pvc()["spec"]
    assert provisioning_rules.strip_pvc_for_cache("n2", _pvc()) == {
        "metadata": {"name": "c", "namespace": "d", "uid": UID, "resourceVersion": None}
    }


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        ({}, ""),
        ({"accessModes": ["ReadWriteOncePod"]}, ""),
        ({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}, "access mode ReadWriteMany is not supported"),
        ({"volumeMode": "Block"}, "volumeMode Block is not supported"),
        ({"dataSource": {"kind": "VolumeSnapshot", "name": "s"}}, ""),
        ({"selector": {"matchLabels": {"a": "b"}}}, "selector is not supported"),
    ],
)
def test_unsupported_pvc_features_are_rejected_by_name(fields: Any, told: str) -> None:
    reason = provisioning_rules.unsupported_reason(_pvc(**fields))
    assert reason.startswith(told) and bool(reason) == bool(told)


def test_pv_has_node_affinity_and_finalizer_unless_retained() -> None:
    pv = provisioning_rules.build_pv(_pvc(), CLASS, NODE)
    assert pv["metadata"]["name"] == pv["spec"]["csi"]["volumeHandle"] == NAME
    assert pv["metadata"]["finalizers"] == [FINALIZER]
    (term,) = pv["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    assert term["matchExpressions"] == [{"key": NODE_LABEL, "operator": "In", "values": [NODE]}]
    retained = provisioning_rules.build_pv(_pvc(), {**CLASS, "reclaimPolicy": "Retain"}, NODE)
    assert retained["metadata"]["finalizers"] == []


def test_small_storage_capacity_changes_are_not_published() -> None:
    gibi = 1 << 30
    assert capacity.is_capacity_close_enough(100 * gibi, 99 * gibi) and not capacity.is_capacity_close_enough(
        100 * gibi, 90 * gibi
    )
    assert not capacity.is_capacity_close_enough(0, gibi)


def test_each_volume_gets_its_own_project_quota_id() -> None:
    first = project_quota.unused_project_id(NAME, set())
    assert project_quota.unused_project_id(NAME, set()) == first
    assert project_quota.unused_project_id(NAME, {first}) not in (first, 0)
    with pytest.raises(OSError, match="project quota IDs are in use"):
        project_quota.unused_project_id(NAME, _AllIdsInUse())


class _AllIdsInUse(set[int]):
    def __contains__(self, _: object) -> bool:
        return True
