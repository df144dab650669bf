"""Asks the scheduler's filters which pods of a snapshot would get no node."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import requirements, scheduler_filters
from kubeforge.effects.pods import Fate
from kubeforge.effects.snapshot import Snapshot
from kubeforge.workloads import controllers


def unschedulable_pods(
    cluster: Snapshot,
    nodes: Mapping[str, Object],
    pods: Sequence[Object],
    fates: Iterable[Fate],
    *,
    evicted: Collection[str] = (),
    probed: Collection[str] = (),
    drained: Collection[str] = (),
) -> dict[str, str]:
    """Return why some of the pods with the UIDs in the last arguments would get none of the nodes.

    Their `fates` have the pods that replace them.

    Raises: errors.VerifyError if the simulation fails.
    """
    if not (asked := {*evicted, *probed, *drained}):
        return {}
    request = {
        "nodes": list(nodes.values()),
        "pods": pods,
        "replacements": [_replacement(fate, cluster) for fate in fates if meta.uid_of(fate.pod) in asked],
        "claims": cluster.all("PersistentVolumeClaim"),
        "volumes": cluster.all("PersistentVolume"),
        "namespaces": {meta.name_of(item): meta.labels_of(item) for item in cluster.all("Namespace")},
        "evicted": list(evicted),
        "probed": list(probed),
        "drained": list(drained),
    }
    return scheduler_filters.run(**request)


def _replacement(fate: Fate, cluster: Snapshot) -> Object:
    """Return the next pod without the PVCs that have no volume yet, and tied to its node if it has one."""
    pod, bound = fate.next_pod, requirements.bound_volumes(fate.next_pod, cluster)
    spec = dict(pod["spec"])
    spec["volumes"] = [
        volume
        for volume in spec.get("volumes") or ()
        if "persistentVolumeClaim" not in volume or volume["persistentVolumeClaim"]["claimName"] in bound
    ]
    if node := fate.pinned_node or (fate.pod["spec"]["nodeName"] if controllers.is_daemon(pod) else ""):
        term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
        required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
        # Whether its node's taints keep it away has been checked without the scheduler.
        spec |= {"affinity": {"nodeAffinity": required}, "tolerations": [{"operator": "Exists"}]}
    return pod | {"spec": spec}
