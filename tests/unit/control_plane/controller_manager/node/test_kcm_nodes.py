"""Node CIDR allocation, taints by condition, and toleration-based eviction."""

import ipaddress
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.api import errors
from control_plane.api.meta import Object
from control_plane.api.resources import NODES
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import Client, Unavailable
from control_plane.component_base.flags import UsageError
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.node import lifecycle, taint_eviction, ttl, zone_eviction_rate
from control_plane.controller_manager.node.ipam import CidrSet, NodeIpamController, build_cidr_sets
from control_plane.lib.clock import FakeClock

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def test_pod_cidrs_are_allocated_round_robin() -> None:
    ranges = CidrSet(ipaddress.ip_network("10.0.0.0/22"), 24)
    first, second = ranges.allocate(), ranges.allocate()
    assert (str(first), str(second)) == ("10.0.0.0/24", "10.0.1.0/24")
    assert first is not None
    ranges.release(first)
    assert [str(ranges.allocate()) for _ in range(3)] == ["10.0.2.0/24", "10.0.3.0/24", "10.0.0.0/24"]
    assert ranges.allocate() is None


def test_pod_cidrs_overlapping_occupied_network_are_not_allocated() -> None:
    ranges = CidrSet(ipaddress.ip_network("10.0.0.0/22"), 24)
    ranges.occupy(ipaddress.ip_network("10.0.0.0/23"))
    ranges.occupy(ipaddress.ip_network("192.168.0.0/16"))
    assert str(ranges.allocate()) == "10.0.2.0/24"


def test_ipv6_pod_cidrs_use_their_own_mask_size() -> None:
    ranges = CidrSet(ipaddress.ip_network("fd00::/56"), 64)
    assert [str(ranges.allocate()) for _ in range(2)] == ["fd00::/64", "fd00:0:0:1::/64"]


async def test_pod_cidr_is_not_leaked_when_node_patch_fails() -> None:
    class Flaky(Client):
        def __init__(self) -> None:
            self.requested_cidrs: list[str] = []

        async def patch(self, resource: Any, name: str, patch: Any, *args: Any, **options: Any) -> Object:
            self.requested_cidrs.append(patch["spec"]["podCIDR"])
            if len(self.requested_cidrs) == 1:
                raise Unavailable("broke off")
            return {"metadata": {"name": name}, **patch}

    client, clock = Flaky(), FakeClock()
    informers = SharedInformerFactory(client, clock)
    controller = NodeIpamController(
        ControllerContext(client, informers, clock, Options(cluster_cidr="10.244.0.0/16"))
    )
    for name in ("n1", "n2"):
        informers.informer(NODES).lister.put({"metadata": {"name": name}, "spec": {}})
    with pytest.raises(Unavailable):
        await controller.reconcile("n1")
    await controller.reconcile("n2")
    await controller.reconcile("n1")
    assert client.requested_cidrs == ["10.244.0.0/24", "10.244.1.0/24", "10.244.0.0/24"]


class FailingClient(Client):
    def __init__(self, failures):
        self.failures = list(failures)
        self.stored = {}

    async def patch(self, resource, name, patch, *args, **options):
        if self.failures:
            raise self.failures.pop(0)
        self.stored[name] = patch["spec"]["podCIDR"]
        return {"metadata": {"name": name}, **patch}


async def controller_after_failed_patches(*failures):
    """Returns a controller that has only one subnet and has failed to assign it to the node n1."""
    client, clock = FailingClient(failures), FakeClock()
    informers = SharedInformerFactory(client, clock)
    controller = NodeIpamController(
        ControllerContext(client, informers, clock, Options(cluster_cidr="10.244.0.0/24"))
    )
    nodes = informers.informer(NODES).lister
    for name in ("n1", "n2"):
        nodes.put({"metadata": {"name": name}, "spec": {}})
    for failure in failures:
        with pytest.raises(type(failure)):
            await controller.reconcile("n1")
    return controller, client, nodes


@pytest.mark.parametrize(
    "failures",
    [
        [errors.timeout_error("slow")],
        [errors.internal_error("etcdserver: leader changed")],
        [Unavailable("connection reset"), errors.too_many_requests("busy")],
    ],
)
async def test_pod_cidr_stays_reserved_when_node_patch_outcome_is_unknown(failures):
    controller, client, _ = await controller_after_failed_patches(*failures)
    with pytest.raises(TimeoutError, match="exhausted"):
        await controller.reconcile("n2")
    await controller.reconcile("n1")
    assert client.stored == {"n1": "10.244.0.0/24"}


async def test_pod_cidr_is_released_when_node_patch_is_rejected():
    controller, client, _ = await controller_after_failed_patches(errors.forbidden("nodes", "n1", "denied"))
    await controller.reconcile("n2")
    assert client.stored == {"n2": "10.244.0.0/24"}


