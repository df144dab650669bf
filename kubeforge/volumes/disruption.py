"""Gives the pods of a move or a restore the assessment, eviction and wait for recovery of a drain.

A pod's replacement cannot start before its volume has switched, so the wait comes after that.
"""

import collections
from collections.abc import Callable, Collection, Iterator, Sequence

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import errors
from kubeforge.effects import assessment, evictions, guard, model, report
from kubeforge.state import local as states
from kubeforge.volumes import rebinding
from kubeforge.volumes.observation import Observed
from kubeforge.volumes.planning import Transfer
from kubeforge.workloads import controllers, eviction, observed_pods, recovery

EVICTION_SECONDS = 120.0
"""Shorter than a drain's, because some of a volume's pods may already be down while the others remain."""


class NotRecovered(errors.VerifyError):
    """The volumes have switched, but a workload has fewer ready pods than before."""


class Harm(msgspec.Struct, frozen=True):
    """What some transfers do to workloads that are working. `doomed` has the UIDs of those that go down."""

    problems: Sequence[str] = ()
    warnings: Sequence[str] = ()
    doomed: frozenset[str] = frozenset()
    effects: model.Effects = model.Effects()


def assess(state: states.ClusterState, observed: Observed, transfers: Sequence[Transfer]) -> Harm:
    """The pods of a lost node are down already, and `Placement` has found them another."""
    stopping = [transfer for transfer in transfers if transfer.stops and not transfer.is_source_lost]
    if not stopping:
        return Harm()
    transferred = {
        item.volume: rebinding.pv_on_node(item.pv, transfer.target)
        for transfer in stopping
        for item in transfer.items
    }
    effects = assessment.assess(state, None, model.Disruption(transferred=transferred))
    shared = dict(item for transfer in stopping for item in _stopped_together(transfer, observed, effects))
    problems = [*map(report.describe, effects.blockers), *shared.values(), *filter(None, [effects.failure])]
    return Harm(
        report.bounded(problems),
        [*guard.describe_data(effects.data), *report.bounded([*map(report.clip, effects.notes)])],
        frozenset(shared)
        | {effect.uid for effect in effects.blockers if not effect.reason.endswith(evictions.BINDING_PDB)},
        effects,
    )


def _stopped_together(
    transfer: Transfer, observed: Observed, effects: model.Effects
) -> Iterator[tuple[str, str]]:
    """Yield the workloads whose pods cannot go one at a time, because they share a volume."""
    ready = {str(meta.key_of(pod)) for pod in observed.users(transfer.volumes) if controllers.is_ready(pod)}
    keys = collections.defaultdict[tuple[str, model.Ref], set[str]](set)
    for effect in effects.workloads:
        keys[effect.uid, effect.workload] |= ready & {
            f"{effect.workload.namespace}/{name}" for name in effect.pods
        }
    for (uid, workload), pods in keys.items():
        if len(pods) > 1:
            yield uid, report.clip(f"{workload}: {len(pods)} pods would stop at once, for {transfer.titles}")


async def stop_pods(
    api: rest.Client,
    transfer: Transfer,
    downtime: recovery.Downtime | None,
    progress: Callable[[str], None],
    *,
    is_mounted: bool,
) -> tuple[str, ...]:
    """Evict the pods of held volumes, and return the UIDs of their workloads that have to recover.

    Raises: eviction.Stalled, rest.Unavailable, api_errors.StatusError.
    """
    users = await rebinding.users(api, [item.pv for item in transfer.items])
    pods = [pod for pod in users if pod["spec"].get("nodeName") == transfer.source]
    if is_mounted or (transfer.source != transfer.target and any(map(controllers.is_ready, pods))):
        uids = set(map(meta.uid_of, pods))
        request = eviction.Request(
            selects=lambda pod: meta.uid_of(pod) in uids,
            nodes=[transfer.source],
            awaited=(),
            downtime=downtime,
            stall_seconds=EVICTION_SECONDS + max(map(_grace_seconds, pods), default=0),
            doing="stopping pods",
            hint=f"no volume was changed; repair those workloads, or add {guard.FLAG}. To ignore "
            "PodDisruptionBudgets too, add --force",
        )
        await eviction.evict_pods(api, request, progress)
    observer = observed_pods.Observer(api, ())
    own = {await observer.root_of(controllers.workload_of(pod)) for pod in users}
    return tuple(loss.workload.uid for loss in await recovery.read_losses(api) if loss.workload in own)


def _grace_seconds(pod: Object) -> int:
    return int(pod["spec"].get("terminationGracePeriodSeconds") or 0)


async def await_recovery(
    api: rest.Client, transfer: Transfer, uids: Collection[str], progress: Callable[[str], None]
) -> None:
    """Wait until the workloads have as many ready pods as before.

    Raises: NotRecovered, rest.Unavailable, api_errors.StatusError.
    """
    request = eviction.Request(
        selects=lambda pod: False,
        nodes=[transfer.source],
        awaited=uids,
        stall_seconds=eviction.STALL_SECONDS,
        doing="waiting for recovery",
    )
    try:
        await eviction.evict_pods(api, request, progress)
    except eviction.Stalled as error:
        headline = (
            f"{transfer.titles} is on {transfer.target} now, but its workloads have not recovered within "
            f"{request.stall_seconds:.0f} s"
        )
        raise NotRecovered(
            "\n".join([headline, *error.message.splitlines()[1:]]),
            hint="see: kubectl describe pods; repair them before you move or restore their other volumes",
        ) from error
