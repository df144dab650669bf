"""Applies the flow control configuration, rebalances seats and reports dangling FlowSchemas.

Any change marks the configuration dirty, and the next classification or sync reloads all of it. The mandatory
objects apply even if they are not stored.

Source: k8s.io/apiserver/pkg/util/flowcontrol/apf_controller.go.
"""

import asyncio
import logging
from collections.abc import Callable, Hashable
from typing import Final

import msgspec

from control_plane.api import errors, memo, meta
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import flow_control, writer
from control_plane.apiserver.bootstrap import flow_control_objects as table
from control_plane.apiserver.filters.flowcontrol import allocation, shuffle_sharding, work_estimator
from control_plane.apiserver.filters.flowcontrol.queueset import QueueSet
from control_plane.apiserver.filters.flowcontrol.retry_after import DroppedRequests
from control_plane.apiserver.filters.flowcontrol.schemas import FlowSchema, sort_by_precedence
from control_plane.apiserver.filters.flowcontrol.statistics import FlowStatistics
from control_plane.apiserver.filters.shared_limits import Usage
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import BackendUnavailable, Entry, Event, Store
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_LEVELS: Final = "prioritylevelconfigurations"
_SCHEMAS: Final = "flowschemas"
_DANGLING: Final = "Dangling"
_MANAGER: Final = "api-priority-and-fairness-config-consumer-v1"
#: The managed fields entry for the status, which upstream's controller sets by server-side apply.
_MANAGED_FIELDS_ENTRY: Final[Object] = {
    "manager": _MANAGER,
    "operation": "Apply",
    "apiVersion": "flowcontrol.apiserver.k8s.io/v1",
    "fieldsType": "FieldsV1",
    "fieldsV1": {
        "f:status": {
            "f:conditions": {
                f'k:{{"type":"{_DANGLING}"}}': {
                    ".": {},
                    "f:lastTransitionTime": {},
                    "f:message": {},
                    "f:reason": {},
                    "f:status": {},
                    "f:type": {},
                }
            }
        }
    },
    "subresource": "status",
}
#: Bounds the classification cache, so that arbitrary paths cannot exhaust memory.
_CACHE_LIMIT: Final = 16_384
_RETRY: Final = 5.0


class Level(msgspec.Struct, eq=False):
    """A priority level with its queues and current seat limits."""

    name: str
    queues: QueueSet
    uid: str = ""
    shares: int = 0
    lendable_percent: int = 0
    borrowing_percent: int | None = None
    limits: allocation.Limits = allocation.Limits(0, 0, 0)
    most_seats: int = work_estimator.MINIMUM_SEATS
    smoothed: float = 0.0
    demand: allocation.Demand = allocation.Demand(0, 0.0, 0.0)
    target: float = 0.0
    dropped: DroppedRequests = msgspec.field(default_factory=DroppedRequests)
    quiescing: bool = False


class Flow(msgspec.Struct, frozen=True):
    """A request's classification. ``headers`` identify the matched objects in the response."""

    level: Level
    schema: FlowSchema
    distinguisher: str
    hand: tuple[int, ...]
    statistics: FlowStatistics
    headers: tuple[tuple[str, str], tuple[str, str]]


