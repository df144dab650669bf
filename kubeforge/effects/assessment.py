"""Compares a change with the cluster's pods.

The cost is one list for each kind, one dry run for each workload that loses a pod, and one run of the
scheduler's filters for each such pod. For a change that stays within a few namespaces, only those are read.
"""

import asyncio
import collections
from collections.abc import Iterator, Sequence

import msgspec

from control_plane.api import meta, resources
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_session, errors
from kubeforge.effects import (
    addresses,
    admission,
    daemon_sets,
    data,
    evictions,
    model,
    next_pods,
    nodes,
    requirements,
    scheduling,
    snapshot,
)
from kubeforge.effects.model import Ref
from kubeforge.effects.pods import Fate, Forecast, Owner
from kubeforge.inventory import model as inventories
from kubeforge.objects import node_labeling
from kubeforge.state import local as states
from kubeforge.workloads import controllers

_DRY_RUNS_AT_ONCE = 8
_DRY_RUN_SECONDS = 35.0
"""A webhook may take 30 s."""
_PROBE_SECONDS = 10.0
_ORDER = ("down", "blocked", "at_risk", "deleted", "restarts")


def assess(
    state: states.ClusterState, inventory: inventories.Inventory | None, disruption: model.Disruption
) -> model.Effects:
    """Return the effects of a change. Without an inventory, no Node joins or gets other labels.

    An API that does not respond gives unknown effects, because the change may be its repair.
    """
    if not is_installed(state):
        return model.Effects(notes=tuple(disruption.notes))
    if inventory and inventory.cloud_provider == "metal":
        disruption = msgspec.structs.replace(
            disruption, notes=_address_notes(state, inventory) + disruption.notes
        )
    if not disruption.concerns_pods:
        return model.Effects(notes=tuple(disruption.notes))

    async def compare(api: rest.Client) -> _Assessment:
        cluster = await snapshot.read(api, disruption.namespaces)
        for name, volume in disruption.transferred.items():
            cluster.objects["PersistentVolume"][Ref("PersistentVolume", "", name)] = volume
        if disruption.moves_volumes:
            snapshot.detach_volumes(cluster, disruption.removed)
        assessment = _Assessment(cluster, inventory, disruption)
        await assessment.check_admission(api)
        return assessment

    # The first attempt may end with a restart of the API server.
    for _ in range(2):
        try:
            assessment = api_session.run(state, compare)
            break
        except errors.VerifyError as error:
            problem = f"the workloads were not checked: {error.message}"
            if not _is_api_responding(state):
                return model.Effects(notes=(problem, *disruption.notes), is_known=False)
    else:
        return model.Effects(notes=tuple(disruption.notes), failure=problem)
    assessment.check_scheduling()
    assessment.check_pdbs()
    return assessment.effects()


def _address_notes(state: states.ClusterState, inventory: inventories.Inventory) -> list[str]:
    settings = inventory.settings.metal_load_balancer
    try:
        return api_session.run(state, lambda api: addresses.changes(api, settings), timeout=_PROBE_SECONDS)
    except errors.VerifyError as error:
        return [f"the addresses of LoadBalancer Services were not checked: {error.message}"]


def _is_api_responding(state: states.ClusterState) -> bool:
    try:
        api_session.run(
            state,
            lambda api: api.list(resources.NAMESPACES, limit=1),
            patience=api_session.Patience.BRIEF,
            timeout=_PROBE_SECONDS,
        )
    except errors.VerifyError:
        return False
    return True


def is_installed(state: states.ClusterState) -> bool:
    return state.super_admin_kubeconfig.exists() and not state.uninitialized_marker.exists()


