"""Reads the pods that the eviction loop decides about, with their controllers. It changes nothing."""

import collections
import itertools
from collections.abc import Collection, Mapping, Sequence

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources, url_paths
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_lists
from kubeforge.workloads import controllers
from kubeforge.workloads.controllers import Replicas, Workload

_VALUES_IN_SELECTOR = 100


class Observer:
    """Observes the pods on `nodes`, or else on all nodes, and the other pods of their workloads.

    Its coroutines raise rest.Unavailable and api_errors.StatusError.
    """

    def __init__(self, api: rest.Client, nodes: Collection[str]) -> None:
        self._api, self._nodes = api, nodes
        self._roots: dict[Workload, Workload] = {}
        self._labels: dict[Workload, dict[str, str]] = {}
        self._pdbs: dict[str, controllers.PdbIndex] = {}
        self._first_uids: set[str] | None = None
        self._selected_uids: set[str] = set()
        self._unreachable: set[str] = set()
        self.lacks_other_nodes = False
        """Whether no node but `nodes` takes pods without tolerations."""

    async def observe(self, selects: controllers.Selector, others: Collection[Workload]) -> list[Replicas]:
        """Return the workloads that have selected pods, and the `others`."""

        def is_selected(pod: Object) -> bool:
            is_here = not self._nodes or pod["spec"].get("nodeName") in self._nodes
            return is_here and controllers.is_running(pod) and not controllers.is_static(pod) and selects(pod)

        self._pdbs = {}
        if self._nodes:
            await self._observe_nodes()
            here: dict[Workload, list[Object]] = {workload: [] for workload in others}
            for name in self._nodes:
                on_node = await api_lists.pods(self._api, field_selector=f"spec.nodeName={name}")
                for pod in filter(is_selected, on_node):
                    here.setdefault(await self.root_of(controllers.workload_of(pod)), []).append(pod)
            pods = await self._pods_of(here)
        else:
            pods = await self._unfinished_pods()
        if self._first_uids is None:
            self._first_uids = set(map(meta.uid_of, pods))
        self._selected_uids = set(map(meta.uid_of, filter(is_selected, pods)))
        by_workload: dict[Workload, list[Object]] = {workload: [] for workload in others}
        for pod in pods:
            # Until the node controller gets to them, the pods of an unreachable node still look ready.
            observed = pod | {"status": {}} if self.is_lost(pod) else pod
            by_workload.setdefault(await self.root_of(controllers.workload_of(pod)), []).append(observed)
        return [
            Replicas(workload, await self._controller(workload), own)
            for workload, own in sorted(by_workload.items())
            if workload in others or any(map(self.is_selected, own))
        ]

    async def _unfinished_pods(self, namespace: str = "", **selectors: str) -> list[Object]:
        pods = await api_lists.pods(self._api, namespace, where=None, **selectors)
        return [pod for pod in pods if not controllers.is_finished(pod) and not controllers.is_static(pod)]

    async def _pods_of(self, workloads: Mapping[Workload, Sequence[Object]]) -> list[Object]:
        """Return all pods of some workloads, given those that are known. Each has its pods from one list."""
        labels = {
            workload: await self._common_labels(workload, known) for workload, known in workloads.items()
        }
        whole = {workload.namespace for workload in workloads if not labels[workload]}
        pods = [pod for namespace in sorted(whole) for pod in await self._unfinished_pods(namespace)]
        # A label that few of these workloads have is probably on few other pods.
        counts = collections.Counter(label for own in labels.values() for label in own.items())
        by_key: dict[tuple[str, str], dict[Workload, str]] = {}
        for workload, own in labels.items():
            if workload.namespace not in whole:
                key, value = min(own.items(), key=counts.__getitem__)
                by_key.setdefault((workload.namespace, key), {})[workload] = value
        for (namespace, key), values in sorted(by_key.items()):
            for batch in map(set, itertools.batched(values, _VALUES_IN_SELECTOR, strict=False)):
                selector = f"{key} in ({','.join(sorted({values[workload] for workload in batch}))})"
                for pod in await self._unfinished_pods(namespace, label_selector=selector):
                    if await self.root_of(controllers.workload_of(pod)) in batch:
                        pods.append(pod)
        return pods

    async def _common_labels(self, workload: Workload, known: Sequence[Object]) -> dict[str, str]:
        """Return the labels by which a workload's pods can be listed, if there are any."""
        if workload not in self._labels:
            controller = await self._controller(workload)
            self._labels[workload] = controllers.common_labels(controller) if controller else {}
        return {
            key: value
            for key, value in self._labels[workload].items()
            # A pod whose labels were edited keeps its owner for a moment.
            if value and all(meta.labels_of(pod).get(key) == value for pod in known)
        }

    async def _observe_nodes(self) -> None:
        self._unreachable, self.lacks_other_nodes = set(), True
        for node in (await self._api.list(resources.NODES)).items:
            taints = node["spec"].get("taints") or ()
            if meta.name_of(node) not in self._nodes:
                is_tainted = any(taint["effect"] != "PreferNoSchedule" for taint in taints)
                self.lacks_other_nodes &= is_tainted or bool(node["spec"].get("unschedulable"))
            elif (meta.get_condition(node, "Ready") or {}).get("status") == "Unknown":
                self._unreachable.add(meta.name_of(node))

    def is_selected(self, pod: Object) -> bool:
        return meta.uid_of(pod) in self._selected_uids

    def is_new(self, pod: Object) -> bool:
        """Return whether a pod was created after the first observation."""
        return meta.uid_of(pod) not in (self._first_uids or ())

    def is_lost(self, pod: Object) -> bool:
        """Return whether a pod's node has stopped reporting, so that no kubelet will terminate it."""
        return pod["spec"].get("nodeName") in self._unreachable

    async def root_of(self, workload: Workload) -> Workload:
        """Return the Deployment of a ReplicaSet, or else the workload itself."""
        if workload.resource is resources.REPLICA_SETS and workload not in self._roots:
            self._roots[workload] = controllers.deployment_of(workload, await self._controller(workload))
        return self._roots.get(workload, workload)

    async def node_of(self, pod: Object) -> Object | None:
        return await get_object(self._api, resources.NODES, pod["spec"]["nodeName"])

    async def dependent_pdb(self, pod: Object) -> str:
        """Return the name of a PDB of this pod that the pods on the other nodes do not satisfy, if any."""
        for pdb in await self._pdbs_of(pod):
            selector = controllers.selector_of_pdb(pdb)
            healthy = sum(
                controllers.is_ready(other) and other["spec"].get("nodeName") not in self._nodes
                for other in await self._unfinished_pods(meta.namespace_of(pod), label_selector=str(selector))
            )
            if healthy < pdb.get("status", {}).get("desiredHealthy", 0):
                return meta.name_of(pdb)
        return ""

    async def unevaluated_pdb(self, pod: Object) -> str:
        """Return why a pod's only PDB has no current status, if its eviction depends on that.

        The API would tell the client to try again in ten seconds, and all other pods would wait meanwhile.
        """
        pdbs = await self._pdbs_of(pod)
        if len(pdbs) != 1 or pod.get("status", {}).get("phase") == "Pending":
            return ""
        pdb = pdbs[0]
        is_exempt = pdb["spec"].get(
            "unhealthyPodEvictionPolicy"
        ) == "AlwaysAllow" and not controllers.is_ready(pod)
        if is_exempt or pdb.get("status", {}).get("observedGeneration", 0) >= pdb["metadata"].get(
            "generation", 0
        ):
            return ""
        detail = (meta.get_condition(pdb, "DisruptionAllowed") or {}).get("message")
        reason = f"the PodDisruptionBudget {meta.name_of(pdb)} has not been evaluated"
        return f"{reason}: {detail}" if detail else reason

    async def _pdbs_of(self, pod: Object) -> list[Object]:
        if (namespace := meta.namespace_of(pod)) not in self._pdbs:
            pdbs = await self._api.list(resources.POD_DISRUPTION_BUDGETS, namespace)
            self._pdbs[namespace] = controllers.PdbIndex(pdbs.items)
        return self._pdbs[namespace].covering(pod)

    async def _controller(self, workload: Workload) -> Object | None:
        if workload.resource is None:
            return None
        controller = await get_object(self._api, workload.resource, workload.name, workload.namespace)
        return controller if controller and meta.uid_of(controller) == workload.uid else None


async def get_object(
    api: rest.Client, resource: resources.GroupVersionResource, name: str, namespace: str = ""
) -> Object | None:
    """Raises: rest.Unavailable, api_errors.StatusError."""
    try:
        found: Object = await api.get(resource, name, namespace)
    except url_paths.InvalidPath:  # An owner reference can have any name.
        return None
    except api_errors.StatusError as error:
        if api_errors.is_not_found(error):
            return None
        raise
    return found
