"""Graceful node shutdown: terminates pods in priority groups, lowest first.

Source: kubernetes pkg/kubelet/nodeshutdown/nodeshutdown_manager_linux.go, KEP-2000, KEP-2712.
"""

import json
import logging
from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from typing import Final

import msgspec

from control_plane.api import meta, v1
from control_plane.component_base.kubelet_configuration import KubeletConfiguration, ShutdownPeriod
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.kubelet import metrics, pod_util
lazy from control_plane.node.kubelet.node import logind
lazy from control_plane.node.kubelet.node.logind import Logind

log = logging.getLogger(__name__)

_NOT_READY_MESSAGE: Final = "node is shutting down"
REJECTION: Final = ("NodeShutdown", "Pod was rejected as the node is shutting down.")
_TERMINATION_STATUS: Final = ("Terminated", "Pod was terminated in response to imminent node shutdown.")
_POLL_SECONDS: Final = 0.1
_RETRY_SECONDS: Final = 5.0

type TerminatePod = Callable[[str, tuple[str, str], int], None]
"""Terminates a pod, given its UID, a reason and message, and a grace period in seconds."""


def shutdown_periods(config: KubeletConfiguration) -> tuple[ShutdownPeriod, ...]:
    """Returns the grace periods, lowest priority first. An empty result disables graceful shutdown."""
    if config.shutdown_grace_period_by_pod_priority:
        return tuple(sorted(config.shutdown_grace_period_by_pod_priority, key=lambda period: period.priority))
    total, critical_period = config.shutdown_grace_period, config.shutdown_grace_period_critical_pods
    if not total:
        return ()
    return (
        ShutdownPeriod(0, int(total - critical_period)),
        ShutdownPeriod(pod_util.SYSTEM_CRITICAL_PRIORITY, int(critical_period)),
    )


def group_pods_by_priority(
    grace_periods: Sequence[ShutdownPeriod], pods: Collection[v1.Pod]
) -> list[tuple[int, list[v1.Pod]]]:
    """Groups pods by priority range, and returns each group with its grace period in seconds."""
    pod_groups: list[tuple[int, list[v1.Pod]]] = [
        (period.shutdown_grace_period_seconds, []) for period in grace_periods
    ]
    for pod in pods:
        priority = int(pod_util.spec_of(pod).get("priority") or 0)
        matched_count = sum(period.priority <= priority for period in grace_periods)
        pod_groups[max(0, matched_count - 1)][1].append(pod)
    return [(seconds, members) for seconds, members in pod_groups if members]


def _connect_logind(clock: Clock) -> Logind:
    return logind.Logind(clock)


def _set_gauges(times: dict[str, str]) -> None:
    """Raises ValueError. Upstream's kubelet stores the year 1 for a shutdown that has not ended."""
    for key, gauge in metrics.SHUTDOWN_TIMES.items():
        gauge.set(max(datetime.fromisoformat(times[key]).timestamp(), 0) if key in times else 0)


