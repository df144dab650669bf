"""A cluster that was without power for an hour loses no pod, in whichever order its machines went down."""

from datetime import UTC, datetime, timedelta

from control_plane.api.meta import format_time, is_deleting, name_of
from control_plane.api.resources import NODES, PODS, SERVICE_ACCOUNTS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.component.controller_manager.manager import Cluster, Manager

UNREACHABLE = "node.kubernetes.io/unreachable"
#: The Ready condition that the controller manager finds, and whether the node was tainted before the cut.
NODES_AT_STARTUP = {
    "down-first-up-first": ("True", True),
    "down-first-up-last": ("Unknown", True),
    "down-last": ("True", False),
    "reporting-not-ready": ("False", True),
}


def ready(status, when):
    return {"conditions": [{"type": "Ready", "status": status, "lastHeartbeatTime": when}]}


async def create_pod(client, name, node, scheduled_at):
    spec = {"nodeName": node, "containers": [{"name": "c", "image": "i"}]}
    await client.create(PODS, {"metadata": {"name": name}, "spec": spec}, "default")
    scheduled = {"type": "PodScheduled", "status": "True", "lastTransitionTime": scheduled_at}
    await client.patch(PODS, name, {"status": {"conditions": [scheduled]}}, "default", subresource="status")


async def test_no_pod_is_evicted_after_a_power_cut(launch, tmp_path):
    server = launch()
    manager = Manager(server, tmp_path)
    cut_at = format_time(datetime.now(UTC) - timedelta(hours=1))
    async with Client(load_kubeconfig(str(server.kubeconfig())), "test") as client:
        cluster = Cluster(client, manager)
        await client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "default")
        for name, (status, is_tainted) in NODES_AT_STARTUP.items():
            taints = [{"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": cut_at}] if is_tainted else []
            node = {"metadata": {"name": name}, "spec": {"taints": taints}, "status": ready(status, cut_at)}
            await client.create(NODES, node)
            await create_pod(client, name, name, cut_at)
        drained = {"taints": [{"key": "drained", "effect": "NoExecute"}]}
        await client.create(NODES, {"metadata": {"name": "drained"}, "spec": drained})
        manager.start("--leader-elect=false")
        try:
            # The first eviction proves that the controller runs, and the second that it has seen every pod.
            for name in ("witness-1", "witness-2"):
                await create_pod(client, name, "drained", cut_at)
                await cluster.wait_for_object(PODS, name, is_deleting)
            for name in NODES_AT_STARTUP:
                status = ready("True", format_time(datetime.now(UTC)))
                await client.patch(NODES, name, {"status": status}, subresource="status")
                await cluster.wait_for_object(NODES, name, lambda node: not node["spec"].get("taints"))
            survivors = {name_of(pod) for pod in await cluster.objects(PODS) if not is_deleting(pod)}
            assert survivors == set(NODES_AT_STARTUP)
        finally:
            manager.stop()
