"""Dropping the legacy init container annotations must not roll out a stored workload."""

import copy

from control_plane.apiserver.registry.strategies import legacy_annotations
from control_plane.apiserver.registry.strategy import Strategy

STORED = {
    "spec": {"template": {"metadata": {"annotations": {"pod.beta.kubernetes.io/init-containers": "[]"}}}}
}
STRATEGY = legacy_annotations.with_annotations_dropped(("apps", "replicasets"), Strategy())


def created(owners):
    obj = copy.deepcopy(STORED) | {"metadata": {"ownerReferences": owners}}
    for prepare in STRATEGY.prepare_create:
        prepare(None, obj)
    return obj["spec"]


def test_stored_template_keeps_its_annotations():
    new = copy.deepcopy(STORED)
    for prepare in STRATEGY.prepare_update:
        prepare(None, new, STORED)
    assert new == STORED


def test_replica_set_of_a_stored_deployment_has_its_template():
    assert created([{"kind": "Deployment", "controller": True}]) == STORED["spec"]
    assert created([]) == {"template": {"metadata": {}}}
