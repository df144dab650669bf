"""The Node object, its Lease and its CSINode."""

from typing import Any

from control_plane.api import resources
from tests.parity.kubelet.scenarios import NODE, container
from tests.parity.kubelet_node.session import Session

_SETTINGS = {
    "localStorageCapacityIsolation": True,
    "kubeReserved": {"cpu": "250m", "memory": "1G", "ephemeral-storage": "10Mi", "pid": "100"},
    "systemReserved": {"cpu": "1", "memory": "500Mi"},
    "evictionHard": {"memory.available": "0.7%", "nodefs.available": "10Mi"},
    "podsPerCore": 2,
    "providerID": "scripted://node",
    "registerWithTaints": [{"key": "example.test/new", "effect": "PreferNoSchedule"}],
}
#: Others add these to a node's capacity. Koordinator's names are like the second one.
_FOREIGN_RESOURCES = {"example.test/dongle": "2", "kubernetes.io/batch-cpu": "4000"}
_COMPARED = (
    "addresses",
    "capacity",
    "allocatable",
    "daemonEndpoints",
    "features",
    "runtimeHandlers",
    "images",
)


def _describe_node(session: Session) -> dict[str, Any]:
    metadata, status = session.node["metadata"], session.node["status"]
    return {
        "labels": metadata["labels"],
        "annotations": metadata.get("annotations"),
        "spec": session.node["spec"],
        "conditions": {item["type"]: session.condition(item["type"]) for item in status["conditions"]},
        "runtime": status["nodeInfo"]["containerRuntimeVersion"],
        **{field: status.get(field) for field in _COMPARED},
    }


async def registration(session: Session) -> None:
    async def patch(body: dict[str, Any], subresource: str = "") -> None:
        await session.client.patch(resources.NODES, NODE, body, subresource=subresource)

    async def lease() -> list[Any]:
        leases = await session.client.list(resources.LEASES, "kube-node-lease")
        specs = (item["spec"] for item in leases.items)
        return [(spec["holderIdentity"], spec["leaseDurationSeconds"]) for spec in specs]

    await session.start_kubelet(**_SETTINGS)
    await session.record("registered", lambda: _describe_node(session))
    await session.until(lease)
    await session.record("lease", lease, 0)

    await patch({"status": {"capacity": _FOREIGN_RESOURCES}}, "status")
    await patch({"metadata": {"labels": {"kubernetes.io/os": None}}, "spec": {"unschedulable": True}})
    await session.until(lambda: "example.test/dongle" in session.node["status"]["allocatable"])
    await session.record("changed by others", lambda: _describe_node(session))
    for count in ("2", "1"):
        limits = {"example.test/dongle": count}
        await session.run_pod(f"dongles-{count}", containers=[container(resources={"limits": limits})])
    await session.record("dongles", lambda: [session.status(f"dongles-{count}") for count in "21"])
    await session.delete_pod("dongles-2")

    await patch({"status": {"capacity": dict.fromkeys(_FOREIGN_RESOURCES)}}, "status")
    await session.until(lambda: "example.test/dongle" not in session.node["status"]["allocatable"])
    await session.stop_kubelet()
    stale = {"capacity": {"hugepages-1Gi": "2Gi"}, "allocatable": {"kubernetes.io/batch-cpu": None}}
    await patch({"status": stale}, "status")
    await patch({"metadata": {"labels": {"kubernetes.io/hostname": "other"}, "annotations": None}})
    await session.start_kubelet(nodeStatusMaxImages=0, maxPods=7)
    await session.record("restarted", lambda: _describe_node(session))

    session.runtime.network_message = "no network configuration"
    await session.until(lambda: session.condition("Ready").startswith("False"))
    await session.record("without network", lambda: session.condition("Ready"))
