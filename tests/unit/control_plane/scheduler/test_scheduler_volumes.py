"""Which nodes are feasible for a pod's volumes, and what its unbound PVCs get there."""

from typing import Any

import pytest

from control_plane.api import node_storage
from control_plane.scheduler import scores
from control_plane.scheduler.filters import FilterResult, View, run_filters
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import PodInfo, parse, slim_pod
from control_plane.scheduler.volumes import Volumes, plan_for_node
from tests.support import builders
from tests.unit.control_plane.scheduler.volume_objects import CLASS, ZONE, Object, claim, volume

BETA_ZONE = "failure-domain.beta.kubernetes.io/zone"
REGION = "topology.kubernetes.io/region"


def pod(*claims: str) -> PodInfo:
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    return parse(slim_pod(builders.pod("p", "ns", "p", containers=[{"name": "c"}], volumes=volumes)))


def cluster(claims: list[Object], volumes: list[Object], **extra: Any) -> View:
    """A node in each of the zones a, b and c."""
    table = NodeTable()
    for zone in "abc":
        labels = {ZONE: zone, "kubernetes.io/hostname": zone}
        status = {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "9"}}
        table.set_node({"metadata": {"name": zone, "labels": labels}, "status": status})
    by_name = {obj["metadata"]["name"]: obj for obj in (*claims, *volumes)}
    volume_cache = Volumes(
        claim=lambda name, _: by_name.get(name),
        volume=by_name.get,
        storage_class=lambda _: CLASS,
        all_volumes=lambda: volumes,
        **extra,
    )
    return View(table, lambda _: {}, volume_cache)


def feasible_nodes(view: View, result: FilterResult) -> str:
    return "".join(name for name, row in sorted(view.table.row_by_node_name.items()) if result.fits[row])


def test_pvcs_bind_to_smallest_sufficient_pv() -> None:
    free = [volume("large", "9Gi", "a"), volume("small", "2Gi", "a"), volume("far", "9Gi", "b")]
    view = cluster([claim("much", "5Gi"), claim("little", "1Gi")], free)
    info = pod("much", "little")
    assert view.volumes.pvc_unschedulable_reason(info) == ""
    plan = plan_for_node(
        view.table.row_by_node_name["a"], view.volumes.unbound_claim_options(info, view.table)
    )
    assert plan is not None
    bound = {
        claim_obj["metadata"]["name"]: volume_obj["metadata"]["name"]
        for claim_obj, volume_obj in plan.bindings
    }
    assert bound == {"little": "small", "much": "large"}
    # In zone b one is found and the other one made.
    plan = plan_for_node(
        view.table.row_by_node_name["b"], view.volumes.unbound_claim_options(info, view.table)
    )
    assert plan is not None and (len(plan.bindings), len(plan.provisions)) == (1, 1)
    view.volumes.reserved_pv_names.add("large")
    plan = plan_for_node(
        view.table.row_by_node_name["a"], view.volumes.unbound_claim_options(info, view.table)
    )
    assert plan is not None and [provision["metadata"]["name"] for provision in plan.provisions] == ["much"]


def test_provisioning_requires_csi_storage_capacity_on_node() -> None:
    def capacity(zone: str, **size: str) -> Object:
        return {"storageClassName": "sc", "nodeTopology": {"matchLabels": {ZONE: zone}}, **size}

    capacities = [
        capacity("a", capacity="9Gi"),
        capacity("b", capacity="1Gi"),
        capacity("c", capacity="9Gi", maximumVolumeSize="1Gi"),
    ]
    driver = {"spec": {"storageCapacity": True}}
    view = cluster([claim("c", "5Gi")], [], driver=lambda _: driver, capacities=lambda: capacities)
    result = run_filters(view, pod("c"), FILTERS)
    assert feasible_nodes(view, result) == "a"
    assert result.reasons == {"node(s) did not have enough free storage": 2}


@pytest.mark.parametrize(("selected_node", "feasible"), [("a", "a"), ("b", "")])
def test_selected_node_must_be_in_the_allowed_topologies(selected_node: str, feasible: str) -> None:
    pvc = claim("c", "1Gi")
    pvc["metadata"]["annotations"] = {"volume.kubernetes.io/selected-node": selected_node}
    view = cluster([pvc], [])
    topologies = [{"matchLabelExpressions": [{"key": ZONE, "values": ["a", "c"]}]}]
    view.volumes.get_storage_class = lambda _: CLASS | {"allowedTopologies": topologies}
    assert feasible_nodes(view, run_filters(view, pod("c"), FILTERS)) == feasible


