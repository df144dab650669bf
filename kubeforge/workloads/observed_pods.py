"""Reads the pods that the eviction loop decides about, with their controllers. It changes nothing."""

from collections.abc import Collection

from control_plane.api import errors as api_errors
from control_plane.api import meta, resources, url_paths
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge.workloads import controllers
from kubeforge.workloads.controllers import Replicas, Workload


class Observer:
    """Observes the pods on `nodes`, or else on all nodes, and the other pods of their workloads.

    Its coroutines raise rest.Unavailable and api_errors.StatusError.
    """

    def __init__(self, api: rest.Client, nodes: Collection[str]) -> None:
        self._api, self._nodes = api, nodes
        self._roots: dict[Workload, Workload] = {}
        self._pods: list[Object] = []
        self._pdbs: dict[str, list[Object]] = {}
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
            namespaces = {workload.namespace for workload in others}
            for name in self._nodes:
                here = (await self._api.list(resources.PODS, field_selector=f"spec.nodeName={name}")).items
                namespaces.update(map(meta.namespace_of, filter(is_selected, here)))
        else:
            namespaces = {""}
        self._pods = [
            pod
            for namespace in sorted(namespaces)
            for pod in (await self._api.list(resources.PODS, namespace)).items
            if not controllers.is_finished(pod) and not controllers.is_static(pod)
        ]
        if self._first_uids is None:
            self._first_uids = set(map(meta.uid_of, self._pods))
        self._selected_uids = set(map(meta.uid_of, filter(is_selected, self._pods)))
        by_workload: dict[Workload, list[Object]] = {workload: [] for workload in others}
        for pod in self._pods:
            # Until the node controller gets to them, the pods of an unreachable node still look ready.
            observed = pod | {"status": {}} if self.is_lost(pod) else pod
            by_workload.setdefault(await self.root_of(controllers.workload_of(pod)), []).append(observed)
        return [
            Replicas(workload, await self._controller(workload), pods)
            for workload, pods in sorted(by_workload.items())
            if workload in others or any(map(self.is_selected, pods))
        ]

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
        elsewhere = [other for other in self._pods if other["spec"].get("nodeName") not in self._nodes]
        for pdb in await self._pdbs_of(pod):
            healthy = sum(
                controllers.is_ready(other) and controllers.is_covered_by(other, pdb) for other in elsewhere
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
            self._pdbs[namespace] = (await self._api.list(resources.POD_DISRUPTION_BUDGETS, namespace)).items
        return [pdb for pdb in self._pdbs[namespace] if controllers.is_covered_by(pod, pdb)]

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
