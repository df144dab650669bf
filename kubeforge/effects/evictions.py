"""Predicts which evictions the eviction loop or the API would refuse. No I/O.

A workload that is recorded as recovering from an eviction is assumed to recover, so that an interrupted run
can continue. A refusal that may end once new pods have started, or once an operator has seen the cordon,
needs no consent. The loop waits for all of these.

Source: upstream's eviction subresource and disruption controller.
"""

import collections
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import requirements
from kubeforge.effects.pods import Fate, Owner
from kubeforge.effects.snapshot import Snapshot
from kubeforge.workloads import controllers, recovery

#: The end of the reason for a refused eviction that the administrator cannot consent to.
BINDING_PDB = f"; {recovery.DOWNTIME_FLAG} does not override a PDB here"
_UNTIL_STARTED = "until its new pods are ready"
_UNTIL_RELEASED = "until its operator responds to the cordon"


def pods_awaited(replicas: controllers.Replicas, cluster: Snapshot) -> int:
    """Return how many pods a workload has yet to get back after an eviction."""
    before = max((loss.ready for loss in cluster.losses if loss.workload == replicas.workload), default=0)
    return max(0, min(before, replicas.desired or before) - replicas.ready_count)


def check_workload(
    replicas: controllers.Replicas, fates: Sequence[Fate], cluster: Snapshot, future: dict[str, Object]
) -> None:
    """Apply the loop's rules to the fates of one workload's pods."""
    is_recovering = pods_awaited(replicas, cluster) > 0
    has_new_nodes = any(cluster.get("Node", "", name) is None for name in future)
    evicted = [fate for fate in fates if fate.is_replaced]
    # These are unready because of their node, and are about to leave it.
    rescued = {meta.uid_of(fate.pod) for fate in evicted if not cluster.has_ready_node(fate.pod)}
    for earlier, fate in enumerate(evicted):
        may_strand = has_new_nodes or fate.action in ("drain", "migrate")

        def is_available(pod: Object, may_strand: bool = may_strand) -> bool:
            is_stranded = may_strand and controllers.is_unschedulable(pod)
            return cluster.is_serving(pod) or is_stranded or meta.uid_of(pod) in rescued

        if not fate.obstacle and (not is_recovering or replicas.workload.kind == "Job"):
            node = future.get(fate.pod["spec"]["nodeName"])
            fate.obstacle = replicas.why_not_recreated(
                fate.pod, node=node, is_awaited=is_available, earlier=earlier
            )
            fate.needs_node &= not fate.obstacle
        is_last = cluster.is_serving(fate.pod) and replicas.is_last(is_available)
        if is_last and fate.is_evicted and not is_recovering:
            fate.refusal = "it is the last ready pod of a workload that wants several"
            fate.refused_until = _UNTIL_STARTED if any(map(cluster.is_starting, replicas.pods)) else ""


def check_pdbs(
    fates: Iterable[tuple[Owner, Fate]],
    cluster: Snapshot,
    awaited: Callable[[Owner], int],
    stranded_uids: Callable[[list[str]], Collection[str]],
) -> None:
    """Note the refusals of PDBs. `stranded_uids` selects the pods that fit on no node but their own."""
    index = controllers.PdbIndex(cluster.all("PodDisruptionBudget"))
    covered: dict[str, tuple[Object, list[tuple[Owner, Fate]]]] = {}
    for owner, fate in fates:
        if fate.pod.get("status", {}).get("phase") == "Pending" or not (fate.is_evicted or fate.is_replaced):
            continue
        pdbs = index.covering(fate.pod)
        if pdbs[1:] and fate.is_evicted:
            names = controllers.list_names(map(meta.name_of, pdbs))
            _refuse(fate, f"the API evicts no pod that has more than one PodDisruptionBudget ({names})")
        elif pdbs:
            covered.setdefault(meta.uid_of(pdbs[0]), (pdbs[0], []))[1].append((owner, fate))
    healthy, starting = (
        collections.Counter(
            meta.uid_of(pdb)
            for pod in filter(selects, cluster.all("Pod") if covered else ())
            for pdb in index.covering(pod)
        )
        for selects in (controllers.is_ready, cluster.is_starting)
    )
    crowded: list[tuple[Object, int, list[Fate]]] = []
    for uid, (pdb, members) in covered.items():
        count = healthy[uid] + sum({owner.root: awaited(owner) for owner, _ in members}.values())
        crowded += _check_pdb(pdb, count, starting[uid], [fate for _, fate in members])
        owner, fate = members[0]
        if fate.refusal and _operator_may_release(pdb, owner, fate, cluster):
            fate.refused_until = _UNTIL_RELEASED
    stranded = (
        stranded_uids([meta.uid_of(fate.pod) for *_, group in crowded for fate in group]) if crowded else ()
    )
    for pdb, allowed, group in crowded:
        if len(staying := [fate for fate in group if meta.uid_of(fate.pod) in stranded]) > allowed:
            for fate in staying:
                _refuse(fate, f"{_allows(pdb, allowed)}, but {len(staying)} of its pods fit on no other node")


