"""Who owns a StatefulSet's PVC, which decides when its data is deleted."""

import pytest

from control_plane.controller_manager.workload import statefulset_pvc_retention as retention
from tests.support import builders

POD = builders.pod("web-0", uid="pod")
REFERENCES = {
    "set": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "controller": True},
    "old-set": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web"},
    "other-set": {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db"},
    "other-group": {"apiVersion": "example.com/v1", "kind": "StatefulSet", "name": "web"},
    "other-kind": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
    "pod": {"apiVersion": "v1", "kind": "Pod", "name": "web-0", "controller": True},
    "old-pod": {"apiVersion": "v1", "kind": "Pod", "name": "web-0"},
    "operator": {"apiVersion": "example.com/v1", "kind": "Database", "name": "db", "controller": True},
}


def stateful_set(delete_when):
    policy = dict.fromkeys(delete_when.split(), "Delete")
    return {
        "metadata": {"name": "web", "uid": "set"},
        "spec": {"persistentVolumeClaimRetentionPolicy": policy},
    }


def pvc(owners):
    return {"metadata": {"ownerReferences": [REFERENCES[uid] | {"uid": uid} for uid in owners.split()]}}


@pytest.mark.parametrize(
    ("delete_when", "before", "if_kept", "if_condemned", "has_other_controller"),
    [
        ("", "set pod", "", "", False),
        ("", "operator", "operator", "operator", False),
        ("whenDeleted", "pod", "set", "set", False),
        ("whenScaled", "set", "", "pod", False),
        ("whenDeleted whenScaled", "", "set", "pod", False),
        ("whenDeleted", "other-set", "other-set set", "other-set set", False),
        (
            "whenScaled",
            "other-group other-kind",
            "other-group other-kind",
            "other-group other-kind pod",
            False,
        ),
        ("whenDeleted whenScaled", "operator set", "operator", "operator", True),
        ("whenDeleted", "old-set", "old-set", "old-set", True),
        ("whenScaled", "old-pod", "old-pod", "old-pod", True),
    ],
)
def test_pvc_owners_follow_the_retention_policy(
    delete_when, before, if_kept, if_condemned, has_other_controller
):
    owner, claim = stateful_set(delete_when), pvc(before)
    assert retention.has_other_controller(owner, claim, POD) == has_other_controller
    for condemned, expected in ((False, if_kept), (True, if_condemned)):
        owners = retention.desired_pvc_owners(owner, claim, POD, condemned=condemned)
        assert [reference["uid"] for reference in owners] == expected.split()


@pytest.mark.parametrize(
    ("delete_when", "owners", "is_stale"),
    [("whenScaled", "old-pod", True), ("whenScaled", "set", False), ("whenDeleted", "old-pod", False)],
)
def test_pvc_of_an_earlier_pod_is_stale_only_if_it_goes_with_it(delete_when, owners, is_stale):
    assert retention.is_pvc_stale(stateful_set(delete_when), pvc(owners), "web-0") == is_stale
