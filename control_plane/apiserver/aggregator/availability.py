"""Maintains the ``Available`` condition of APIServices.

Each is probed after a change and every 30 seconds. All API servers write the same condition and route by it.

Source: k8s.io/kube-aggregator/pkg/controllers/status/{local,remote}.
"""

import asyncio
import logging
from collections.abc import Callable
from datetime import datetime

import msgspec

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.aggregator import services, transport
from control_plane.apiserver.aggregator.metrics import METRICS
from control_plane.apiserver.aggregator.services import Remote
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.storage.interface import BackendUnavailable, Event, Store
from control_plane.apiserver.webhook import error_messages, resolver
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.lib.metrics.workqueue import QueueMetrics

log = logging.getLogger(__name__)

API_SERVICES = writer.ResourceId("apiregistration.k8s.io", "v1", "apiservices")
#: Seconds.
RESYNC = 30.0
CHECK_TIMEOUT = 5.0
RETRY = 1.0
#: A backend that has just started often refuses the first probe. The delay doubles until it reaches RESYNC.
FIRST_REPEAT = 0.25
#: The number of parallel probes. One success is enough.
ATTEMPTS = 5
_BODY_LIMIT = 1 << 20


class Verdict(msgspec.Struct, frozen=True):
    """The condition's status, reason and message."""

    status: str
    reason: str
    message: str


LOCAL = Verdict("True", "Local", "Local APIServices are always available")
PASSED = Verdict("True", "Passed", "all checks passed")


def check_service(store: Store, remote: Remote) -> Verdict | None:
    """Returns a failure if the Service or its endpoints are unusable, otherwise None."""
    service_ref = f'service/{remote.service} in "{remote.namespace}"'
    entry = store.peek(resolver.SERVICES, remote.namespace, remote.service)
    if entry is None:
        return Verdict("False", "ServiceNotFound", f"{service_ref} is not present")
    spec = entry.decode().get("spec") or {}
    if (spec.get("type") or "ClusterIP") != "ClusterIP":
        return None
    port = next((item for item in spec.get("ports") or () if item.get("port") == remote.port), None)
    if port is None:
        return Verdict("False", "ServicePortError", f"{service_ref} is not listening on port {remote.port}")
    if next(resolver.endpoint_slices_of(store, remote.namespace, remote.service), None) is None:
        return Verdict(
            "False",
            "EndpointsNotFound",
            f'cannot find endpointslices for service/{remote.service} in "{remote.namespace}"',
        )
    name = port.get("name") or ""
    if not resolver.has_ready_endpoint(store, remote.namespace, remote.service, name):
        return Verdict(
            "False",
            "MissingEndpoints",
            f'endpointslices for service/{remote.service} in "{remote.namespace}" have no addresses with '
            f'port name "{name}"',
        )
    return None


def with_condition(obj: Object, verdict: Verdict, now: datetime) -> Object:
    """Returns the APIService with the condition set, or the same object if nothing changes."""
    existing_condition = services.available_condition(obj)
    if existing_condition is not None and (
        existing_condition.get("status"),
        existing_condition.get("reason"),
        existing_condition.get("message"),
    ) == (
        verdict.status,
        verdict.reason,
        verdict.message,
    ):
        return obj
    transition_time = meta.format_time(now)
    if existing_condition is not None and existing_condition.get("status") == verdict.status:
        transition_time = existing_condition.get("lastTransitionTime") or transition_time
    condition = {
        "type": services.AVAILABLE,
        "status": verdict.status,
        "lastTransitionTime": transition_time,
        "reason": verdict.reason,
        "message": verdict.message,
    }
    status = obj.get("status") or {}
    other_conditions = [
        item for item in status.get("conditions") or () if item.get("type") != services.AVAILABLE
    ]
    return {**obj, "status": {**status, "conditions": [*other_conditions, condition]}}


