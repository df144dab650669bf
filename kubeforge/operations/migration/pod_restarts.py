"""Replaces the pods that still use something old, without taking any workload down.

Pods are evicted, so PodDisruptionBudgets apply. Even without one, each workload loses only one ready pod
at a time, and never the last of several. That loss is recorded in the cluster before the eviction, so a later
run also waits until the workload has recovered.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.operations.migration import workloads
from kubeforge.operations.migration.workloads import Wait, Workload
from kubeforge.stages.builtin_objects import drain, eviction

Selector = eviction.Selector
STALL_SECONDS = 600.0
"""How long no pod may make progress."""
_MOST_WORKLOADS = 20
"""How many workloads are restarted at the same time."""
_MOST_NAMES = 10
_PROBE_NAMESPACES = ("kubeforge-verify", "kubeforge-check-")
"""Where a killed run leaves its own test pods."""
_MIRROR_POD_ANNOTATION = "kubernetes.io/config.mirror"


def is_running(pod: Object) -> bool:
    """Return whether a pod is on a node and has not finished."""
    return bool(pod["spec"].get("nodeName")) and not eviction.is_finished(pod)


def is_static(pod: Object) -> bool:
    return _MIRROR_POD_ANNOTATION in meta.annotations_of(pod)


def is_probe(pod: Object) -> bool:
    return meta.namespace_of(pod).startswith(_PROBE_NAMESPACES)


def list_names(names: Iterable[object]) -> str:
    """Return the first few names, and how many others there are."""
    texts = sorted(map(str, names))
    rest_count = len(texts) - _MOST_NAMES
    return ", ".join(texts[:_MOST_NAMES]) + (f" and {rest_count} more" if rest_count > 0 else "")


def unmanaged_pod_problems(pods: Iterable[Object]) -> list[str]:
    """Return an error if nothing would recreate some of the pods that have to be replaced."""
    names = [
        meta.key_of(pod)
        for pod in pods
        if is_running(pod) and not meta.controller_of(pod) and not meta.is_deleting(pod)
        if not is_probe(pod)
    ]
    if not names:
        return []
    return [
        f"these pods have to be replaced, but no controller would recreate them: {list_names(names)}; "
        "delete them, and create them again afterwards"
    ]


async def replace_pods(
    api: rest.Client,
    is_outdated: Selector,
    progress: drain.Progress,
    *,
    is_stranded: Selector = lambda pod: False,
    spares_stranded: bool = False,
    stall_seconds: float = STALL_SECONDS,
    downtime: workloads.Downtime | None = None,
) -> None:
    """Evict the running pods that `is_outdated` selects, and wait until their workloads have recovered.

    Static pods cannot be evicted, and are left alone. `is_stranded` selects replacements that cannot start
    yet, such as those whose volume is on a cordoned node. They are not waited for. With
    `spares_stranded`, their workloads keep their other pods. With `downtime`, a last ready pod is evicted
    too, and a workload that stalls is given up.

    Raises: errors.VerifyError if nothing has changed for `stall_seconds`.
    """
    replacement = _Replacement(api, is_outdated, is_stranded, spares_stranded, downtime)
    new_timeout = functools.partial(
        waiting.ProgressTimeout, stall_seconds, drain.POLL, report=functools.partial(progress, "")
    )
    timeout = new_timeout()
    fewest_left: int | None = None
    while True:
        try:
            left, reasons = await replacement.advance()
        except (rest.Unavailable, api_errors.StatusError) as error:
            left, reasons = None, [f"the API failed: {api_session.failure_reason(error)}"]
        if not reasons:
            return
        if left is not None and (fewest_left is None or left < fewest_left):
            fewest_left, timeout = left, new_timeout()
        try:
            await timeout.sleep(f"replacing pods, {fewest_left or 0} left; {reasons[0]}")
        except waiting.TimedOut as error:
            if not replacement.give_up():
                raise errors.VerifyError(
                    "\n".join(
                        [f"no pod could be replaced for {stall_seconds:.0f} s", *reasons[:_MOST_NAMES]]
                    ),
                    hint="repair or scale down those workloads, and run kubeforge up again. To continue "
                    f"although they go down, add {workloads.DOWNTIME_FLAG}",
                ) from error
            timeout = new_timeout()


class _Replacement:
    def __init__(
        self,
        api: rest.Client,
        is_outdated: Selector,
        is_stranded: Selector,
        spares_stranded: bool,
        downtime: workloads.Downtime | None,
    ) -> None:
        self._downtime = downtime
        self._stalled: dict[Workload, Wait] = {}
        self._spares_stranded = spares_stranded
        self._api, self._is_outdated, self._is_stranded = api, is_outdated, is_stranded
        self._losses: dict[Workload, int] = {}
        self._disrupted = 0
        self._evictor = eviction.Evictor(api, is_stranded, allows_downtime=downtime is not None)

    def give_up(self) -> bool:
        """Stop protecting the workloads that are waited for, if that is allowed. Return whether any were."""
        if self._downtime is None:
            return False
        for workload, wait in self._stalled.items():
            self._downtime.give_up(workload, wait)
        return bool(self._stalled)

    def _has_given_up(self, workload: Workload, wait: Wait) -> bool:
        return self._downtime is not None and self._downtime.has_given_up(workload, wait)

    async def advance(self) -> tuple[int, list[str]]:
        """Evict what may go now. Return the number of outdated pods, and what there is to wait for."""
        self._stalled = {}
        self._losses = await workloads.read_losses(self._api)
        by_workload: dict[Workload, list[Object]] = {workload: [] for workload in self._losses}
        for pod in (await self._api.list(PODS)).items:
            workload = workloads.workload_of(pod)
            is_ignored = meta.is_deleting(pod) and self._has_given_up(workload, Wait.TERMINATION)
            if not is_static(pod) and not eviction.is_finished(pod) and not is_ignored:
                by_workload.setdefault(workload, []).append(pod)
        outdated = {workload: self._outdated_among(pods) for workload, pods in sorted(by_workload.items())}
        reasons = {
            workload: reason
            for workload in outdated
            if (reason := await self._reason_to_wait(workload, by_workload[workload], outdated[workload]))
        }
        await self._record(
            {other: count for other, count in self._losses.items() if other in reasons or outdated[other]}
        )
        self._disrupted = len(reasons.keys() & self._losses.keys())
        for workload, pods in outdated.items():
            if pods and workload not in reasons:
                reasons[workload] = await self._evict(workload, by_workload[workload], pods)
        left = sum(map(len, outdated.values()))
        return left, [f"{workload}: {reason}" for workload, reason in reasons.items()]

    def _outdated_among(self, pods: Sequence[Object]) -> list[Object]:
        outdated = [pod for pod in pods if is_running(pod) and self._is_outdated(pod)]
        is_spared = self._spares_stranded and any(map(self._is_stranded, pods))
        return list(filter(meta.is_deleting, outdated)) if is_spared else outdated

    async def _reason_to_wait(
        self, workload: Workload, pods: Sequence[Object], outdated: Sequence[Object]
    ) -> str:
        if terminating := next(filter(meta.is_deleting, outdated), None):
            self._stalled[workload] = Wait.TERMINATION
            return f"{meta.name_of(terminating)} is terminating"
        if workload not in self._losses or self._has_given_up(workload, Wait.RECOVERY):
            return ""
        available, needed = self._evictor.count_available(pods), self._losses[workload]
        # The workload may also have been scaled down, or have finished.
        if available < needed and (desired := await workloads.desired_pods(self._api, workload)) is not None:
            needed = min(needed, desired)
        if available < needed:
            self._stalled[workload] = Wait.RECOVERY
            unready = (pod for pod in pods if not eviction.is_ready(pod) and not self._is_stranded(pod))
            name = next(map(meta.name_of, unready), "")
            return f"{name} is not ready" if name else "its controller has not created a new pod"
        return ""

    async def _evict(self, workload: Workload, pods: Sequence[Object], outdated: Sequence[Object]) -> str:
        if self._disrupted >= _MOST_WORKLOADS:
            return "waiting for its turn"
        pod, available = min(outdated, key=eviction.is_ready), self._evictor.count_available(pods)
        if eviction.is_ready(pod):
            if await self._evictor.must_keep(pod, pods):
                return f"{meta.name_of(pod)} is its last ready pod"
            await self._record(self._losses | {workload: available})
        if self._has_given_up(workload, Wait.EVICTION):
            await self._api.delete(PODS, meta.name_of(pod), meta.namespace_of(pod), uid=meta.uid_of(pod))
        elif refusal := await self._evictor.evict(pod, pods):
            self._stalled[workload] = Wait.EVICTION
            return f"{meta.name_of(pod)}: {refusal}"
        self._disrupted += 1
        return f"{meta.name_of(pod)} was evicted"

    async def _record(self, losses: dict[Workload, int]) -> None:
        if losses != self._losses:
            await workloads.write_losses(self._api, losses)
            self._losses = losses