def test_nodes_with_more_free_storage_score_higher() -> None:
    capacities = [
        {"storageClassName": "sc", "nodeTopology": {"matchLabels": {ZONE: zone}}, "capacity": size}
        for zone, size in (("a", "10Gi"), ("b", "40Gi"))
    ]
    driver = {"spec": {"storageCapacity": True}}
    view = cluster([claim("c", "5Gi")], [], driver=lambda _: driver, capacities=lambda: capacities)
    info = pod("c")
    fits = run_filters(view, info, FILTERS).fits
    assert list(scores.score_volume_binding(view, info, fits)[:3]) == [50, 88, 0]
    # A driver that does not say how much it has makes no difference between nodes.
    no_capacity = cluster([claim("c", "5Gi")], [])
    assert scores.score_volume_binding(no_capacity, info, run_filters(no_capacity, info, FILTERS).fits) == 0


def test_bound_pv_restricts_pod_to_nodes_that_can_reach_it() -> None:
    labelled = volume("labelled", "1Gi", "", **{ZONE: "a__b"})
    view = cluster(
        [claim("x", "1Gi", "labelled"), claim("y", "1Gi", "tied")], [labelled, volume("tied", "1Gi", "b")]
    )
    assert feasible_nodes(view, run_filters(view, pod("x"), FILTERS)) == "ab"
    assert feasible_nodes(view, run_filters(view, pod("x", "y"), FILTERS)) == "b"
    missing_pv = cluster([claim("x", "1Gi", "gone")], [])
    result = run_filters(missing_pv, pod("x"), FILTERS)
    assert result.reasons == {"node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)": 3}


@pytest.mark.parametrize(
    ("volume_labels", "node_labels", "fits"),
    [
        pytest.param({ZONE: "a"}, {}, True, id="node-without-topology"),
        pytest.param({ZONE: "a"}, {REGION: "r"}, False, id="node-with-only-a-region"),
        pytest.param({BETA_ZONE: "a"}, {ZONE: "a"}, True, id="beta-matches-ga"),
        pytest.param({BETA_ZONE: "a"}, {ZONE: "b"}, False, id="beta-differs-from-ga"),
        pytest.param({BETA_ZONE: "a"}, {BETA_ZONE: "b", ZONE: "a"}, False, id="beta-takes-precedence"),
        pytest.param({ZONE: "a"}, {BETA_ZONE: "a"}, False, id="ga-does-not-match-beta"),
        pytest.param({ZONE: "a____b"}, {ZONE: "c"}, True, id="malformed-label-is-ignored"),
    ],
)
def test_zone_labels_match_as_upstream(volume_labels: Object, node_labels: Object, fits: bool) -> None:
    view = cluster([claim("x", "1Gi", "v")], [volume("v", "1Gi", "", **volume_labels)])
    status = {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "9"}}
    view.table.set_node({"metadata": {"name": "n", "labels": node_labels}, "status": status})
    assert ("n" in feasible_nodes(view, run_filters(view, pod("x"), FILTERS))) == fits


def test_writable_iscsi_disk_conflicts_with_other_pods_on_node() -> None:
    view = cluster([], [])
    target = {"targetPortal": "192.0.2.1", "iqn": "iqn.2026-01.test:a", "lun": 0}

    def user(name: str, **extra: Any) -> PodInfo:
        volumes = [{"name": "v", "iscsi": {**target, **extra}}]
        spec = {"containers": [{"name": "c"}], "volumes": volumes}
        return parse(slim_pod({"metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec}))

    view.table.add_pod(user("writes"), "a")
    view.table.add_pod(user("reads", readOnly=True), "b")
    reader = run_filters(view, user("late", readOnly=True), FILTERS)
    assert feasible_nodes(view, reader) == "bc" and reader.reasons == {"node(s) had no available disk": 1}
    assert feasible_nodes(view, run_filters(view, user("writer"), FILTERS)) == "c"
    assert feasible_nodes(view, run_filters(view, user("other", iqn="iqn.2026-01.test:b"), FILTERS)) == "abc"


def test_prevent_pod_scheduling_if_missing_filters_nodes_without_driver() -> None:
    driver = {"spec": {"preventPodSchedulingIfMissing": True}}
    csi_node = {"spec": {"drivers": [{"name": "d.io", "nodeID": "b"}]}}
    view = cluster(
        [claim("c", "1Gi")],
        [],
        driver=lambda _: driver,
        csi_node=lambda node: csi_node if node == "b" else None,
    )
    result = run_filters(view, pod("c"), FILTERS)
    assert feasible_nodes(view, result) == "b"
    assert result.reasons == {"d.io CSI driver is not installed on the node": 2}


def test_pod_is_told_that_local_volumes_cannot_be_read_write_many() -> None:
    shared, existing = claim("shared", "1Gi"), volume("existing", "1Gi")
    shared["spec"]["accessModes"] = existing["spec"]["accessModes"] = ["ReadWriteMany"]
    pvs: list[Object] = []
    volumes = Volumes(
        claim=lambda *_: shared,
        storage_class=lambda _: {**CLASS, "provisioner": node_storage.DRIVER},
        all_volumes=lambda: pvs,
    )
    assert "access mode ReadWriteMany is not supported" in volumes.pvc_unschedulable_reason(pod("shared"))
    pvs.append(existing)
    assert volumes.pvc_unschedulable_reason(pod("shared")) == ""