def _check_pdb(
    pdb: Object, healthy: int, starting: int, fates: Sequence[Fate]
) -> Iterator[tuple[Object, int, list[Fate]]]:
    """Yield the pods of each drained node that has more of them than the PDB allows to be down."""
    status = pdb.get("status") or {}
    has_failed = (meta.get_condition(pdb, "DisruptionAllowed") or {}).get("reason") == "SyncFailed"
    if not has_failed and status.get("observedGeneration") != pdb["metadata"].get("generation"):
        return  # The controller has yet to count its pods.
    needed = status.get("desiredHealthy", 0)
    is_counted = not has_failed and bool(status.get("expectedPods"))
    allowed = max(0, healthy - needed) if is_counted else 0
    ready = [fate for fate in fates if controllers.is_ready(fate.pod)]
    if len(expelled := [fate for fate in ready if not fate.is_evicted]) > allowed:
        for fate in expelled:
            fate.harm = f"{_allows(pdb, allowed)}, but the kubelet stops {len(expelled)} of its pods at once"
    # Pods that are not replaced use up the PDB for good.
    lost = [fate for fate in ready if fate.is_evicted and (fate.obstacle or not fate.is_replaced)]
    lets_unready_go = pdb["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow" or healthy >= needed > 0
    on_drained_nodes = collections.defaultdict(list)
    for fate in filter(lambda fate: fate.is_evicted, fates):
        is_ready = controllers.is_ready(fate.pod)
        if (not allowed and (is_ready or not lets_unready_go)) or (is_ready and len(lost) > allowed):
            _refuse(fate, f"{_allows(pdb, allowed)}, with {healthy} healthy pods and {needed} required")
            if is_counted and healthy + starting - needed >= max(1, len(lost)):
                fate.refused_until = _UNTIL_STARTED
        elif is_ready and fate.action == "drain":
            on_drained_nodes[fate.pod["spec"]["nodeName"]].append(fate)
    yield from ((pdb, allowed, group) for group in on_drained_nodes.values() if len(group) > allowed)


def _operator_may_release(pdb: Object, owner: Owner, fate: Fate, cluster: Snapshot) -> bool:
    """Return whether a PDB may hold a custom controller's single pod only until its node is cordoned.

    Longhorn then deletes the PDB of the node's instance manager, and database operators move the primary's
    label to a standby. A pod with a PVC and without a standby has nothing to hand over to.
    """
    expected_pods = (pdb.get("status") or {}).get("expectedPods")
    is_custom = owner.live is None and not owner.is_missing
    if not is_custom or fate.action not in ("drain", "remove") or expected_pods != 1:
        return False
    return not requirements.claim_names(fate.pod) or any(
        controllers.workload_of(pod) == owner.workload
        and cluster.is_serving(pod)
        and pod["spec"]["nodeName"] != fate.pod["spec"]["nodeName"]
        for pod in cluster.all("Pod")
    )


def _allows(pdb: Object, count: int) -> str:
    return f"its PodDisruptionBudget {meta.name_of(pdb)} allows {count} disruption{'' if count == 1 else 's'}"


def _refuse(fate: Fate, reason: str) -> None:
    """Only a migration overrides PDBs with the administrator's consent."""
    remedy = "" if fate.action == "migrate" else BINDING_PDB
    fate.refusal, fate.refused_until = reason + remedy, ""
