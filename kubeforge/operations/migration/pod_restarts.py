"""Replaces the pods that still use something old, without taking any workload down.

Pods are evicted, so PodDisruptionBudgets apply. Even without one, each workload loses only one ready pod
at a time.
"""

from __future__ import annotations

import asyncio
import dataclasses
import time
from collections.abc import Callable, Iterable, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import errors
from kubeforge.stages.builtin_objects import admin_client, drain
from kubeforge.waiting import ProgressTimeout

Selector = Callable[[Object], bool]
STALL_SECONDS = 600.0
"""How long no pod may make progress."""
_MOST_WORKLOADS = 20
"""How many workloads are restarted at the same time."""
_STARTUP_SECONDS = 120
"""How long a pod that was created before this run gets to become ready."""
_CREATION_SECONDS = 10
"""How long a controller gets to create the replacement for a pod that is gone."""
_MOST_NAMES = 10
_PROBE_NAMESPACES = ("kubeforge-verify", "kubeforge-check-")
"""Where a killed run leaves its own test pods."""
_MIRROR_POD_ANNOTATION = "kubernetes.io/config.mirror"


def is_running(pod: Object) -> bool:
    """Return whether a pod is on a node and has not finished."""
    return bool(pod["spec"].get("nodeName")) and not _is_finished(pod)


def is_static(pod: Object) -> bool:
    return _MIRROR_POD_ANNOTATION in meta.annotations_of(pod)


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
        if not meta.namespace_of(pod).startswith(_PROBE_NAMESPACES)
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
) -> None:
    """Evict the running pods that `is_outdated` selects, and wait until their workloads have recovered.

    Static pods cannot be evicted, and are left alone. `is_stranded` selects replacements that cannot start
    yet, such as those whose volume is on a cordoned node. They are not waited for. With
    `spares_stranded`, their workloads keep their other pods.

    Raises: errors.VerifyError if nothing has changed for `stall_seconds`.
    """
    replacement = _Replacement(api, is_outdated, is_stranded, spares_stranded)
    timeout = ProgressTimeout(stall_seconds)
    fewest_left: int | None = None
    while True:
        try:
            left, reasons = await replacement.advance()
        except (rest.Unavailable, api_errors.StatusError) as error:
            left, reasons = None, [f"the API failed: {admin_client.failure_reason(error)}"]
        if not reasons:
            return
        if left is not None and (fewest_left is None or left < fewest_left):
            fewest_left, timeout = left, ProgressTimeout(stall_seconds)
        if timeout.is_expired:
            raise errors.VerifyError(
                "\n".join([f"no pod could be replaced for {stall_seconds:.0f} s", *reasons[:_MOST_NAMES]]),
                hint="repair or delete those pods, and run kubeforge up again",
            )
        progress("", f"replacing pods, {fewest_left or 0} left; {reasons[0]}")
        await asyncio.sleep(max(drain.POLL, timeout.poll_interval))


def _is_ready(pod: Object) -> bool:
    return meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod)


def _is_finished(pod: Object) -> bool:
    return pod["status"].get("phase") in ("Succeeded", "Failed")


@dataclasses.dataclass
class _Loss:
    """A workload that has not recovered from an eviction."""

    ready_before: int
    last_seen_terminating: float


class _Replacement:
    def __init__(
        self, api: rest.Client, is_outdated: Selector, is_stranded: Selector, spares_stranded: bool
    ) -> None:
        self._spares_stranded = spares_stranded
        self._api, self._is_outdated, self._is_stranded = api, is_outdated, is_stranded
        self._losses: dict[str, _Loss] = {}

    async def advance(self) -> tuple[int, list[str]]:
        """Evict what may go now. Return the number of outdated pods, and what there is to wait for."""
        workloads: dict[str, list[Object]] = {name: [] for name in self._losses}
        for pod in (await self._api.list(PODS)).items:
            if not is_static(pod) and not _is_finished(pod):
                owner = meta.controller_of(pod)
                name = f"{owner['kind']} {owner['name']}" if owner else f"Pod {meta.name_of(pod)}"
                workloads.setdefault(f"{name} in {meta.namespace_of(pod)}", []).append(pod)
        left, reasons = 0, []
        for name, pods in sorted(workloads.items()):
            outdated = [pod for pod in pods if is_running(pod) and self._is_outdated(pod)]
            if self._spares_stranded and any(map(self._is_stranded, pods)):
                outdated = list(filter(meta.is_deleting, outdated))
            left += len(outdated)
            if reason := self._reason_to_wait(name, pods, outdated) or await self._evict(
                name, pods, outdated
            ):
                reasons.append(f"{name}: {reason}")
        return left, reasons

    def _reason_to_wait(self, name: str, pods: Sequence[Object], outdated: Sequence[Object]) -> str:
        loss = self._losses.get(name)
        if terminating := next(filter(meta.is_deleting, outdated), None):
            if loss:
                loss.last_seen_terminating = time.monotonic()
            return f"{meta.name_of(terminating)} is terminating"
        old_uids = set(map(meta.uid_of, outdated))
        unready = [pod for pod in pods if meta.uid_of(pod) not in old_uids and not _is_ready(pod)]
        starting = [pod for pod in unready if not meta.is_deleting(pod) and not self._is_stranded(pod)]
        is_reduced = loss is not None and sum(map(_is_ready, pods)) < loss.ready_before
        for pod in starting:
            # An interrupted run may have evicted a young pod's predecessor. An older one was already broken.
            if is_reduced or (outdated and not loss and _age_seconds(pod) < _STARTUP_SECONDS):
                return f"{meta.name_of(pod)} is not ready"
        # A workload may also have been scaled down, or have finished.
        if (
            loss
            and is_reduced
            and not unready
            and time.monotonic() < loss.last_seen_terminating + _CREATION_SECONDS
        ):
            return "waiting for a new pod"
        self._losses.pop(name, None)
        return ""

    async def _evict(self, name: str, pods: Sequence[Object], outdated: Sequence[Object]) -> str:
        if not outdated:
            return ""
        if len(self._losses) >= _MOST_WORKLOADS:
            return "waiting for its turn"
        pod = min(outdated, key=_is_ready)
        if refusal := await drain.evict_pod(self._api, pod):
            return f"{meta.name_of(pod)}: {refusal}"
        self._losses[name] = _Loss(sum(map(_is_ready, pods)), time.monotonic())
        return f"{meta.name_of(pod)} was evicted"


def _age_seconds(pod: Object) -> float:
    return time.time() - meta.parse_time(pod["metadata"]["creationTimestamp"]).timestamp()