async def test_reserved_pod_cidr_is_released_when_node_gets_another_one():
    controller, client, nodes = await controller_after_failed_patches(Unavailable("connection reset"))
    nodes.put({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.9.0.0/24"}})
    await controller.reconcile("n1")
    await controller.reconcile("n2")
    assert client.stored == {"n2": "10.244.0.0/24"}


async def test_nodes_get_pod_cidr_per_family_and_second_family_is_added_later() -> None:
    class Api(Client):
        def __init__(self) -> None:
            self.assigned_cidrs: dict[str, list[str]] = {}

        async def patch(self, resource: Any, name: str, patch: Any, *args: Any, **options: Any) -> Object:
            assert patch["spec"]["podCIDR"] == patch["spec"]["podCIDRs"][0]
            self.assigned_cidrs[name] = patch["spec"]["podCIDRs"]
            return {"metadata": {"name": name}, **patch}

    client, clock = Api(), FakeClock()
    informers = SharedInformerFactory(client, clock)
    options = Options(
        cluster_cidr="10.244.0.0/16,fd00:244::/56", service_cluster_ip_range="10.96.0.0/12,fd00:96::/112"
    )
    controller = NodeIpamController(ControllerContext(client, informers, clock, options))
    old = {"metadata": {"name": "old"}, "spec": {"podCIDR": "10.244.7.0/24"}}
    for node_object in (old, {"metadata": {"name": "new"}, "spec": {}}):
        informers.informer(NODES).lister.put(node_object)
        await controller.reconcile(node_object["metadata"]["name"])
    assert client.assigned_cidrs == {
        "old": ["10.244.7.0/24", "fd00:244::/64"],
        "new": ["10.244.0.0/24", "fd00:244:0:1::/64"],
    }
    cidrs = client.assigned_cidrs.pop("old")
    informers.informer(NODES).lister.put({"metadata": {"name": "old"}, "spec": {"podCIDRs": cidrs}})
    client.assigned_cidrs.clear()
    await controller.reconcile("old")
    assert not client.assigned_cidrs


@pytest.mark.parametrize(
    ("cidr", "complaint"),
    [
        ("10.244.0.0/16,10.245.0.0/16", "two networks of one IP family"),
        ("10.244.0.0/16,fd00::/72", "does not fit"),
        ("10.244.0.0/16,", "is not a CIDR"),
    ],
)
def test_unusable_cluster_cidr_is_rejected(cidr: str, complaint: str) -> None:
    with pytest.raises(UsageError, match=complaint):
        build_cidr_sets(Options(cluster_cidr=cidr))


def node(*conditions: tuple[str, str], taints: list[Object] | None = None, **spec: Any) -> Object:
    node_conditions = [{"type": kind, "status": status} for kind, status in conditions]
    return {
        "metadata": {"name": "n"},
        "spec": {"taints": taints or [], **spec},
        "status": {"conditions": node_conditions},
    }


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        pytest.param(node(("Ready", "True")), set(), id="ready"),
        pytest.param(node(("Ready", "False")), {lifecycle.NOT_READY}, id="not-ready"),
        pytest.param(node(("Ready", "Unknown")), {lifecycle.UNREACHABLE}, id="silent"),
        pytest.param(
            node(("Ready", "True"), ("DiskPressure", "True"), unschedulable=True),
            {"node.kubernetes.io/disk-pressure", lifecycle.UNSCHEDULABLE},
            id="cordoned-with-a-full-disk",
        ),
    ],
)
def test_conditions_become_no_schedule_taints(item: Object, expected: set[str]) -> None:
    assert lifecycle.no_schedule_taints(item) == expected


def test_managed_taints_follow_conditions_and_other_taints_are_kept() -> None:
    custom_taint = {"key": "team", "value": "a", "effect": "NoSchedule"}
    current_taint = {"key": lifecycle.NOT_READY, "effect": "NoSchedule", "timeAdded": "2025-12-31T00:00:00Z"}
    stale_taint = {"key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule"}
    result = lifecycle.reconciled_taints(
        node(("Ready", "False"), taints=[custom_taint, current_taint, stale_taint]), lifecycle.NOT_READY, NOW
    )
    assert result == [
        custom_taint,
        current_taint,
        {"key": lifecycle.NOT_READY, "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"},
    ]


_UNREACHABLE: Object = {"key": lifecycle.UNREACHABLE, "effect": "NoExecute"}


@pytest.mark.parametrize(
    ("tolerations", "expected"),
    [
        pytest.param([], 0.0, id="tolerates-nothing"),
        pytest.param([{"operator": "Exists"}], None, id="tolerates-everything"),
        pytest.param(
            [{"key": lifecycle.UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300}],
            300.0,
            id="for-a-while",
        ),
        pytest.param(
            [
                {"key": lifecycle.UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300},
                {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 20},
            ],
            300.0,
            id="the-first-match-counts",
        ),
        pytest.param(
            [{"operator": "Exists"}, {**_UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300}],
            None,
            id="the-first-match-is-forever",
        ),
        pytest.param(
            [{"key": lifecycle.UNREACHABLE, "operator": "Exists", "effect": "NoSchedule"}],
            0.0,
            id="of-another-effect",
        ),
        pytest.param(
            [{"key": lifecycle.UNREACHABLE, "operator": "Exists", "tolerationSeconds": -5}],
            0.0,
            id="negative-means-now",
        ),
    ],
)
def test_taint_eviction_delay_follows_toleration_seconds(
    tolerations: list[Object], expected: float | None
) -> None:
    assert (
        taint_eviction.min_toleration_seconds({"spec": {"tolerations": tolerations}}, [_UNREACHABLE])
        == expected
    )


@pytest.mark.parametrize(
    ("members", "unready", "expected"),
    [
        pytest.param(10, 1, 0.1, id="healthy-zone"),
        pytest.param(10, 6, 0.0, id="small-zone-mostly-gone"),
        pytest.param(100, 60, 0.01, id="large-zone-mostly-gone"),
        pytest.param(3, 3, 0.1, id="whole-zone-gone-others-live"),
    ],
)
def test_eviction_rate_drops_in_unhealthy_zone(members: int, unready: int, expected: float) -> None:
    assert zone_eviction_rate.eviction_rate(members, unready, Options()) == expected


def test_node_ttl_grows_with_cluster_size_and_has_hysteresis() -> None:
    step = ttl.ttl_step_for_cluster_size(101, 0)
    assert step == 1
    assert ttl.ttl_step_for_cluster_size(95, step) == 1
    assert ttl.ttl_step_for_cluster_size(89, step) == 0
    assert ttl.ttl_step_for_cluster_size(20_000, 0) == 4