class Availability:
    """The APIService availability controller. It runs in the process with the post-start hooks."""

    def __init__(
        self,
        api_services: services.Services,
        write: writer.Writer,
        connections: transport.Transport,
        clock: Clock,
    ) -> None:
        self._api_services = api_services
        self._api_writer = write
        self._transport = connections
        self._clock = clock
        self._queue: dict[str, None] = {}
        self._queue_metrics = QueueMetrics("RemoteAvailabilityController", clock)
        self._last_seen_specs: dict[str, Object] = {}
        self._queue_changed_event = asyncio.Event()
        self._watches_services = False
        self._repeat_delays: dict[str, float] = {}
        self._repeats: dict[str, asyncio.Task[None]] = {}

    def _enqueue(self, name: str) -> None:
        self._queue[name] = None
        self._queue_metrics.add(name)
        self._queue_changed_event.set()

    def _on_api_service_changed(self, name: str) -> None:
        """Queues an APIService when its spec changes.

        Status changes are ignored, or API servers that disagree would overwrite each other forever.
        """
        obj = self._api_services.get(name)
        if obj is None:
            self._last_seen_specs.pop(name, None)
            self._repeat_delays.pop(name, None)
        elif services.available_condition(obj) is not None and self._last_seen_specs.get(name) == obj.get(
            "spec"
        ):
            return
        else:
            self._last_seen_specs[name] = obj.get("spec") or {}
        self._enqueue(name)

    def _on_service_changed(self, event: Event) -> None:
        """Queues the APIServices that use a changed Service or EndpointSlice."""
        if not self._api_services.remotes_by_gv:
            return
        name = event.entry.labels.get(resolver.SERVICE_NAME_LABEL) or event.entry.name
        for remote_server in self._api_services.remotes_by_gv.values():
            if (remote_server.namespace, remote_server.service) == (event.entry.namespace, name):
                self._repeat_delays.pop(remote_server.name, None)
                self._enqueue(remote_server.name)

    async def run(self) -> None:
        """Checks queued APIServices until cancelled."""
        if not self._watches_services:
            self._watches_services = True
            self._api_services.subscribe(self._on_api_service_changed)
            self._api_services.store.subscribe(resolver.SERVICES, self._on_service_changed)
            self._api_services.store.subscribe(resolver.ENDPOINT_SLICES, self._on_service_changed)
        running_tasks: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._resync(), name="apiservice resync")
            while True:
                await self._queue_changed_event.wait()
                self._queue_changed_event.clear()
                queued_names, self._queue = self._queue, {}
                for name in queued_names:
                    if name in running_tasks and not running_tasks[name].done():
                        # A check is in progress, so repeat it afterwards.
                        running_tasks[name].add_done_callback(self._requeue_callback(name))
                        continue
                    self._queue_metrics.get(name)
                    running_tasks[name] = group.create_task(
                        self._sync(name, group), name=f"apiservice {name}"
                    )
                for name in [name for name, task in running_tasks.items() if task.done()]:
                    del running_tasks[name]

    def _requeue_callback(self, name: str) -> Callable[[asyncio.Task[None]], None]:
        return lambda task: self._enqueue(name)

    async def _resync(self) -> None:
        while True:
            await self._clock.sleep(RESYNC)
            for remote_server in self._api_services.remotes_by_gv.values():
                self._enqueue(remote_server.name)

    def _repeat_soon(self, name: str, group: asyncio.TaskGroup) -> None:
        async def repeat() -> None:
            await self._clock.sleep(delay)
            del self._repeats[name]
            self._enqueue(name)

        delay = self._repeat_delays.get(name, FIRST_REPEAT)
        if delay < RESYNC:
            if name in self._repeats:
                self._repeats[name].cancel()
            self._repeat_delays[name] = 2 * delay
            self._repeats[name] = group.create_task(repeat(), name=f"apiservice {name} again")

    async def _sync(self, name: str, group: asyncio.TaskGroup) -> None:
        try:
            if await self._check_api_service(name) == "FailedDiscoveryCheck":
                self._repeat_soon(name, group)
            else:
                self._repeat_delays.pop(name, None)
        except Exception:  # One bad APIService must not stop the server. The next round retries.
            log.exception("unable to check APIService %s", name)
        finally:
            self._queue_metrics.done(name)

    async def _check_api_service(self, name: str) -> str:
        """Returns the reason of its condition, if that was written."""
        obj = self._api_services.get(name)
        if obj is None:
            METRICS.forget(name)
            return ""
        remote_server = services.parse_remote(obj)
        availability = LOCAL if remote_server is None else await self.check(remote_server)
        old_condition = services.available_condition(obj)
        try:
            await self._update_condition(name, remote_server, availability)
        except (errors.StatusError, BackendUnavailable) as error:
            log.error("unable to write the status of APIService %s: %s", name, error)
            await self._clock.sleep(RETRY)
            self._enqueue(name)
            return ""
        is_available = availability.status == "True"
        METRICS.observe(name, available=is_available)
        if not is_available and (old_condition is None or old_condition.get("status") != "False"):
            METRICS.record_unavailable(name, availability.reason)
        if not is_available:
            log.info(
                "APIService %s is not available: %s: %s", name, availability.reason, availability.message
            )
        return availability.reason

    async def _update_condition(
        self, name: str, checked_remote: Remote | None, availability: Verdict
    ) -> None:
        obj = self._api_services.get(name)
        if obj is None or with_condition(obj, availability, self._clock.now()) is obj:
            return

        def set_available_condition(current_service: Object) -> Object:
            current_remote = services.parse_remote(current_service)
            # The APIService may have changed during the check.
            if (current_remote is None) != (checked_remote is None) or _service_target(
                current_remote
            ) != _service_target(checked_remote):
                return current_service
            return with_condition(current_service, availability, self._clock.now())

        try:
            await self._api_writer.update(
                API_SERVICES, "", name, set_available_condition, subresource="status"
            )
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise

    async def check(self, remote: Remote) -> Verdict:
        failure = None
        if not self._transport.has_route_override(remote):
            failure = check_service(self._api_services.store, remote)
        if failure is not None:
            return failure
        probes = [
            tasks.start_awaited("apiservice-probe", self._probe_server(remote)) for _ in range(ATTEMPTS)
        ]
        problem = ""
        try:
            for finished_task in asyncio.as_completed(probes):
                problem = await finished_task
                if not problem:
                    return PASSED
        finally:
            await tasks.stop(*probes)
        return Verdict("False", "FailedDiscoveryCheck", problem)

    async def _probe_server(self, remote_server: Remote) -> str:
        """Probes the server and returns the error, or an empty string on success."""
        url = remote_server.path_prefix
        try:
            host, port = self._transport.resolve(remote_server)
            url_host = f"[{host}]" if ":" in host else host
            url = f"https://{url_host}:{port}{remote_server.path_prefix}"
            response = await self._transport.get(
                remote_server,
                remote_server.path_prefix,
                {"Accept": "application/json"},
                timeout=CHECK_TIMEOUT,
                limit=_BODY_LIMIT,
            )
        except transport.NoService as error:
            return str(error)
        except transport.Unreachable as error:
            return f'failing or missing response from {url}: Get "{url}": {error}'
        except (OSError, TimeoutError) as error:
            return (
                f'failing or missing response from {url}: Get "{url}": '
                f"{error_messages.describe_transport_error(error)}"
            )
        if not 200 <= response.status < 300:
            message = f"bad status from {url}: {response.status}"
            return f"failing or missing response from {url}: {message}"
        return ""


def _service_target(remote_server: Remote | None) -> tuple[str, str, int] | None:
    return (
        None
        if remote_server is None
        else (remote_server.namespace, remote_server.service, remote_server.port)
    )
