"""Extended resources backed by a DeviceClass: where a pod fits, and the ResourceClaim it gets."""

import pytest

from control_plane.api.resource_claims import EXTENDED_ANNOTATION
from control_plane.scheduler.devices import extended
from control_plane.scheduler.devices.claims import STALE_EXTENDED_CLAIM
from control_plane.scheduler.filters import too_small_nodes
from control_plane.scheduler.plugin_arguments import DynamicResourcesArgs
from control_plane.scheduler.plugins import FILTERS
from control_plane.scheduler.pod_info import slim_pod
from control_plane.scheduler.preemption_dry_run import DryRun, NodeDryRun
from tests.unit.control_plane.scheduler.devices.extended_resources import GPU, Cluster, Object, container, pod


@pytest.mark.parametrize(
    ("given", "requests", "mappings"),
    [
        pytest.param(
            pod(container("a", 1), container("b"), container("c", 2)),
            {"container-0-request-1": 1, "container-2-request-1": 2},
            {("a", "container-0-request-1"), ("c", "container-2-request-1")},
            id="each-container-has-its-own",
        ),
        pytest.param(
            pod(container("a", 1), inits=(container("i", 3), container("j", 2))),
            {"container-0-request-1": 2, "container-2-request-1": 1},
            {
                ("a", "container-2-request-1"),
                ("i", "container-2-request-1"),
                ("i", "container-0-request-1"),
                ("j", "container-2-request-1"),
                ("j", "container-0-request-1"),
            },
            id="init-containers-use-those-of-others-first",
        ),
        pytest.param(
            pod(container("a"), inits=(container("s", 1, restartPolicy="Always"), container("i", 1))),
            {"container-0-request-1": 1, "container-1-request-1": 1},
            {("s", "container-0-request-1"), ("i", "container-1-request-1")},
            id="a-sidecar-that-runs-already-keeps-its-own",
        ),
    ],
)
def test_extended_resource_requests_map_to_device_requests(
    given: Object, requests: dict[str, int], mappings: set[tuple[str, str]]
) -> None:
    generated = extended.build_extended_requests(slim_pod(given), {"test/gpu": GPU})
    assert {request["name"]: request["exactly"]["count"] for request in generated.requests} == requests
    assert {(mapping["containerName"], mapping["requestName"]) for mapping in generated.mappings} == mappings


def test_newest_device_class_backs_extended_resource_name() -> None:
    def device_class(name: str, day: int) -> Object:
        meta = {"name": name, "creationTimestamp": f"2026-01-0{day}T00:00:00Z"}
        return {"metadata": meta, "spec": {"extendedResourceName": "test/gpu"}}

    classes = extended.device_classes_by_resource(
        [device_class("old", 1), device_class("b", 2), device_class("a", 2)]
    )
    assert classes["test/gpu"]["metadata"]["name"] == "a"
    assert classes["deviceclass.resource.kubernetes.io/old"]["metadata"]["name"] == "old"


def test_pod_fits_nodes_with_extended_resource_or_dra_device() -> None:
    cluster = Cluster()
    assert cluster.fits(1) == ({"plain", "claims"}, {"cannot allocate all claims": 1})
    assert cluster.fits(2) == ({"plain"}, {"cannot allocate all claims": 2})
    assert cluster.fits(3)[1] == {"Insufficient test/gpu": 1, "cannot allocate all claims": 2}
    undersized = too_small_nodes(cluster.view, cluster.info(3))
    assert [name for name, row in cluster.table.row_by_node_name.items() if undersized[row]] == ["plain"]
    # Nothing has to make room for what is claimed.
    trials = DryRun(cluster.view, cluster.info(1), FILTERS)
    assert not NodeDryRun(trials, cluster.table.row_by_node_name["claims"]).failure_reasons()


def test_extended_resource_claim_is_planned_only_for_dra_node() -> None:
    cluster, args = Cluster(), DynamicResourcesArgs()
    info, rows = cluster.info(1), cluster.table.row_by_node_name
    assert cluster.devices.plan_allocations(info, cluster.table, rows["plain"], args).claims == ()
    plan = cluster.devices.plan_allocations(info, cluster.table, rows["claims"], args)
    [(claim, allocation)] = plan.claims
    assert allocation is not None
    assert allocation["devices"]["results"][0]["device"] == "x"
    assert claim["metadata"]["annotations"] == {EXTENDED_ANNOTATION: "true"}
    mapping = {"containerName": "a", "resourceName": "test/gpu", "requestName": "container-0-request-1"}
    assert plan.mappings == (mapping,)


def test_leftover_extended_resource_claim_blocks_scheduling() -> None:
    assert Cluster({}).fits(1)[1] == {STALE_EXTENDED_CLAIM: 3}
