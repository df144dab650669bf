"""Graceful node shutdown: terminates pods in priority groups, lowest first.

Source: kubernetes pkg/kubelet/nodeshutdown/nodeshutdown_manager_linux.go, KEP-2000, KEP-2712.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

from control_plane.api import meta, v1
from control_plane.component_base.kubelet_configuration import KubeletConfiguration, ShutdownPeriod
from control_plane.lib.clock import Clock
from control_plane.node.kubelet import pod_util

if TYPE_CHECKING:
    from control_plane.node.kubelet.node.logind import Logind

log = logging.getLogger(__name__)

_PROBLEM: Final = "node is shutting down"
REJECTION: Final = ("NodeShutdown", "Pod was rejected as the node is shutting down.")
_ENDED: Final = ("Terminated", "Pod was terminated in response to imminent node shutdown.")
_LOOK_SECONDS: Final = 0.1
_RETRY_SECONDS: Final = 5.0

End = Callable[[str, tuple[str, str], int], None]
"""Terminates a pod, given its UID, a reason and message, and a grace period in seconds."""


def periods(config: KubeletConfiguration) -> tuple[ShutdownPeriod, ...]:
    """Returns the grace periods, lowest priority first. An empty result disables graceful shutdown."""
    if config.shutdown_grace_period_by_pod_priority:
        return tuple(sorted(config.shutdown_grace_period_by_pod_priority, key=lambda one: one.priority))
    whole, critical = config.shutdown_grace_period, config.shutdown_grace_period_critical_pods
    if not whole:
        return ()
    return (
        ShutdownPeriod(0, int(whole - critical)),
        ShutdownPeriod(pod_util.SYSTEM_CRITICAL_PRIORITY, int(critical)),
    )


def groups(given: Sequence[ShutdownPeriod], pods: Collection[v1.Pod]) -> list[tuple[int, list[v1.Pod]]]:
    """Groups pods by priority range, and returns each group with its grace period in seconds."""
    found: list[tuple[int, list[v1.Pod]]] = [(one.shutdown_grace_period_seconds, []) for one in given]
    for pod in pods:
        priority = int(pod_util.spec_of(pod).get("priority") or 0)
        reached = sum(one.priority <= priority for one in given)
        found[max(0, reached - 1)][1].append(pod)
    return [(seconds, members) for seconds, members in found if members]


def _connect(clock: Clock) -> Logind:
    # Imported lazily to save memory on nodes that do not need D-Bus.
    from control_plane.node.kubelet.node import logind

    return logind.Logind(clock)


class Shutdown:
    """Delays a system shutdown until the ``active`` pods have terminated.

    ``gone`` returns whether pods have stopped and unmounted their volumes. ``changed`` is called when the
    node's readiness changes.
    """

    def __init__(
        self,
        given: Sequence[ShutdownPeriod],
        clock: Clock,
        *,
        active: Callable[[], Collection[v1.Pod]],
        end: End,
        gone: Callable[[Collection[str]], bool],
        changed: Callable[[], None],
        record: Callable[[str, str, str], None],
        connect: Callable[[Clock], Logind] = _connect,
    ) -> None:
        self._periods, self._clock = given, clock
        self._active, self._end, self._gone = active, end, gone
        self._changed, self._record, self._connect = changed, record, connect
        self.now = False
        #: The fraction of the configured periods that logind grants.
        self._share = 1.0
        self._warned = ""

    @property
    def wanted(self) -> bool:
        return bool(self._periods)

    @property
    def problems(self) -> list[str]:
        """Why the node is not ready."""
        return [_PROBLEM] if self.now else []

    async def run(self) -> None:
        while True:
            logind = self._connect(self._clock)
            try:
                await logind.open()
                await self._negotiate(logind)
                await logind.hold()
                async for down in logind.shutdowns():
                    await self._turn(logind, down)
            except OSError as error:
                self._warn(f"Graceful node shutdown is not active: {error}")
            finally:
                logind.close()
            await self._clock.sleep(_RETRY_SECONDS)

    async def _negotiate(self, logind: Logind) -> None:
        wanted = sum(one.shutdown_grace_period_seconds for one in self._periods)
        granted = await logind.allow(wanted) or wanted
        self._share = granted / wanted if granted < wanted else 1.0
        if granted < wanted:
            self._warn(
                f"systemd-logind delays a shutdown for only {granted:.0f}s of the configured {wanted}s, so "
                "pods get less time. Find the file that overrides InhibitDelayMaxSec with "
                "`systemd-analyze cat-config systemd/logind.conf`"
            )

    def _warn(self, problem: str) -> None:
        """Logs and records a problem, but not again at every retry."""
        if problem != self._warned:
            log.error("%s", problem)
            self._record("Warning", "KubeletSetupFailed", problem)
        self._warned = problem

    async def _turn(self, logind: Logind, down: bool) -> None:
        what = "shutdown event" if down else "shutdown cancellation"
        self._record("Normal", "NodeShutdown", f"Shutdown manager detected {what}")
        self.now = down
        self._changed()
        if down:
            try:
                await self._terminate_pods()
            finally:
                logind.let_go()
        else:
            await logind.hold()

    async def _terminate_pods(self) -> None:
        for configured, pods in groups(self._periods, self._active()):
            seconds = int(configured * self._share)
            for pod in pods:
                own = pod_util.spec_of(pod).get("terminationGracePeriodSeconds")
                self._end(meta.uid_of(pod), _ENDED, seconds if own is None else min(int(own), seconds))
            uids = {meta.uid_of(pod) for pod in pods}
            deadline = self._clock.monotonic() + seconds
            while not self._gone(uids) and self._clock.monotonic() < deadline:
                await self._clock.sleep(_LOOK_SECONDS)