class _Assessment:
    def __init__(
        self,
        cluster: snapshot.Snapshot,
        inventory: inventories.Inventory | None,
        disruption: model.Disruption,
    ) -> None:
        self._cluster, self._disruption, self._notes = cluster, disruption, list(disruption.notes)
        self._future = nodes.after_change(cluster.all("Node"), inventory, disruption, cluster.all("Pod"))
        self._notes += [
            f"on {name}, the label {change}"
            for node in cluster.all("Node")
            if (name := meta.name_of(node)) in self._future
            for change in node_labeling.respelled_labels(node, self._future[name])
        ]
        self._failure = ""
        self._running: list[Object] = []
        self._checked: set[Ref] = set()
        self._pods: dict[controllers.Workload, list[Object]] = collections.defaultdict(list)
        self._fates: list[tuple[Owner, list[Fate]]] = []
        self._replicas: dict[controllers.Workload, controllers.Replicas] = {}
        self._host_paths: list[model.DataLoss] = []
        unfinished = collections.defaultdict(list)
        for pod in cluster.all("Pod"):
            try:
                workload = controllers.workload_of(pod)
                if not controllers.is_finished(pod):
                    unfinished[Owner.find(workload, cluster).root].append(pod)
                if controllers.is_running(pod) and not meta.is_deleting(pod):
                    self._running.append(pod)
                    if not controllers.is_static(pod) and not controllers.is_probe(pod):
                        self._pods[workload].append(pod)
            except model.MALFORMED:
                self._skip(Ref("Pod", meta.namespace_of(pod), meta.name_of(pod)))
        readmitting = {
            machine.name
            for machine in (inventory.cluster if inventory else ())
            if inventory and node_labeling.admits_pods_again(inventory, machine)
        }
        forecast = Forecast(cluster, self._running, self._future, disruption, readmitting)
        for workload, pods in self._pods.items():
            try:
                owner = Owner.find(workload, cluster)
                self._checked.add(owner.ref)
                if owner.wanted_pods != 0 and (
                    fates := [f for pod in pods if (f := forecast.fate_of(pod, owner))]
                ):
                    self._add(owner, fates, unfinished[owner.root])
            except model.MALFORMED:
                self._skip(Ref(workload.kind, workload.namespace, workload.name))

    def _add(self, owner: Owner, fates: list[Fate], pods: Sequence[Object]) -> None:
        root = owner.root
        controller = Owner.find(root, self._cluster).live
        self._replicas[root] = controllers.Replicas(root, controller, pods)
        daemon_sets.check_remaining_nodes(self._replicas[root], fates, self._cluster, self._future)
        evictions.check_workload(self._replicas[root], fates, self._cluster, self._future)
        for fate in fates:
            self._host_paths += data.check_host_paths(owner, fate, self._cluster, self._future)
        self._fates.append((owner, fates))

    def _skip(self, ref: Ref) -> None:
        self._notes.append(f"{ref} is malformed, and was skipped")

    async def check_admission(self, api: rest.Client) -> None:
        """Raises: rest.Unavailable."""
        quotas = collections.defaultdict(list)
        for quota in self._cluster.all("ResourceQuota"):
            quotas[meta.namespace_of(quota)].append(quota)
        self._check_self_guarding_webhooks()
        remaining = iter(self._fates)

        async def check_remaining() -> None:
            for owner, fates in remaining:
                if not owner.is_missing:
                    for evicted in _evicted_by_template(owner, fates):
                        await self._check_workload(api, owner, evicted, quotas[owner.ref.namespace])

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(_DRY_RUNS_AT_ONCE):
                    group.create_task(check_remaining())
        except ExceptionGroup as failures:
            raise failures.exceptions[0] from failures

    def _check_self_guarding_webhooks(self) -> None:
        try:
            ready_pods = list(filter(self._cluster.is_serving, self._running))
            webhooks = dict(admission.self_guarding_pods(self._cluster, ready_pods))
        except model.MALFORMED as error:
            return self._notes.append(f"the pods of admission webhooks were not checked: {error}")
        for fate in (fate for _, fates in self._fates for fate in fates):
            if fate.is_replaced and not fate.obstacle and (name := webhooks.get(meta.uid_of(fate.pod))):
                fate.obstacle = f"it alone serves the webhook {name}, which must admit its new pod"
                fate.needs_node = False

    async def _check_workload(
        self, api: rest.Client, owner: Owner, evicted: Sequence[Fate], quotas: Sequence[Object]
    ) -> None:
        try:
            async with asyncio.timeout(_DRY_RUN_SECONDS):
                first = evicted[0]
                verdict = await admission.check(
                    api,
                    first.pod,
                    next_pods.as_submitted(first.pod, owner.live, self._cluster),
                    first.next_pod["spec"],
                    quotas,
                    is_copy=owner.live is None,
                    resumes=self._disruption.resumes,
                )
        except TimeoutError:
            verdict = admission.Verdict("the dry run timed out", is_certain=False)
        except model.MALFORMED:
            return self._skip(owner.ref)
        if not verdict.is_certain:
            self._notes.append(f"whether {owner.ref} could create a pod is not known: {verdict.reason}")
        elif verdict.reason:
            for fate in evicted:
                fate.obstacle, fate.needs_node = f"admission rejects new pods: {verdict.reason}", False
        elif verdict.spec:
            for fate in evicted:
                # Each pod of a StatefulSet has its own PVCs.
                volumes = {"volumes": fate.next_pod["spec"].get("volumes")}
                fate.expect(fate.next_pod | {"spec": verdict.spec | volumes})

    def check_scheduling(self) -> None:
        fates = {meta.uid_of(fate.pod): fate for _, fates in self._fates for fate in fates}
        # These are gone for good, or their node is, so their resources are free.
        gone = {
            uid
            for uid, fate in fates.items()
            if fate.action in ("delete", "retire") or (fate.is_replaced and fate.obstacle)
        }
        removed = self._disruption.removed
        pods = [
            # A machine that rejoins comes back empty.
            pod | {"spec": pod["spec"] | {"nodeName": ""}} if pod["spec"]["nodeName"] in removed else pod
            for pod in self._running
            if meta.uid_of(pod) not in gone
        ]
        try:
            reasons = scheduling.unschedulable_pods(
                self._cluster,
                self._future,
                pods,
                fates.values(),
                evicted=[uid for uid, fate in fates.items() if fate.needs_node and fate.is_replaced],
                probed=[uid for uid, fate in fates.items() if fate.needs_node and not fate.is_replaced],
            )
        except errors.VerifyError as error:
            self._failure = f"whether pods would get a node is not known: {error.message}"
            return
        for name in self._future:
            if f"Node/{name}" in reasons:
                self._skip(Ref("Node", "", name))
        for pod in pods:
            if reason := reasons.get(meta.uid_of(pod)):
                fates[meta.uid_of(pod)].obstacle = reason
            elif reason is not None:
                self._skip(Ref("Pod", meta.namespace_of(pod), meta.name_of(pod)))

    def check_pdbs(self) -> None:
        def stranded_uids(uids: list[str]) -> set[str]:
            reasons = scheduling.unschedulable_pods(
                self._cluster, self._future, self._running, (fate for _, fate in fates), drained=uids
            )
            return {uid for uid, reason in reasons.items() if reason}

        fates = [(owner, fate) for owner, fates in self._fates for fate in fates]
        try:
            evictions.check_pdbs(fates, self._cluster, self._pods_awaited, stranded_uids)
        except errors.VerifyError as error:
            self._failure = f"whether pods would get a node is not known: {error.message}"
        except model.MALFORMED as error:
            self._notes.append(f"PodDisruptionBudgets were not checked: {error}")

    def _pods_awaited(self, owner: Owner) -> int:
        return evictions.pods_awaited(self._replicas[owner.root], self._cluster)

    def effects(self) -> model.Effects:
        found = [effect for owner, fates in self._fates for effect in self._workload_effects(owner, fates)]
        found.sort(key=lambda effect: (not effect.blocks, _ORDER.index(effect.outcome), effect.workload))
        temporary = [loss for owner, fates in self._fates for loss in data.temporary_volumes(owner, fates)]
        persistent = data.of_deleted_claims(self._cluster, self._disruption.deleted)
        return model.Effects(
            workloads=tuple(found),
            data=(*persistent, *dict.fromkeys(self._host_paths), *temporary),
            notes=(*self._notes, *self._unused_volume_notes()),
            checked=frozenset(self._checked),
            failure=self._failure,
        )

    def _workload_effects(self, owner: Owner, fates: Sequence[Fate]) -> Iterator[model.WorkloadEffect]:
        by_outcome: dict[model.Outcome, list[Fate]] = collections.defaultdict(list)
        for fate in fates:
            for outcome in _outcomes(fate, owner):
                by_outcome[outcome].append(fate)
        pods, cluster = self._pods[owner.workload], self._cluster
        for outcome, group in by_outcome.items():
            serving = [fate for fate in group if cluster.is_serving(fate.pod)]
            first = min(serving or group, key=lambda fate: (not fate.harm, fate.is_intended))
            reason, blocks = first.obstacle, bool(first.obstacle and serving and not first.is_intended)
            if outcome == "blocked":
                # Kubernetes itself deletes the pods of a node that stays down.
                blocks = any(cluster.has_ready_node(fate.pod) and not fate.refused_until for fate in group)
                reason = f"{first.refused_until}, {first.refusal}" if first.refused_until else first.refusal
            elif outcome == "restarts":
                reason, blocks = self._restart_warning(owner, first, serving)
            yield model.WorkloadEffect(
                workload=owner.ref,
                uid=owner.root.uid,
                outcome=outcome,
                pods=tuple(meta.name_of(fate.pod) for fate in group),
                total=len(pods),
                nodes=tuple(sorted({fate.pod["spec"]["nodeName"] for fate in serving or group})),
                cause=first.cause,
                reason=reason,
                blocks=blocks,
                is_ready=bool(serving),
            )

    def _restart_warning(self, owner: Owner, fate: Fate, serving: Sequence[Fate]) -> tuple[str, bool]:
        """Return what to know about a restart, and whether that needs consent."""
        if fate.harm:
            return fate.harm, bool(serving)
        if fate.is_evicted and self._pods_awaited(owner):
            return "it has to recover from an earlier eviction first", False
        if not serving or sum(map(self._cluster.is_serving, self._replicas[owner.root].pods)) > len(serving):
            return "", False
        return _outage_warning(serving)

    def _unused_volume_notes(self) -> Iterator[str]:
        """Name the local volumes of CronJobs and of workloads without replicas that get a new obstacle."""
        if not self._disruption.changes_nodes:
            return
        used = {
            Ref(requirements.PVC, meta.namespace_of(pod), name)
            for pod in self._running
            for name in requirements.claim_names(pod)
        }
        for volume in self._cluster.all("PersistentVolume"):
            name, owner = nodes.local_node_of(volume), data.owner_of(volume)
            old = self._cluster.get("Node", "", name)
            if old and name in self._future and owner.kind == requirements.PVC and owner not in used:
                for taint in nodes.new_taints(old, self._future[name])[:1]:
                    yield f"{owner} is on {name}, so its future pods must tolerate the taint {taint}"


