"""Builds the configurable filters: flow control or in-flight limits, audit, tracing and faults.

Source: k8s.io/apiserver/pkg/server/config.go.
"""

import asyncio
import functools
from collections.abc import Awaitable, Callable, Mapping

from prometheus_client import REGISTRY

from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.filters import cors, inflight, unread_responses
from control_plane.apiserver.filters.chain import Stage
from control_plane.apiserver.filters.flowcontrol import dump
from control_plane.apiserver.filters.flowcontrol import metrics as flow_metrics
from control_plane.apiserver.filters.flowcontrol.controller import Controller
from control_plane.apiserver.filters.flowcontrol.filter import PriorityAndFairness
from control_plane.apiserver.filters.shared_limits import Usage
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.server import options
from control_plane.apiserver.storage.interface import Store
from control_plane.lib.clock import RealClock
lazy from control_plane.apiserver.filters import tracing
lazy from control_plane.apiserver.filters.audit import factory
lazy from control_plane.apiserver.filters.audit.auditor import Auditor
lazy from control_plane.apiserver.filters.fault_injection import stage
lazy from control_plane.apiserver.filters.fault_injection.stage import FaultInjector
lazy from control_plane.apiserver.filters.tracing import Tracing

type Check = Callable[[], Awaitable[None]]


class ConfiguredFilters:
    """Owns the configurable filters.

    ``request_limiter`` admits requests, and ``in_flight_counts`` counts running ones.
    """

    request_limiter: Stage
    in_flight_counts: Mapping[str, int]
    auditor: Auditor | None = None

    def __init__(
        self,
        settings: options.Settings,
        store: Store,
        catalog: Catalog,
        usage: Callable[[str], Usage] | None = None,
    ) -> None:
        values = settings.values
        self._clock = RealClock()
        self.flow_control: Controller | None = None
        self._object_writer = writer.Writer(catalog)
        self.tracing: Tracing | None = None
        if values.get_string("tracing-config-file"):
            self.tracing = tracing.build_filter_if_installed(values.get_string("tracing-config-file"))
        origins = values.get_string_list("cors-allowed-origins")
        self.cors = cors.Cors(origins) if origins else None
        if any(
            values.get_string(f"audit-{name}") for name in ("policy-file", "log-path", "webhook-config-file")
        ):
            self.auditor = factory.build_auditor(values, self._clock)
        self.fault_injector: FaultInjector | None = None
        if fault_rules := values.get_string("faults"):
            self.fault_injector = stage.build_fault_injector(fault_rules)
        max_reads, max_writes = map(
            values.get_int, ("max-requests-inflight", "max-mutating-requests-inflight")
        )
        if not values.get_bool("enable-priority-and-fairness"):
            max_in_flight = inflight.MaxInFlight(max_reads, max_writes, usage)
            self.request_limiter, self.in_flight_counts = max_in_flight, max_in_flight.in_flight_counts
            return

        def measure(quantity: Callable[[str], int], group: str, version: str, resource: str) -> int | None:
            api_resource = catalog.find_resource(group, version, resource)
            if api_resource is None or not api_resource.storage_prefix:
                return None
            try:
                return quantity(api_resource.storage_prefix)
            except ValueError:
                return None

        self.flow_control = Controller(store, max_reads + max_writes, self._clock, usage)
        fairness_filter = PriorityAndFairness(
            self.flow_control,
            functools.partial(measure, store.count),
            request_timeout=values.get_duration_seconds("request-timeout"),
            size=functools.partial(measure, store.size),
        )
        self.request_limiter, self.in_flight_counts = fairness_filter, fairness_filter.in_flight_counts
        REGISTRY.register(flow_metrics.FlowControlMetrics(self.flow_control))

    def start(self) -> None:
        """Starts flow control, after the store has loaded and before the first request."""
        if self.flow_control is not None:
            self.flow_control.start()

    def health_checks(self) -> dict[str, Check]:
        async def check_started() -> None:
            """Always succeeds, because flow control starts before the server accepts requests."""

        if self.flow_control is None:
            return {}
        names = ("priority-and-fairness-config-consumer", "priority-and-fairness-filter")
        return {f"poststarthook/{name}": check_started for name in names}

    def build_filter_chain(
        self, authenticate: Stage, impersonate: Stage, authorize: Stage
    ) -> tuple[Stage, ...]:
        """Returns the filters in the order in which they run."""
        stages: tuple[Stage | None, ...] = (
            authenticate,
            self.tracing,
            self.auditor,
            unread_responses.wait_for_reader,
            impersonate,
            self.request_limiter,
            self.fault_injector,
            authorize,
        )
        return tuple(stage for stage in stages if stage is not None)

    async def run(self) -> None:
        """Runs the filters' background tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            if self.flow_control is not None:
                group.create_task(self.flow_control.run(self._object_writer), name="priority-and-fairness")
            if self.auditor is not None:
                group.create_task(self.auditor.run(), name="audit")
            # Returning would be treated as a failure.
            await asyncio.Event().wait()

    async def close(self) -> None:
        """Flushes traces after the last request."""
        if self.tracing is not None:
            await asyncio.to_thread(self.tracing.close)

    def dump_flow_control(self, path: str, query: dict[str, list[str]]) -> str | None:
        """A table below ``/debug/api_priority_and_fairness/``; ``None``: there is no such path."""
        controller = self.flow_control
        if controller is None:
            return None
        match path.removeprefix(dump.PREFIX):
            case "dump_priority_levels":
                return dump.dump_priority_levels(controller)
            case "dump_queues":
                return dump.dump_queues(controller)
            case "dump_requests":
                include_details = bool((query.get("includeRequestDetails") or [""])[0])
                return dump.dump_requests(controller, self._clock, details=include_details)
        return None
