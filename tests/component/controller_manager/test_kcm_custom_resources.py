"""How the garbage collector and the namespace controller handle custom resources."""

from typing import Any

from control_plane.api.meta import Object, is_condition_true, uid_of
from control_plane.api.resources import (
    CONFIG_MAPS,
    NAMESPACES,
    POD_DISRUPTION_BUDGETS,
    PODS,
    GroupVersionResource,
)
from tests.component.apiserver.apiextensions import crds
from tests.component.controller_manager.manager import Cluster
from tests.component.controller_manager.objects import CRDS


async def create_crd(cluster: Cluster, **version: Any) -> GroupVersionResource:
    crd = crds.crd(crds.crd_version(**version), crds.crd_version("v1beta1", storage=False))
    await cluster.client.create(CRDS, crd)
    name = crd["metadata"]["name"]
    await cluster.wait_for_object(CRDS, name, lambda obj: is_condition_true(obj, "Established"))
    return GroupVersionResource(crd["spec"]["group"], "v1", "crontabs", "CronTab", True)


def crontab(resource: GroupVersionResource, name: str, namespace: str = "default") -> Object:
    obj: Object = crds.crontab(name, f"{resource.group}/v1")
    obj["metadata"]["namespace"] = namespace
    return obj


def owner_references(owner: Object, version: str = "") -> list[dict[str, Any]]:
    return [
        {
            "apiVersion": version or owner["apiVersion"],
            "kind": owner["kind"],
            "name": owner["metadata"]["name"],
            "uid": uid_of(owner),
            "blockOwnerDeletion": True,
        }
    ]


async def test_garbage_collector_handles_custom_resource_owners_and_dependents(cluster: Cluster) -> None:
    resource = await create_crd(cluster)
    parent = await cluster.client.create(resource, crontab(resource, "parent"))
    child = crontab(resource, "child")
    child["metadata"]["ownerReferences"] = owner_references(parent, f"{resource.group}/v1beta1")
    child = await cluster.client.create(resource, child)
    config = {
        "metadata": {"name": "of-child", "namespace": "default", "ownerReferences": owner_references(child)}
    }
    await cluster.client.create(CONFIG_MAPS, config)
    await cluster.client.delete(resource, "parent", "default", propagation_policy="Background")
    await cluster.wait_until_deleted(resource, "child")
    await cluster.wait_until_deleted(CONFIG_MAPS, "of-child")
    parent = await cluster.client.create(resource, crontab(resource, "front"))
    config = {
        "metadata": {"name": "of-front", "namespace": "default", "ownerReferences": owner_references(parent)}
    }
    await cluster.client.create(CONFIG_MAPS, config)
    await cluster.client.delete(resource, "front", "default", propagation_policy="Foreground")
    await cluster.wait_until_deleted(resource, "front")
    assert await cluster.find(CONFIG_MAPS, "of-front") is None


async def test_namespace_deletion_removes_custom_resources(cluster: Cluster) -> None:
    resource = await create_crd(cluster)
    await cluster.client.create(NAMESPACES, {"metadata": {"name": "custom"}})
    await cluster.client.create(resource, crontab(resource, "a", "custom"))
    await cluster.client.delete(NAMESPACES, "custom")
    await cluster.wait_until_deleted(NAMESPACES, "custom")
    assert await cluster.find(resource, "a", "custom") is None


async def test_pdb_counts_expected_pods_from_custom_resource_scale(cluster: Cluster) -> None:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    resource = await create_crd(cluster, subresources={"scale": scale})
    owner = crontab(resource, "scaled")
    owner["spec"]["replicas"] = 4
    owner = await cluster.client.create(resource, owner)
    reference = [{**owner_references(owner)[0], "controller": True}]
    metadata = {"name": "of-scaled", "namespace": "default", "labels": {"of": "scaled"}}
    containers = [{"name": "c", "image": "x:1"}]
    pod = {"metadata": {**metadata, "ownerReferences": reference}, "spec": {"containers": containers}}
    await cluster.client.create(PODS, pod)
    spec = {"maxUnavailable": 1, "selector": {"matchLabels": {"of": "scaled"}}}
    pdb = {"metadata": {"name": "scaled", "namespace": "default"}, "spec": spec}
    await cluster.client.create(POD_DISRUPTION_BUDGETS, pdb)
    synced_pdb = await cluster.wait_for_object(
        POD_DISRUPTION_BUDGETS, "scaled", lambda obj: (obj.get("status") or {}).get("expectedPods")
    )
    assert (synced_pdb["status"]["expectedPods"], synced_pdb["status"]["desiredHealthy"]) == (4, 3)