def _evicted_by_template(owner: Owner, fates: Sequence[Fate]) -> Iterator[list[Fate]]:
    """Group the pods whose replacements are alike. A StatefulSet with a partition has two templates."""
    groups = collections.defaultdict(list)
    for fate in fates:
        if fate.is_replaced and not fate.obstacle:
            groups[bool(owner.live and controllers.is_below_partition(fate.pod, owner.live))].append(fate)
    yield from groups.values()


def _outcomes(fate: Fate, owner: Owner) -> Iterator[model.Outcome]:
    """A pod that can neither be evicted nor return has both outcomes, because both have to be fixed."""
    if fate.refusal:
        yield "blocked"
    if fate.obstacle:
        yield "at_risk" if fate.action == "keep" else "down"
    elif fate.action in ("delete", "retire") or (fate.is_replaced and owner.is_missing):
        yield "deleted"
    elif fate.action != "keep" and (fate.harm or not fate.refusal):
        yield "restarts"


def _outage_warning(serving: Sequence[Fate]) -> tuple[str, bool]:
    """Say what it means that all of a workload's ready pods restart, and whether that needs consent."""
    action = serving[0].action
    if not serving[1:]:
        return "" if action == "update" else "it is unavailable until its only ready pod is back", False
    is_one_node = len({fate.pod["spec"]["nodeName"] for fate in serving}) == 1
    if all(fate.action == "expel" or (fate.action == "reboot" and is_one_node) for fate in serving):
        return "it is unavailable for a while, because all its ready pods stop at once", action == "expel"
    return "", False
