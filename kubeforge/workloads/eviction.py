"""The installer's only way to stop pods, for drains, taints, labels, migrations, and moves of volumes.

Pods are evicted, so PodDisruptionBudgets and grace periods apply. Even without a PDB, a workload loses one
ready pod at a time, never the last of several, and none that its controller would not recreate. Each loss is
recorded in the cluster before the eviction, so a later run also waits until the workload has recovered.
"""

import contextlib
import enum
from collections.abc import Callable, Collection, Sequence
from http import HTTPStatus

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors, waiting
from kubeforge.workloads import controllers, observed_pods, recovery
from kubeforge.workloads.controllers import Replicas, Workload, is_ready
from kubeforge.workloads.recovery import Loss, Wait

STALL_SECONDS = 600.0
"""How long no pod may make progress."""
SCHEDULING_SECONDS = 15.0
"""How long pending pods get to be scheduled after a node was uncordoned."""
POLL = 1.0
_MOST_WORKLOADS, _MOST_WORKLOADS_OF_NODES = 20, 500
"""How many workloads are disrupted at the same time, in the whole cluster and on nodes that are vacated."""
_MOST_REASONS = 20


class Stranded(enum.Enum):
    """What to do about replacements that fit on no node."""

    WAIT = enum.auto()
    POSTPONE = enum.auto()
    """They may need a node that is cordoned for now, so it is left to the next loop to wait for them."""
    ACCEPT = enum.auto()


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """The running pods that have to go, and how. Static pods cannot be evicted, and are left alone.

    With `nodes`, the pods vacate those, and the caller keeps new pods away. Pods on an unreachable node are
    then not waited for, and a replacement that returns anyway stays if its workload can do without it.
    With `spares_stranded`, a workload with a stranded pod keeps its other pods. The loop's end waits only
    for the recovery of the workloads whose UIDs are `awaited`, if those are given.
    """

    selects: controllers.Selector
    nodes: Collection[str] = ()
    stranded: Stranded = Stranded.WAIT
    spares_stranded: bool = False
    awaited: Collection[str] | None = None
    downtime: recovery.Downtime | None = None
    stall_seconds: float = STALL_SECONDS
    doing: str = "replacing pods"
    hint: str = (
        "repair or scale down those workloads, and run kubeforge up again. To continue although they go "
        f"down, add {recovery.DOWNTIME_FLAG}"
    )


class Stalled(errors.VerifyError):
    """No pod has made progress. `blocked_pods` says why pods remain, by node and pod."""

    def __init__(self, request: Request, reasons: Sequence[str], blocked: dict[str, dict[str, str]]) -> None:
        where = f" from {', '.join(sorted(request.nodes))}" if request.nodes else ""
        headline = f"the eviction of pods{where} made no progress within {request.stall_seconds:.0f} s"
        super().__init__("\n".join([headline, *reasons[:_MOST_REASONS]]), hint=request.hint)
        self.blocked_pods = blocked


async def evict_pods(api: rest.Client, request: Request, report: Callable[[str], None]) -> None:
    """Evict the pods, and wait until they are gone and their workloads have recovered.

    Raises: Stalled, rest.Unavailable, api_errors.StatusError.
    """
    loop, downtime, seconds = _Loop(api, request, report), request.downtime, request.stall_seconds
    # A consent that is not forceful takes effect after half of the time.
    periods = [seconds / 2] * 2 if downtime and not downtime.is_forceful else [seconds]
    waits: list[waiting.ProgressTimeout] = []
    fewest_left: int | None = None
    while True:
        try:
            left, reasons = await loop.advance()
        except api_session.FAILURES as error:
            if not api_session.is_temporary(error) or error is getattr(api, "final_error", None):
                raise
            left, reasons = None, [f"the API failed: {api_session.failure_reason(error)}"]
        if not reasons:
            return
        if left is not None and (fewest_left is None or left < fewest_left):
            fewest_left, waits = left, []
        waits = waits or [api_session.wait_for(api, periods[0], POLL, report=report)]
        count = f"{fewest_left or 0} pod{'' if fewest_left == 1 else 's'}"
        try:
            await waits[-1].sleep(f"{request.doing}, {count} left; {reasons[0]}")
        except waiting.TimedOut as error:
            if not loop.give_up() and len(waits) >= len(periods):
                raise Stalled(request, reasons, loop.blocked_pods) from error
            waits.append(api_session.wait_for(api, periods[0], POLL, report=report))