class Controller:
    """Manages the priority levels. ``usage`` shares the ``total`` seats with other workers."""

    def __init__(
        self, store: Store, total: int, clock: Clock, usage: Callable[[str], Usage] | None = None
    ) -> None:
        self._get_shared_usage = usage
        self._store = store
        self._clock = clock
        self.total_seats = total
        self.priority_levels: dict[str, Level] = {}
        self.flow_schemas: list[FlowSchema] = []
        self.flow_statistics: dict[tuple[str, str], FlowStatistics] = {}
        self.fair_fraction = 0.0
        self._classification_cache: memo.Memo[Hashable, Flow] = memo.Memo(_CACHE_LIMIT)
        self._is_config_dirty = True
        self._config_changed_event = asyncio.Event()
        self._unsubscribe_callbacks: list[Callable[[], None]] = []
        self.apply_configuration()
        self._is_config_dirty = True

    def start(self) -> None:
        """Subscribes to the configuration. Call it after the store has loaded."""
        self._unsubscribe_callbacks = [
            self._store.subscribe(prefix, self._on_config_change) for prefix in (_LEVELS, _SCHEMAS)
        ]

    def stop(self) -> None:
        for unsubscribe in self._unsubscribe_callbacks:
            unsubscribe()

    def _on_config_change(self, event: Event) -> None:
        previous_entry = event.previous
        if (
            event.type == "MODIFIED"
            and previous_entry is not None
            and _is_status_only_change(event.entry, previous_entry)
        ):
            return
        self._is_config_dirty = True
        self._config_changed_event.set()

    # -- classification

    def classify_request(self, user: UserInfo, info: RequestInfo) -> Flow:
        if self._is_config_dirty:
            self.apply_configuration()
        if info.is_resource_request:
            key: Hashable = (
                user.name,
                user.groups,
                info.verb,
                info.group,
                info.resource,
                info.subresource,
                info.namespace,
            )
        else:
            key = (user.name, user.groups, info.verb, info.path)
        flow = self._classification_cache.get(key)
        if flow is None:
            flow = self._classification_cache.store(key, self._match_flow_schema(user, info))
        return flow

    def _match_flow_schema(self, user: UserInfo, info: RequestInfo) -> Flow:
        for schema in self.flow_schemas:
            level = self.priority_levels.get(schema.priority_level_name)
            if level is not None and not level.quiescing and schema.matches(user, info):
                break
        else:
            # Only tests have users who are in neither system:authenticated nor system:unauthenticated.
            schema = next(schema for schema in self.flow_schemas if schema.name == table.CATCH_ALL)
            level = self.priority_levels[table.CATCH_ALL]
        distinguisher = schema.flow_distinguisher(user, info)
        queues = level.queues
        queue_indexes: tuple[int, ...] = ()
        if queues.queues:
            value = shuffle_sharding.flow_hash(schema.name, distinguisher)
            queue_indexes = shuffle_sharding.deal_hand(value, len(queues.queues), queues.hand_size)
        headers = (
            ("X-Kubernetes-PF-FlowSchema-UID", schema.uid),
            ("X-Kubernetes-PF-PriorityLevel-UID", level.uid),
        )
        return Flow(
            level,
            schema,
            distinguisher,
            queue_indexes,
            self._get_flow_statistics(level.name, schema.name),
            headers,
        )

    def _get_flow_statistics(self, level: str, schema: str) -> FlowStatistics:
        flow_statistics = self.flow_statistics.get((level, schema))
        if flow_statistics is None:
            flow_statistics = self.flow_statistics[level, schema] = FlowStatistics(level, schema)
        return flow_statistics

    # -- configuration

    def _list_with_mandatory(self, prefix: str, mandatory_objects: tuple[Object, ...]) -> list[Object]:
        try:
            stored_objects = [entry.decode() for entry in self._store.scan(prefix)]
        except KeyError:
            stored_objects = []
        names = {meta.name_of(obj) for obj in stored_objects}
        return [*stored_objects, *(obj for obj in mandatory_objects if meta.name_of(obj) not in names)]

    def apply_configuration(self) -> None:
        self._is_config_dirty = False
        self._classification_cache.clear()
        desired_levels = {
            meta.name_of(obj): obj for obj in self._list_with_mandatory(_LEVELS, table.MANDATORY_LEVELS)
        }
        for name, obj in desired_levels.items():
            self._configure_level(name, obj)
        for name in self.priority_levels.keys() - desired_levels.keys():
            level = self.priority_levels[name]
            level.quiescing = True
            if level.queues.is_idle:
                del self.priority_levels[name]
        self.flow_schemas = sort_by_precedence(
            FlowSchema(obj) for obj in self._list_with_mandatory(_SCHEMAS, table.MANDATORY_SCHEMAS)
        )
        self._recompute_nominal_seats()

    def _configure_level(self, name: str, obj: Object) -> None:
        spec = obj.get("spec") or {}
        is_exempt = spec.get("type") == "Exempt"
        level = self.priority_levels.get(name)
        if level is None or level.queues.is_exempt != is_exempt:
            shared_usage = self._get_shared_usage(name) if self._get_shared_usage and not is_exempt else None
            queues = QueueSet(name, self._clock.monotonic, exempt=is_exempt, shared=shared_usage)
            level = self.priority_levels[name] = Level(name, queues)
        level.quiescing = False
        level.uid = obj["metadata"].get("uid") or ""
        settings = spec.get("exempt" if is_exempt else "limited") or {}
        level.shares = int(settings.get("nominalConcurrencyShares") or 0)
        level.lendable_percent = int(settings.get("lendablePercent") or 0)
        borrowing_percent = settings.get("borrowingLimitPercent")
        level.borrowing_percent = None if borrowing_percent is None else int(borrowing_percent)
        queuing_config = (settings.get("limitResponse") or {}).get("queuing")
        if queuing_config:
            level.queues.configure(
                int(queuing_config["queues"]),
                int(queuing_config["handSize"]),
                int(queuing_config["queueLengthLimit"]),
            )
        else:
            level.queues.configure(0, 0, 0)

    def _recompute_nominal_seats(self) -> None:
        """Recomputes nominal seats from the shares, and clamps each current limit to its new bounds."""
        concurrency_shares = sum(level.shares for level in self.priority_levels.values())
        for level in self.priority_levels.values():
            new_limits = allocation.seat_limits(
                self.total_seats,
                level.shares,
                concurrency_shares,
                level.lendable_percent,
                level.borrowing_percent,
            )
            is_new = not level.limits.nominal
            has_changed = new_limits.nominal != level.limits.nominal
            level.limits = new_limits
            level.most_seats = (
                work_estimator.max_seats_per_request(new_limits.nominal, level.queues.hand_size)
                if level.queues.queues
                else work_estimator.MAXIMUM_SEATS
            )
            if is_new or has_changed:
                level.queues.set_seat_limit(new_limits.nominal)
            else:
                level.queues.set_seat_limit(
                    min(max(level.queues.seat_limit, new_limits.lowest), new_limits.highest)
                )

    def rebalance_seats(self) -> None:
        """Moves seats to where the past period's demand was."""
        if any(level.quiescing and level.queues.is_idle for level in self.priority_levels.values()):
            self.apply_configuration()
        now = self._clock.monotonic()
        remaining_seats = all_seats = sum(level.limits.nominal for level in self.priority_levels.values())
        claims: list[allocation.SeatClaim] = []
        limited_levels: list[Level] = []
        for level in self.priority_levels.values():
            level.queues.release_expired_seats(now)
            seat_demand = level.demand = level.queues.seat_demand.end_period(now)
            level.smoothed = allocation.smoothed_demand(level.smoothed, seat_demand)
            min_seats = max(level.limits.lowest, min(level.limits.nominal, seat_demand.high))
            level.target = max(float(min_seats), level.smoothed)
            if level.queues.is_exempt:
                level.queues.seat_limit = max(level.limits.lowest, seat_demand.high)
                remaining_seats -= level.queues.seat_limit
                continue
            claims.append(allocation.SeatClaim(min_seats, level.limits.highest, level.target))
            limited_levels.append(level)
        guaranteed_seats = sum(level.limits.lowest for level in limited_levels)
        claimed_seats = sum(claim.lowest for claim in claims)
        if remaining_seats > claimed_seats:
            seat_shares, self.fair_fraction = allocation.allocate_seats(all_seats, claims)
        else:
            # Exempt requests have taken seats that the levels need, so all lose the same part of them.
            part = max(remaining_seats - guaranteed_seats, 0) / max(claimed_seats - guaranteed_seats, 1)
            seat_shares = [
                level.limits.lowest + (claim.lowest - level.limits.lowest) * part
                for level, claim in zip(limited_levels, claims, strict=True)
            ]
            self.fair_fraction = 0.0
        for level, seat_share in zip(limited_levels, seat_shares, strict=True):
            level.queues.set_seat_limit(allocation.round_half_up(seat_share))

    # -- upkeep

    async def run(self, write: writer.Writer) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_rebalance_loop(), name="flow-control/borrowing")
            group.create_task(self._run_dangling_status_loop(write), name="flow-control/status")

    async def _run_rebalance_loop(self) -> None:
        while True:
            await self._clock.sleep(allocation.PERIOD)
            if self._is_config_dirty:
                self.apply_configuration()
            self.rebalance_seats()

    async def _run_dangling_status_loop(self, object_writer: writer.Writer) -> None:
        while True:
            self._config_changed_event.clear()
            if self._is_config_dirty:
                self.apply_configuration()
            try:
                for schema in self.flow_schemas:
                    await self._update_dangling_condition(object_writer, schema)
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to write the status of flow schemas: %s", error)
                await self._clock.sleep(_RETRY)
                continue
            await self._config_changed_event.wait()

    async def _update_dangling_condition(self, object_writer: writer.Writer, schema: FlowSchema) -> None:
        entry = self._store.peek(_SCHEMAS, "", schema.name)
        if entry is None:
            return
        level = self.priority_levels.get(schema.priority_level_name)
        condition = _dangling_condition(
            schema.priority_level_name, exists=level is not None and not level.quiescing
        )
        conditions = (entry.decode().get("status") or {}).get("conditions") or []
        if any(_condition_matches(existing_condition, condition) for existing_condition in conditions):
            return
        condition["lastTransitionTime"] = meta.format_time(self._clock.now())

        def set_dangling_condition(existing_schema: Object) -> Object:
            status = existing_schema.get("status") or {}
            other_conditions = [
                item for item in status.get("conditions") or () if item.get("type") != _DANGLING
            ]
            updated_schema = {
                **existing_schema,
                "status": {**status, "conditions": [*other_conditions, condition]},
            }
            owners = existing_schema["metadata"].get("managedFields")
            if owners:
                other_owners = [entry for entry in owners if entry.get("manager") != _MANAGER]
                entry = {**_MANAGED_FIELDS_ENTRY, "time": condition["lastTransitionTime"]}
                updated_schema["metadata"] = {
                    **existing_schema["metadata"],
                    "managedFields": [entry, *other_owners],
                }
            return updated_schema

        try:
            await object_writer.update(
                flow_control.SCHEMAS, "", schema.name, set_dangling_condition, subresource="status"
            )
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise


def _dangling_condition(level: str, *, exists: bool) -> Object:
    status, reason, suffix = ("False", "Found", "and it exists")
    if not exists:
        status, reason, suffix = ("True", "NotFound", "but there is no such object")
    message = f'This FlowSchema references the PriorityLevelConfiguration object named "{level}" {suffix}'
    return {"type": _DANGLING, "status": status, "reason": reason, "message": message}


def _condition_matches(existing_condition: Object, condition: Object) -> bool:
    return all(existing_condition.get(field) == value for field, value in condition.items())


def _is_status_only_change(entry: Entry, previous_entry: Entry) -> bool:
    """Whether only status or bookkeeping has changed."""
    new, old = entry.decode(), previous_entry.decode()
    return bool(new.get("spec") == old.get("spec") and meta.uid_of(new) == meta.uid_of(old))