class Shutdown:
    """Delays a system shutdown until the ``active`` pods have terminated.

    ``gone`` returns whether pods have stopped and unmounted their volumes. ``changed`` is called when the
    node's readiness changes. ``state_file`` keeps the times of the last shutdown for the metrics.
    """

    def __init__(
        self,
        grace_periods: Sequence[ShutdownPeriod],
        clock: Clock,
        *,
        active: Callable[[], Collection[v1.Pod]],
        end: TerminatePod,
        gone: Callable[[Collection[str]], bool],
        changed: Callable[[], None],
        record: Callable[[str, str, str], None],
        connect: Callable[[Clock], Logind] = _connect_logind,
        state_file: str = "",
    ) -> None:
        self._state_file = state_file
        self._grace_periods, self._clock = grace_periods, clock
        self._list_active_pods, self._terminate_pod, self._are_pods_stopped = active, end, gone
        self._on_change, self._record_event, self._logind_factory = changed, record, connect
        self.is_shutting_down = False
        #: The fraction of the configured periods that logind grants.
        self._granted_delay_fraction = 1.0
        self._last_warning = ""

    @property
    def is_enabled(self) -> bool:
        return bool(self._grace_periods)

    @property
    def not_ready_reasons(self) -> list[str]:
        """Why the node is not ready."""
        return [_NOT_READY_MESSAGE] if self.is_shutting_down else []

    async def run(self) -> None:
        self._report_last_shutdown()
        while True:
            logind = self._logind_factory(self._clock)
            try:
                await logind.open()
                await self._negotiate_inhibit_delay(logind)
                await logind.acquire_inhibitor()
                async for is_shutting_down in logind.shutdown_events():
                    await self._handle_shutdown_event(logind, is_shutting_down)
            except OSError as error:
                self._warn_once(f"Graceful node shutdown is not active: {error}")
            finally:
                logind.close()
            await self._clock.sleep(_RETRY_SECONDS)

    async def _negotiate_inhibit_delay(self, logind: Logind) -> None:
        requested_seconds = sum(period.shutdown_grace_period_seconds for period in self._grace_periods)
        granted_seconds = await logind.allow(requested_seconds) or requested_seconds
        self._granted_delay_fraction = (
            granted_seconds / requested_seconds if granted_seconds < requested_seconds else 1.0
        )
        if granted_seconds < requested_seconds:
            self._warn_once(
                "systemd-logind delays a shutdown for only "
                f"{granted_seconds:.0f}s of the configured {requested_seconds}s, "
                "so pods get less time. Find the file that overrides InhibitDelayMaxSec with "
                "`systemd-analyze cat-config systemd/logind.conf`"
            )

    def _warn_once(self, problem: str) -> None:
        """Logs and records a problem, but not again at every retry."""
        if problem != self._last_warning:
            log.error("%s", problem)
            self._record_event("Warning", "KubeletSetupFailed", problem)
        self._last_warning = problem

    async def _handle_shutdown_event(self, logind: Logind, is_shutting_down: bool) -> None:
        event = "shutdown event" if is_shutting_down else "shutdown cancellation"
        self._record_event("Normal", "NodeShutdown", f"Shutdown manager detected {event}")
        self.is_shutting_down = is_shutting_down
        self._on_change()
        if is_shutting_down:
            times = {"startTime": meta.format_time(self._clock.now())}
            try:
                self._save_times(times)
                await self._terminate_pods()
                self._save_times(times | {"endTime": meta.format_time(self._clock.now())})
            finally:
                logind.release_inhibitor()
        else:
            await logind.acquire_inhibitor()

    def _save_times(self, times: dict[str, str]) -> None:
        _set_gauges(times)
        try:
            if self._state_file:
                atomic_write.write(self._state_file, json.dumps(times).encode())
        except OSError as error:
            log.warning("cannot save the times of this shutdown: %s", error)

    def _report_last_shutdown(self) -> None:
        try:
            with open(self._state_file, "rb") as stream:
                _set_gauges(msgspec.json.decode(stream.read(), type=dict[str, str]))
        except FileNotFoundError:
            return
        except (OSError, ValueError) as error:
            log.warning("cannot read the times of the last shutdown from %s: %s", self._state_file, error)

    async def _terminate_pods(self) -> None:
        for configured_seconds, pods in group_pods_by_priority(self._grace_periods, self._list_active_pods()):
            seconds = int(configured_seconds * self._granted_delay_fraction)
            for pod in pods:
                pod_grace = pod_util.spec_of(pod).get("terminationGracePeriodSeconds")
                self._terminate_pod(
                    meta.uid_of(pod),
                    _TERMINATION_STATUS,
                    seconds if pod_grace is None else min(int(pod_grace), seconds),
                )
            uids = {meta.uid_of(pod) for pod in pods}
            deadline = self._clock.monotonic() + seconds
            while not self._are_pods_stopped(uids) and self._clock.monotonic() < deadline:
                await self._clock.sleep(_POLL_SECONDS)
