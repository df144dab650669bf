"""Pods with PVCs: volumes are found or provisioned where the pod runs. The test acts as binder."""

from typing import Any

from tests.component.scheduler.scheduler_bench import Bench
from tests.component.scheduler.volume_objects import (
    CLAIMS,
    DRIVER,
    VOLUMES,
    add_pvc,
    add_volume,
    bind_pvc,
    patch,
    pod_spec_with_pvcs,
    post,
)
from tests.support.waiting import eventually

STORAGE = "/apis/storage.k8s.io/v1"
SELECTED = "volume.kubernetes.io/selected-node"


def add_storage_class(bench: Bench, name: str, **fields: Any) -> None:
    body = {"metadata": {"name": name}, "provisioner": DRIVER, "volumeBindingMode": "WaitForFirstConsumer"}
    post(bench, f"{STORAGE}/storageclasses", {**body, **fields})


def selected_node(bench: Bench, claim: str) -> str:
    annotations = bench.admin.get(f"{CLAIMS}/{claim}").json["metadata"].get("annotations") or {}
    return str(annotations.get(SELECTED) or "")


def test_wait_for_first_consumer_volume_is_provisioned_on_selected_node(bench: Bench) -> None:
    for zone in "ab":
        bench.node(f"in-{zone}", labels={"zone": zone})
    topologies = [{"matchLabelExpressions": [{"key": "zone", "values": ["b", "c"]}]}]
    add_storage_class(bench, "zonal", allowedTopologies=topologies)
    add_pvc(bench, "made", "zonal")
    bench.pod("p", **pod_spec_with_pvcs("made"))
    eventually(lambda: selected_node(bench, "made") == "in-b")
    assert not bench.get("p")["spec"].get("nodeName")
    # The provisioner cannot make it there and gives the node back: the pod is placed anew.
    bench.node("in-c", labels={"zone": "c"})
    bench.server.kubectl("cordon", "in-b")
    patch(bench, f"{CLAIMS}/made", {"metadata": {"annotations": {SELECTED: None}}})
    eventually(lambda: selected_node(bench, "made") == "in-c")
    add_volume(bench, "made", "zonal")
    bind_pvc(bench, "made", "made")
    assert bench.scheduled_node("p") == "in-c"


def test_pod_is_scheduled_to_node_with_available_pv(bench: Bench) -> None:
    for name in ("without", "with"):
        bench.node(name)
    add_storage_class(bench, "local", provisioner="kubernetes.io/no-provisioner")
    add_pvc(bench, "found", "local")
    bench.pod("p", **pod_spec_with_pvcs("found"))
    assert "2 node(s) didn't find available persistent volumes to bind" in bench.message("p")
    requirement = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["with"]}
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}}
    add_volume(bench, "disk", "local", nodeAffinity=affinity)
    reference = eventually(lambda: bench.admin.get(f"{VOLUMES}/disk").json["spec"].get("claimRef"))
    assert reference["name"] == "found"
    bind_pvc(bench, "found", "disk")
    assert bench.scheduled_node("p") == "with"


def test_read_write_once_pod_and_volume_limits_block_other_pods(bench: Bench) -> None:
    bench.node("n")
    drivers = [{"name": DRIVER, "nodeID": "n", "allocatable": {"count": 1}}]
    post(bench, f"{STORAGE}/csinodes", {"metadata": {"name": "n"}, "spec": {"drivers": drivers}})
    add_storage_class(bench, "plain")
    for name, mode in (("mine", "ReadWriteOncePod"), ("other", "ReadWriteOnce")):
        add_pvc(bench, name, "plain", mode)
        add_volume(bench, name, "plain")
        bind_pvc(bench, name, name)
    bench.pod("first", **pod_spec_with_pvcs("mine"))
    assert bench.scheduled_node("first") == "n"
    bench.pod("second", **pod_spec_with_pvcs("mine"))
    assert "ReadWriteOncePod access mode" in bench.message("second")
    bench.pod("third", **pod_spec_with_pvcs("other"))
    assert "1 node(s) exceed max volume count" in bench.message("third")
    bench.delete("second")
    bench.delete("first")
    assert bench.scheduled_node("third") == "n"