async def forget_recovered(api: rest.Client) -> None:
    """Update the record, which outlasts a drain whose pods had to wait for their node.

    Raises: rest.Unavailable, api_errors.StatusError.
    """
    if await recovery.read_losses(api):
        await _Loop(api, Request(selects=lambda pod: False), lambda _: None).advance()


class _Loop:
    def __init__(self, api: rest.Client, request: Request, report: Callable[[str], None]) -> None:
        self._api, self._request, self._report = api, request, report
        self._observer = observed_pods.Observer(api, request.nodes)
        self._scheduling_deadline = waiting.now() + SCHEDULING_SECONDS
        self._losses: dict[Workload, Loss] | None = None
        self._recorded: set[Loss] = set()
        self._before: dict[Workload, Replicas] = {}
        """Each workload as it was before this loop's last eviction of one of its ready pods."""
        self._evicted: set[Workload] = set()
        self._staying_uids: set[str] = set()
        self._stalled: dict[Workload, Wait] = {}
        self.blocked_pods: dict[str, dict[str, str]] = {}

    def give_up(self) -> bool:
        """Stop protecting the workloads that are waited for, if that is allowed. Return whether any were."""
        downtime = self._request.downtime
        return downtime is not None and sum(downtime.give_up(*item) for item in self._stalled.items()) > 0

    def _has_given_up(self, workload: Workload, wait: Wait) -> bool:
        return self._request.downtime is not None and self._request.downtime.has_given_up(workload, wait)

    async def advance(self) -> tuple[int, list[str]]:
        """Evict what may go now. Return the number of selected pods, and what there is to wait for."""
        if self._losses is None:
            self._recorded = set(await recovery.read_losses(self._api))
            self._losses = {await self._observer.root_of(loss.workload): loss for loss in self._recorded}
        losses, self._stalled, self.blocked_pods = self._losses, {}, {}
        left, disrupted, reasons = 0, 0, []
        candidates: list[tuple[Replicas, Object, str]] = []
        for replicas in await self._observer.observe(self._request.selects, losses):
            workload, (due, remark) = replicas.workload, await self._due_pods(replicas)
            left += len(due)
            if workload in losses and not due and self._is_settled(replicas, losses[workload]):
                del losses[workload]
            pod = next(filter(meta.is_deleting, due), None) or min(due, key=is_ready, default=None)
            loss = losses.get(workload)
            if pod is None:
                if loss and self._awaits(replicas, loss) and (lack := self._lack(replicas, loss)):
                    self._stalled[workload] = Wait.RECOVERY
                    reasons.append(f"{workload}: {lack}")
                    disrupted += 1
            elif obstacle := await self._obstacle(replicas, pod, loss):
                reasons.append(self._blocked(pod, remark or obstacle))
                disrupted += loss is not None
            else:
                candidates.append((replicas, pod, remark))
        free = max(0, (_MOST_WORKLOADS_OF_NODES if self._request.nodes else _MOST_WORKLOADS) - disrupted)
        while candidates and free:
            batch, candidates = candidates[:free], candidates[free:]
            for replicas, pod, _ in batch:
                self._note_loss(losses, replicas, pod)
            await self._record(losses)
            for replicas, pod, remark in batch:
                refusal = await self._evict(replicas.workload, pod)
                free -= not refusal
                reasons.append(self._blocked(pod, remark or refusal or "it was evicted"))
        await self._record(losses)
        return left, reasons

    def _blocked(self, pod: Object, reason: str) -> str:
        self.blocked_pods.setdefault(pod["spec"]["nodeName"], {})[str(meta.key_of(pod))] = reason
        return f"{meta.key_of(pod)}: {reason}"

    async def _due_pods(self, replicas: Replicas) -> tuple[list[Object], str]:
        """Return the pods that have yet to go, and why that includes one which has returned, if it does."""
        request, due, remark = self._request, [], ""
        is_spared = request.spares_stranded and any(map(controllers.is_unschedulable, replicas.pods))
        for pod in filter(self._observer.is_selected, replicas.pods):
            if meta.is_deleting(pod):
                if not self._observer.is_lost(pod) and not self._has_given_up(
                    replicas.workload, Wait.TERMINATION
                ):
                    due.append(pod)
            elif request.nodes and replicas.workload in self._evicted and self._observer.is_new(pod):
                if obstacle := await self._why_cannot_stay(replicas, pod):
                    due.append(pod)
                    remark = f"it returned to the node although new pods are kept away, and {obstacle}"
                elif meta.uid_of(pod) not in self._staying_uids:
                    self._staying_uids.add(meta.uid_of(pod))
                    self._report(f"{meta.key_of(pod)} replaced an evicted pod on the same node, and stays")
            elif not is_spared:
                due.append(pod)
        return due, remark

    async def _why_cannot_stay(self, replicas: Replicas, pod: Object) -> str:
        """Return why a pod must not stop without an eviction, by an eviction's rules, or an empty string."""
        if name := await self._observer.dependent_pdb(pod):
            return f"the PodDisruptionBudget {name} needs it"
        elsewhere = [
            other for other in replicas.pods if other["spec"].get("nodeName") not in self._request.nodes
        ]
        is_needed = replicas.is_last(lambda _: False) and not any(map(self._is_available, elsewhere))
        if (
            is_needed
            and not controllers.is_daemon(pod)
            and not self._has_given_up(replicas.workload, Wait.RECOVERY)
        ):
            self._stalled[replicas.workload] = Wait.RECOVERY
            return f"{replicas.workload} has no ready pod elsewhere"
        return ""

    def _is_stranded(self, pod: Object) -> bool:
        """Pods that were pending before may have waited for other nodes, and have yet to be tried again."""
        is_tried = self._observer.is_new(pod) or waiting.now() >= self._scheduling_deadline
        return self._request.stranded is not Stranded.WAIT and controllers.is_unschedulable(pod) and is_tried

    def _is_available(self, pod: Object) -> bool:
        return is_ready(pod) or self._is_stranded(pod)

    def _is_protected(self, replicas: Replicas) -> bool:
        """A DaemonSet is meant to have fewer pods once it has vacated a node."""
        shrinks = bool(self._request.nodes) and replicas.workload.kind == "DaemonSet"
        return not shrinks and not self._has_given_up(replicas.workload, Wait.RECOVERY)

    def _is_settled(self, replicas: Replicas, loss: Loss) -> bool:
        """Return whether no later loop needs to know of a loss. The workload may have been scaled down."""
        desired = replicas.desired
        if desired is None and loss.node and not replicas.pods:
            return True  # Its controller may have finished.
        is_accepted = self._request.stranded is Stranded.ACCEPT and not self._lack(replicas, loss)
        needed = loss.ready if desired is None else min(loss.ready, desired)
        return replicas.ready_count >= needed or is_accepted or not self._is_protected(replicas)

    def _awaits(self, replicas: Replicas, loss: Loss) -> bool:
        """Return whether the loop's end waits for a workload. An unknown controller may replace no pods."""
        if (awaited := self._request.awaited) is not None:
            return replicas.workload.uid in awaited and (replicas.desired is not None or bool(replicas.pods))
        if nodes := self._request.nodes:
            return loss.node in nodes and replicas.desired is not None and not self._request.downtime
        return not loss.node

    def _lack(self, replicas: Replicas, loss: Loss) -> str:
        """Return what a workload lacks to have recovered, as far as it can for now, or an empty string."""
        before, desired = self._before.get(replicas.workload), replicas.desired
        needed = before.ready_count if before else loss.ready
        needed = needed if desired is None else min(needed, desired)
        old_uids = set(map(meta.uid_of, before.pods if before else ()))
        stranded = [pod for pod in replicas.pods if self._is_stranded(pod)]
        if replicas.ready_count + sum(meta.uid_of(pod) not in old_uids for pod in stranded) >= needed:
            return ""
        if unready := [
            pod for pod in replicas.pods if not self._is_available(pod) and not meta.is_deleting(pod)
        ]:
            return f"{meta.name_of(unready[0])} is not ready"
        # The controller waits for a stranded pod, or is stranded itself, like an operator or its webhook.
        is_held_up = self._request.stranded is Stranded.POSTPONE and self._observer.lacks_other_nodes
        return (
            ""
            if is_held_up or (stranded and replicas.is_ordered)
            else "its controller has not created a new pod"
        )

    async def _obstacle(self, replicas: Replicas, pod: Object, loss: Loss | None) -> str:
        """Return why a pod is not evicted now, or an empty string."""
        workload, downtime = replicas.workload, self._request.downtime
        if meta.is_deleting(pod):
            self._stalled[workload] = Wait.TERMINATION
            return "it is still terminating"
        if not is_ready(pod) or not self._is_protected(replicas):
            return ""
        if loss and (lack := self._lack(replicas, loss)):
            reason = f"{workload} has to recover first: {lack}"
        elif replicas.is_last(self._is_available) and not (downtime and downtime.is_forceful):
            reason = f"it is the last ready pod of {workload}"
        elif downtime:
            return ""
        else:
            node = await self._observer.node_of(pod) if controllers.is_daemon(pod) else None
            reason = replicas.why_not_recreated(pod, node=node, is_awaited=self._is_available)
        if reason:
            self._stalled[workload] = Wait.RECOVERY
        return reason

    def _note_loss(self, losses: dict[Workload, Loss], replicas: Replicas, pod: Object) -> None:
        workload = replicas.workload
        if is_ready(pod) and replicas.desired != 0 and self._is_protected(replicas):
            ready = max(replicas.ready_count, losses[workload].ready if workload in losses else 0)
            losses[workload] = Loss(workload, ready, pod["spec"]["nodeName"] if self._request.nodes else "")
            self._before[workload] = replicas

    async def _record(self, losses: dict[Workload, Loss]) -> None:
        if (wanted := set(losses.values())) != self._recorded:
            await recovery.write_losses(self._api, wanted)
            self._recorded = wanted

    async def _evict(self, workload: Workload, pod: Object) -> str:
        if self._has_given_up(workload, Wait.EVICTION):
            with contextlib.suppress(
                api_errors.StatusError
            ):  # The next look shows whether it is still there.
                await self._api.delete(
                    resources.PODS, meta.name_of(pod), workload.namespace, uid=meta.uid_of(pod)
                )
        elif refusal := await self._observer.unevaluated_pdb(pod) or await request_eviction(self._api, pod):
            self._stalled[workload] = Wait.EVICTION
            return refusal
        self._evicted.add(workload)
        return ""


async def request_eviction(api: rest.Client, pod: Object) -> str:
    """Send one request. Return why the API refuses it, or an empty string."""
    name, namespace = meta.name_of(pod), meta.namespace_of(pod)
    eviction: Object = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name, "namespace": namespace},
        # A StatefulSet's next pod has the same name.
        "deleteOptions": {"preconditions": {"uid": meta.uid_of(pod)}},
    }
    try:
        await api.create(resources.PODS, eviction, namespace, name=name, subresource="eviction")
    except api_errors.StatusError as error:
        if error.code == HTTPStatus.NOT_FOUND:
            return ""
        # After a conflict, the caller's next look at the pods shows whether this one is still there.
        if error.code != HTTPStatus.CONFLICT and not api_session.is_refused_eviction(error):
            raise
        causes = (error.details or {}).get("causes") or ()
        return " ".join(cause["message"] for cause in causes if cause.get("message")) or error.message
    return ""
