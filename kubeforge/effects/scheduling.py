"""Asks the scheduler's filters which pods of a snapshot would get no node."""

from collections.abc import Collection, Mapping, Sequence

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge.effects import scheduler_filters
from kubeforge.effects.snapshot import Snapshot


def unschedulable_pods(
    cluster: Snapshot,
    nodes: Mapping[str, Object],
    pods: Sequence[Object],
    *,
    evicted: Collection[str] = (),
    probed: Collection[str] = (),
    drained: Collection[str] = (),
) -> dict[str, str]:
    """Return why some of the pods with the UIDs in the last arguments would get none of the nodes.

    Raises: errors.VerifyError if the simulation fails.
    """
    if not evicted and not probed and not drained:
        return {}
    request = {
        "nodes": list(nodes.values()),
        "pods": pods,
        "claims": cluster.all("PersistentVolumeClaim"),
        "volumes": cluster.all("PersistentVolume"),
        "namespaces": {meta.name_of(item): meta.labels_of(item) for item in cluster.all("Namespace")},
        "evicted": list(evicted),
        "probed": list(probed),
        "drained": list(drained),
    }
    return scheduler_filters.run(**request)
