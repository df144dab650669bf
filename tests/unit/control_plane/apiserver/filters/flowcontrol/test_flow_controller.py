"""Priority levels and FlowSchemas in the controller: classification, borrowing, reconfiguration."""

from collections.abc import Callable
from typing import Any, cast

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import flow_control_objects as table
from control_plane.apiserver.filters.flowcontrol.controller import Controller
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import Entry, Event
from control_plane.lib.clock import FakeClock

_ALICE = UserInfo("alice", groups=("system:authenticated",))


class Store:
    """A fake store with the two relevant prefixes and their subscribers."""

    def __init__(self) -> None:
        self.objects = {
            "prioritylevelconfigurations": list(table.LEVELS),
            "flowschemas": list(table.SCHEMAS),
        }
        self.callbacks: list[Callable[[Event], None]] = []

    def scan(self, prefix: str, namespace: str = "") -> list[Entry]:
        return [_entry(obj) for obj in self.objects[prefix]]

    def subscribe(self, prefix: str, callback: Callable[[Event], None]) -> Callable[[], None]:
        self.callbacks.append(callback)
        return lambda: None

    def add(self, prefix: str, obj: Object) -> None:
        self.objects[prefix].append(obj)
        for callback in self.callbacks:
            callback(Event("ADDED", _entry(obj), None))


def _entry(obj: Object) -> Entry:
    return Entry("", "", obj["metadata"]["name"], 1, msgspec.json.encode(obj), {}, {})


def _controller(store: Store, clock: FakeClock, total: int = 600) -> Controller:
    controller = Controller(cast(Any, store), total, clock)
    controller.start()
    return controller


def _request_info(verb: str = "get", namespace: str = "a") -> RequestInfo:
    return RequestInfo(
        is_resource_request=True, path="", verb=verb, version="v1", resource="pods", namespace=namespace
    )


def test_new_flow_schema_applies_to_next_request() -> None:
    store = Store()
    controller = _controller(store, FakeClock())
    before = controller.classify_request(_ALICE, _request_info())
    assert before.schema.name == "global-default"
    assert controller.classify_request(_ALICE, _request_info()) is before
    rule = {
        "subjects": [{"kind": "User", "user": {"name": "alice"}}],
        "resourceRules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["a"]}],
    }
    spec = {
        "matchingPrecedence": 100,
        "priorityLevelConfiguration": {"name": "workload-high"},
        "rules": [rule],
        "distinguisherMethod": {"type": "ByNamespace"},
    }
    store.add("flowschemas", {"metadata": {"name": "mine", "uid": "7"}, "spec": spec})
    after = controller.classify_request(_ALICE, _request_info())
    assert (after.schema.name, after.level.name, after.distinguisher) == ("mine", "workload-high", "a")
    assert after.headers[0] == ("X-Kubernetes-PF-FlowSchema-UID", "7")
    assert controller.classify_request(_ALICE, _request_info("list")).schema.name == "global-default"


def test_busy_priority_level_borrows_seats_and_returns_them() -> None:
    clock = FakeClock()
    controller = _controller(Store(), clock)
    busy = controller.priority_levels["global-default"]
    nominal = busy.limits.nominal
    assert busy.queues.seat_limit == nominal == 49
    busy.queues.seat_demand.add(400, clock.monotonic())
    clock._elapsed_seconds += 10
    controller.rebalance_seats()
    borrowed_limits = {name: level.queues.seat_limit for name, level in controller.priority_levels.items()}
    assert borrowed_limits["global-default"] > 3 * nominal
    # Who lends keeps what it does not lend, and all of what it uses.
    for name, level in controller.priority_levels.items():
        assert level.queues.seat_limit >= level.limits.lowest, name
    assert sum(borrowed_limits.values()) <= 600 + len(borrowed_limits)
    busy.queues.seat_demand.add(-400, clock.monotonic())
    for _ in range(400):
        clock._elapsed_seconds += 10
        controller.rebalance_seats()
    assert busy.queues.seat_limit < borrowed_limits["global-default"] / 2


def test_mandatory_apf_objects_apply_when_store_is_empty() -> None:
    store = Store()
    store.objects = {"prioritylevelconfigurations": [], "flowschemas": []}
    controller = _controller(store, FakeClock())
    assert controller.classify_request(_ALICE, _request_info()).level.name == "catch-all"
    masters = UserInfo("root", groups=("system:masters",))
    assert controller.classify_request(masters, _request_info()).level.queues.is_exempt


def test_deleted_priority_level_is_kept_until_its_requests_finish() -> None:
    store = Store()
    controller = _controller(store, FakeClock())
    flow = controller.classify_request(_ALICE, _request_info())
    ticket = flow.level.queues.start_request(flow.statistics, (1, 0, 0.0), flow.hand, None, 0.0)
    levels = store.objects["prioritylevelconfigurations"]
    deleted = next(obj for obj in levels if obj["metadata"]["name"] == "global-default")
    levels.remove(deleted)
    controller.apply_configuration()
    assert controller.priority_levels["global-default"].quiescing
    assert controller.classify_request(_ALICE, _request_info()).level.name == "catch-all"
    ticket.finish()
    controller.apply_configuration()
    assert "global-default" not in controller.priority_levels


def test_exempt_requests_take_lendable_seats_from_the_other_levels() -> None:
    clock = FakeClock()
    controller = _controller(Store(), clock)
    busy = controller.priority_levels["workload-low"]
    busy.queues.seat_demand.add(400, clock.monotonic())
    controller.priority_levels["exempt"].queues.seat_demand.add(500, clock.monotonic())
    clock._elapsed_seconds += 10
    controller.rebalance_seats()
    assert busy.queues.seat_limit == busy.limits.lowest


def test_deleted_priority_level_returns_its_seats_once_it_is_idle() -> None:
    store = Store()
    controller = _controller(store, FakeClock())
    flow = controller.classify_request(_ALICE, _request_info())
    ticket = flow.level.queues.start_request(flow.statistics, (1, 0, 0.0), flow.hand, None, 1.0)
    store.objects["prioritylevelconfigurations"].pop()
    controller.apply_configuration()
    assert flow.level.quiescing
    ticket.finish()
    controller.rebalance_seats()
    assert flow.level.name not in controller.priority_levels


def test_one_request_takes_at_most_its_share_of_a_hand() -> None:
    store = Store()
    queuing = {"queues": 64, "handSize": 8, "queueLengthLimit": 50}
    limited = {"nominalConcurrencyShares": 10, "limitResponse": {"type": "Queue", "queuing": queuing}}
    spec = {"type": "Limited", "limited": limited}
    store.add("prioritylevelconfigurations", {"metadata": {"name": "wide"}, "spec": spec})
    levels = _controller(store, FakeClock()).priority_levels
    assert {name: levels[name].most_seats for name in ("wide", "leader-election", "catch-all")} == {
        "wide": 3,
        "leader-election": 4,
        "catch-all": 10,
    }
