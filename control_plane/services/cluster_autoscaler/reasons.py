"""Explains, node by node, why pods are pending.

Run it as ``python -m control_plane.services.cluster_autoscaler.reasons KUBECONFIG``. It answers each input
line with one line, computed from informer caches. Every failing scheduler filter is reported, not only the
first.
"""

import asyncio
import sys
from collections.abc import Mapping, Sequence

import msgspec

from control_plane.api import v1
from control_plane.api.meta import labels_of, name_of
from control_plane.api.resources import NAMESPACES, NODES, PODS
from control_plane.client.config import ConfigError, load_kubeconfig
from control_plane.client.informer import Informer, SharedInformerFactory
from control_plane.client.rest import Client
from control_plane.scheduler.pod_info import parse
from control_plane.scheduler.volume_binder import VolumeBinder
from control_plane.services.cluster_autoscaler.messages import Reasons
from control_plane.services.cluster_autoscaler.simulation import Cluster, Simulation

_SYNC_SECONDS = 20.0
_MAX_PODS = 200
"""The maximum number of pods to explain. A longer list would not be read."""


def unschedulable_pods(pods: Sequence[v1.Pod]) -> list[v1.Pod]:
    """Pods that the scheduler has found no node for, the oldest first."""
    pending_pods = [
        pod
        for pod in pods
        if not pod["spec"].get("nodeName")
        and (pod.get("status") or {}).get("phase", "Pending") == "Pending"
        and "deletionTimestamp" not in pod["metadata"]
    ]
    return sorted(pending_pods, key=lambda pod: str(pod["metadata"].get("creationTimestamp")))[:_MAX_PODS]


def explain_pending_pods(cluster: Cluster) -> Reasons:
    """Returns why each pending pod does not fit each node."""
    simulation = Simulation(cluster)
    cluster_wide: dict[str, str] = {}
    nodes: dict[str, dict[str, tuple[str, ...]]] = {}
    for pod in unschedulable_pods(cluster.pods):
        info = parse(pod)
        if problem := simulation.unschedulable_reason(info):
            cluster_wide[info.uid] = problem
        else:
            nodes[info.uid] = simulation.filter_failures_by_node(info)
    return Reasons(everywhere=cluster_wide, nodes=nodes)


async def serve(kubeconfig: str) -> None:
    """Runs until standard input ends."""
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    try:
        async with Client(load_kubeconfig(kubeconfig), user_agent="kubeforge-dashboard") as client:
            informers = SharedInformerFactory(client)
            nodes: Informer[v1.Node] = informers.informer(NODES)
            namespaces = informers.informer(NAMESPACES)
            pods: Informer[v1.Pod] = informers.informer(
                PODS, field_selector="status.phase!=Succeeded,status.phase!=Failed"
            )
            volumes = VolumeBinder(client, informers, lambda _: None)

            def namespace_labels(name: str) -> Mapping[str, str]:
                return labels_of(namespaces.lister.get(name) or {})

            async with asyncio.TaskGroup() as group:
                task = group.create_task(informers.run(), name="informers")
                while await reader.readline():
                    await informers.wait_for_sync(_SYNC_SECONDS)
                    explanations = explain_pending_pods(
                        Cluster(
                            nodes=sorted(nodes.lister.list(), key=name_of),
                            pods=pods.lister.list(),
                            volumes=volumes.volume_cache,
                            namespace_labels=namespace_labels,
                        )
                    )
                    sys.stdout.buffer.write(msgspec.json.encode(explanations) + b"\n")
                    sys.stdout.buffer.flush()
                task.cancel()
    finally:
        transport.close()


if __name__ == "__main__":
    try:
        asyncio.run(serve(sys.argv[1]))
    except ConfigError as error:
        sys.exit(str(error))
