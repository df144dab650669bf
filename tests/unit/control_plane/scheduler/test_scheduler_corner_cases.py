"""Corner cases of the scheduler's plugins and queue."""

import numpy as np
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.scheduler import scores
from control_plane.scheduler.filters import View, run_filters
from control_plane.scheduler.node_matching import PREFERRED, taint_masks
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import parse, slim_pod
from control_plane.scheduler.queue import SchedulingQueue
from control_plane.scheduler.volumes import ClaimOptions, Volumes

HOSTNAME = "kubernetes.io/hostname"


def pod(name, **spec):
    metadata = {"name": name, "namespace": "ns", "uid": name}
    return parse(slim_pod({"metadata": metadata, "spec": {"containers": [{"name": "c"}], **spec}}))


def two_node_view(volumes=None):
    table = NodeTable()
    for name in "ab":
        images = [{"names": [f"only-on-{name}:1"], "sizeBytes": 2000 * 1024 * 1024}]
        table.set_node({"metadata": {"name": name, "labels": {HOSTNAME: name}}, "status": {"images": images}})
    return View(table, lambda _: {}, volumes)


def pvc_volumes(*names):
    return [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names]


def test_empty_topology_spread_selector_counts_no_pods():
    view = two_node_view()
    view.table.add_pod(pod("other"), "a")
    constraint = {"maxSkew": 1, "topologyKey": HOSTNAME, "labelSelector": {}}
    assert not run_filters(
        view, pod("p", topologySpreadConstraints=[constraint]), ["PodTopologySpread"]
    ).reasons


def test_empty_preferred_node_affinity_term_is_ignored():
    info = pod("p", affinity={"nodeAffinity": {PREFERRED: [{"weight": 50, "preference": {}}]}})
    assert not two_node_view().static_masks(info).prefer_affinity.any()


def test_image_volumes_count_like_containers_for_image_locality():
    view = two_node_view()
    containers = [{"name": "c"}, {"name": "model", "image": "only-on-b:1"}]
    expected = scores.score_image_locality(view, pod("p", containers=containers), view.table.live_rows_mask)
    info = pod("p", volumes=[{"name": "model", "image": {"reference": "only-on-b:1"}}])
    score = scores.score_image_locality(view, info, view.table.live_rows_mask)
    assert score.any() and list(score) == list(expected)


@pytest.mark.parametrize(
    ("source", "conflicts"),
    [
        ({"gcePersistentDisk": {"pdName": "d"}}, True),
        ({"gcePersistentDisk": {"pdName": "d", "readOnly": True}}, False),
        ({"awsElasticBlockStore": {"volumeID": "d", "readOnly": True}}, True),
        ({"rbd": {"monitors": ["m"], "pool": "rbd", "image": "d"}}, True),
    ],
)
def test_inline_disks_conflict_on_a_node(source, conflicts):
    view, volumes = two_node_view(), [{"name": "disk", **source}]
    view.table.add_pod(pod("other", volumes=volumes), "a")
    assert bool(run_filters(view, pod("p", volumes=volumes), ["VolumeRestrictions"]).reasons) is conflicts


def test_a_read_write_once_pod_conflict_has_upstreams_message():
    claim = {"metadata": {"name": "c"}, "spec": {"accessModes": ["ReadWriteOncePod"]}}
    view = two_node_view(Volumes(claim=lambda *_: claim))
    view.table.add_pod(pod("other", volumes=pvc_volumes("c")), "a")
    (reason,) = run_filters(view, pod("p", volumes=pvc_volumes("c")), ["VolumeRestrictions"]).reasons
    assert reason.endswith("ReadWriteOncePod access mode already in-use by another pod")


def test_a_missing_pvc_is_reported_before_an_unbound_one():
    claims = {"unbound": {"metadata": {"name": "unbound"}, "spec": {}}}
    volumes = Volumes(claim=lambda name, _: claims.get(name))
    problem = volumes.pvc_unschedulable_reason(pod("p", volumes=pvc_volumes("unbound", "missing")))
    assert problem == 'persistentvolumeclaim "missing" not found'


async def test_retried_pod_queues_behind_pods_that_waited_longer():
    clock = FakeClock()
    queue = SchedulingQueue(clock)
    queue.add(pod("retried"))
    await clock.advance(1)
    queue.add(pod("waiting"))
    item = queue.try_pop()
    await clock.advance(1)
    queue.requeue(item, frozenset({"NodeResourcesFit"}), queue.cluster_event_count)
    await clock.advance(5)
    queue.requeue_unschedulable_pods()
    assert queue.try_pop().info.name == "waiting"


def test_storage_capacity_score_rounds_half_up():
    def claim_options(storage_class, size):
        spec = {"storageClassName": storage_class, "resources": {"requests": {"storage": size}}}
        return ClaimOptions({"spec": spec}, {}, np.array([True]), np.array([True]), np.array([100]))

    assert (
        scores._storage_capacity_score(0, [claim_options("a", "2"), claim_options("b", "3")], np.arange(101))
        == 3
    )


@pytest.mark.parametrize(("field", "max_sets"), [("timeAdded", 3), ("value", 128)])
def test_past_taints_do_not_accumulate(field, max_sets):
    table = NodeTable()
    info = pod("p", tolerations=[{"key": "a", "operator": "Exists"}])
    for step in range(300):
        for name, text in (("a", str(step)), ("b", str(step // 100))):
            taint = {"key": name, "effect": "NoExecute", field: text}
            table.set_node({"metadata": {"name": name}, "spec": {"taints": [taint]}})
        table.set_node({"metadata": {"name": "untainted"}})
        assert taint_masks(info, table)[0][:3].tolist() == [True, False, True]
        assert len(table.taint_sets) <= max_sets
