"""Small cases in which the controllers behave like upstream's."""

import copy

import pytest

from control_plane.api.meta import annotations_of, is_condition_true, uid_of
from control_plane.api.resources import (
    CLUSTER_ROLES,
    CONFIG_MAPS,
    CONTROLLER_REVISIONS,
    DAEMON_SETS,
    DEPLOYMENTS,
    EVENTS,
    JOBS,
    LEASES,
    NAMESPACES,
    NODES,
    PODS,
    REPLICA_SETS,
    STATEFUL_SETS,
    GroupVersionResource,
)
from tests.component.controller_manager.manager import Cluster
from tests.component.controller_manager.objects import job, status_count, workload

REVISION = "deployment.kubernetes.io/revision"


@pytest.mark.parametrize(
    ("resource", "history"),
    [
        pytest.param(DEPLOYMENTS, REPLICA_SETS, id="Deployment"),
        pytest.param(STATEFUL_SETS, CONTROLLER_REVISIONS, id="StatefulSet"),
        pytest.param(DAEMON_SETS, CONTROLLER_REVISIONS, id="DaemonSet"),
    ],
)
async def test_adding_empty_values_to_pod_template_triggers_no_rollout(
    cluster: Cluster, resource: GroupVersionResource, history: GroupVersionResource
) -> None:
    name = f"lamp-{resource.resource}"
    body = workload(resource.kind, name)
    container = body["spec"]["template"]["spec"]["containers"][0]
    container["env"] = [{"name": "MODE"}]
    await cluster.client.create(resource, copy.deepcopy(body))
    current = await cluster.wait_for_object(
        resource, name, lambda obj: status_count(obj, "observedGeneration") == 1
    )
    container["env"] = [{"name": "MODE", "value": ""}]
    container |= {"volumeMounts": [], "tty": False}
    body["spec"]["template"]["spec"] |= {"volumes": [], "hostNetwork": False}
    if resource is DEPLOYMENTS:
        current = await cluster.wait_for_object(
            resource, name, lambda obj: annotations_of(obj).get(REVISION) == "1"
        )
        body["metadata"]["annotations"] = dict(annotations_of(current))
    written = await cluster.client.update(resource, body)
    assert written["metadata"]["generation"] == 1
    assert written["spec"] == current["spec"]
    await cluster.count(history, 1, f"app={name}")


@pytest.mark.parametrize("resource", [STATEFUL_SETS, DAEMON_SETS], ids=lambda resource: resource.kind)
async def test_recreated_workload_adopts_its_orphaned_pods(
    cluster: Cluster, resource: GroupVersionResource
) -> None:
    """This is how a database's volumeClaimTemplates are changed without downtime."""
    name = f"tide-{resource.resource}"
    body = workload(resource.kind, name)
    if resource is DAEMON_SETS:
        await cluster.client.create(NODES, {"metadata": {"name": "t1", "labels": {"tide": "yes"}}})
        body["spec"]["template"]["spec"]["nodeSelector"] = {"tide": "yes"}
    ready = "readyReplicas" if resource is STATEFUL_SETS else "numberReady"
    first = await cluster.client.create(resource, copy.deepcopy(body))
    await cluster.wait_for_object(resource, name, lambda obj: status_count(obj, ready) == 1)
    [pod] = await cluster.objects(PODS, f"app={name}")
    await cluster.client.delete(resource, name, "default", propagation_policy="Orphan")
    await cluster.wait_until_deleted(resource, name)
    second = await cluster.client.create(resource, body)
    await cluster.wait_for_object(resource, name, lambda obj: status_count(obj, ready) == 1)
    [revision] = await cluster.objects(CONTROLLER_REVISIONS, f"app={name}")
    [adopted] = await cluster.objects(PODS, f"app={name}")
    assert uid_of(adopted) == uid_of(pod)
    assert {item["metadata"]["ownerReferences"][0]["uid"] for item in (adopted, revision)} == {uid_of(second)}
    assert uid_of(first) != uid_of(second)


async def test_pods_stopped_by_job_success_policy_do_not_count_as_failed(cluster: Cluster) -> None:
    policy = {"rules": [{"succeededIndexes": "0"}]}
    body = job("vote", "x:1", completionMode="Indexed", completions=3, parallelism=3, successPolicy=policy)
    await cluster.client.create(JOBS, body)
    await cluster.wait_for_object(JOBS, "vote", lambda obj: status_count(obj, "ready") == 3)
    [first] = await cluster.objects(PODS, "app=vote,batch.kubernetes.io/job-completion-index=0")
    succeeded = {"status": {"phase": "Succeeded"}}
    await cluster.client.patch(PODS, first["metadata"]["name"], succeeded, "default", subresource="status")
    completed_job = await cluster.wait_for_object(
        JOBS, "vote", lambda obj: is_condition_true(obj, "Complete")
    )
    assert (status_count(completed_job, "succeeded"), completed_job["status"].get("failed")) == (1, None)


async def test_cross_namespace_owner_reference_is_treated_as_absent(cluster: Cluster) -> None:
    await cluster.client.create(NAMESPACES, {"metadata": {"name": "north"}})
    parent = {"metadata": {"name": "parent", "namespace": "north"}}
    uid = uid_of(await cluster.client.create(CONFIG_MAPS, parent))
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "parent", "uid": uid}
    child = {"metadata": {"name": "child", "namespace": "default", "ownerReferences": [reference]}}
    await cluster.client.create(CONFIG_MAPS, child)
    await cluster.wait_until_deleted(CONFIG_MAPS, "child")

    async def has_event() -> bool:
        return any(
            event.get("reason") == "OwnerRefInvalidNamespace" for event in await cluster.objects(EVENTS)
        )

    await cluster.eventually(has_event, "the event")
    assert await cluster.find(CONFIG_MAPS, "parent", "north") is not None


async def test_node_lease_is_deleted_with_node(cluster: Cluster) -> None:
    node = await cluster.client.create(NODES, {"metadata": {"name": "leaving"}})
    reference = {"apiVersion": "v1", "kind": "Node", "name": "leaving", "uid": uid_of(node)}
    meta = {"name": "leaving", "namespace": "kube-node-lease", "ownerReferences": [reference]}
    await cluster.client.create(LEASES, {"metadata": meta, "spec": {"holderIdentity": "leaving"}})
    await cluster.client.delete(NODES, "leaving")
    await cluster.wait_until_deleted(LEASES, "leaving", "kube-node-lease")


async def test_aggregated_cluster_role_keeps_own_rules_until_selector_matches(cluster: Cluster) -> None:
    async def create(name: str, verb: str, *, selects: str = "", labelled: str = "") -> None:
        role = {
            "metadata": {"name": name, "labels": {"part-of": labelled}},
            "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": [verb]}],
        }
        if selects:
            role["aggregationRule"] = {"clusterRoleSelectors": [{"matchLabels": {"part-of": selects}}]}
        await cluster.client.create(CLUSTER_ROLES, role)

    async def wait_for_values(name: str, *verbs: str) -> None:
        def has_verbs(role) -> bool:
            return tuple(rule["verbs"][0] for rule in role.get("rules") or ()) == verbs

        await cluster.wait_for_object(CLUSTER_ROLES, name, has_verbs, namespace="")

    await create("alone", "get", selects="alone")
    await create("joined", "get", selects="joined")
    await create("part", "list", labelled="joined")
    await wait_for_values("joined", "list")
    await cluster.client.delete(CLUSTER_ROLES, "part")
    await wait_for_values("joined")
    await wait_for_values("alone", "get")
