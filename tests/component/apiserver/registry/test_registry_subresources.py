"""Subresources and actions: binding, eviction, scale, namespace finalization, approval, reviews."""

import pytest

from control_plane.api import scheme
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from tests.component.apiserver.registry.registry_api import Api, pod, run


def binding(name: str, node: str) -> Object:
    return {"metadata": {"name": name}, "target": {"kind": "Node", "name": node}}


async def test_pod_can_be_bound_only_once(api: Api) -> None:
    await api.create("pods", pod("p"))
    await api.create_subresource("pods", "binding", "p", binding("p", "n1"))
    bound = await api.get("pods", "p")
    assert bound["spec"]["nodeName"] == "n1"
    assert bound["metadata"]["generation"] == 1
    condition = bound["status"]["conditions"][0]
    assert (condition["type"], condition["status"]) == ("PodScheduled", "True")
    with pytest.raises(StatusError) as caught:
        await api.create_subresource("pods", "binding", "p", binding("p", "n2"))
    assert (caught.value.code, caught.value.message) == (
        409,
        'Operation cannot be fulfilled on pods/binding "p": pod p is already assigned to node "n1"',
    )
    with pytest.raises(StatusError) as raised:
        await api.create_subresource("pods", "binding", "p", binding("p", ""))
    assert (raised.value.code, raised.value.message) == (500, "target.name: Required value")


async def test_binding_copies_labels_and_clears_nominated_node_name(api: Api) -> None:
    await api.create("pods", pod("p"))
    await api.patch("pods", "p", {"status": {"nominatedNodeName": "n2"}}, subresource="status")
    zone = {"name": "p", "labels": {"app": "b", "topology.kubernetes.io/zone": "z"}}
    await api.create_subresource("pods", "binding", "p", {**binding("p", "n1"), "metadata": zone})
    bound = await api.get("pods", "p")
    assert "nominatedNodeName" not in bound["status"]
    assert bound["metadata"]["labels"] == zone["labels"]


async def test_pod_with_scheduling_gates_cannot_be_bound(api: Api) -> None:
    created = await api.create("pods", pod("p", schedulingGates=[{"name": "example.com/wait"}]))
    assert created["status"]["conditions"][0]["reason"] == "SchedulingGated"
    with pytest.raises(StatusError, match=r"non-empty .spec.schedulingGates"):
        await api.create_subresource("pods", "binding", "p", binding("p", "n1"))


async def test_eviction_respects_pdb(api: Api) -> None:
    for name in ("p", "q"):
        await api.create("pods", pod(name, nodeName="n"))
        await run(api, name)
    pdb: Object = {
        "metadata": {"name": "b"},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}},
    }
    await api.create("poddisruptionbudgets", pdb)
    with pytest.raises(StatusError) as caught:
        await api.create_subresource("pods", "eviction", "p", {"metadata": {"name": "p"}})
    assert caught.value.code == 429
    assert caught.value.message == "Cannot evict pod as it would violate the pod's disruption budget."
    status = {"observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1}
    await api.patch("poddisruptionbudgets", "b", {"status": status}, subresource="status")
    await api.create_subresource("pods", "eviction", "p", {"metadata": {"name": "p"}}, dry_run=True)
    assert "deletionTimestamp" not in (await api.get("pods", "p"))["metadata"]
    response = await api.create_subresource("pods", "eviction", "p", {"metadata": {"name": "p"}})
    assert response["status"] == "Success"
    evicted = await api.get("pods", "p")
    assert evicted["metadata"]["deletionTimestamp"]
    reasons = {condition["type"]: condition.get("reason") for condition in evicted["status"]["conditions"]}
    assert reasons["DisruptionTarget"] == "EvictionByEvictionAPI"
    pdb_status = (await api.get("poddisruptionbudgets", "b"))["status"]
    assert (pdb_status["disruptionsAllowed"], list(pdb_status["disruptedPods"])) == (0, ["p"])
    with pytest.raises(StatusError) as caught:
        await api.create_subresource("pods", "eviction", "q", {"metadata": {"name": "q"}})
    assert caught.value.details["causes"] == [
        {
            "reason": "DisruptionBudget",
            "message": "The disruption budget b does not allow evicting pods currently",
        }
    ]


async def test_scale_subresource_reads_and_sets_replicas(api: Api) -> None:
    deployment: Object = {
        "metadata": {"name": "d"},
        "spec": {
            "selector": {"matchLabels": {"app": "a"}},
            "template": {
                "metadata": {"labels": {"app": "a"}},
                "spec": {"containers": [{"name": "c", "image": "a:1"}]},
            },
        },
    }
    await api.create("deployments", deployment)
    scale = await api.get("deployments", "d", subresource="scale")
    assert (scale["kind"], scale["spec"], scale["status"]) == (
        "Scale",
        {"replicas": 1},
        {"replicas": 0, "selector": "app=a"},
    )
    scaled = await api.patch("deployments", "d", {"spec": {"replicas": 4}}, subresource="scale")
    assert scaled["spec"] == {"replicas": 4}
    stored = await api.get("deployments", "d")
    assert (stored["spec"]["replicas"], stored["metadata"]["generation"]) == (4, 2)
    with pytest.raises(StatusError, match="must be greater than or equal to 0"):
        await api.patch("deployments", "d", {"spec": {"replicas": -1}}, subresource="scale")


async def test_namespace_is_deleted_after_finalize(api: Api) -> None:
    created = await api.create("namespaces", {"metadata": {"name": "x"}}, "")
    assert created["spec"]["finalizers"] == ["kubernetes"]
    assert created["metadata"]["labels"] == {"kubernetes.io/metadata.name": "x"}
    terminating, is_deleted = await api.delete("namespaces", "x", "")
    assert (is_deleted, terminating["status"]["phase"]) == (False, "Terminating")
    finalize = api.registry("namespaces", "finalize")

    async def release(old: Object | None) -> Object:
        assert old is not None
        return {**old, "spec": {"finalizers": []}}

    async def admit(new: Object | None, old: Object | None) -> None:
        return None

    await finalize.update(api.context(), "", "x", release, admit)
    assert not await api.exists("namespaces", "x", "")


async def test_ephemeral_containers_cannot_be_removed(api: Api) -> None:
    await api.create("pods", pod("p"))
    debug = {"name": "debug", "image": "busybox:1"}
    changes = {"spec": {"ephemeralContainers": [debug], "hostname": "ignored"}}
    changed = await api.patch("pods", "p", changes, subresource="ephemeralcontainers")
    assert changed["spec"]["ephemeralContainers"][0]["name"] == "debug"
    assert "hostname" not in changed["spec"]
    for empty in ([], None):
        removal: Object = {"spec": {"ephemeralContainers": empty}}
        with pytest.raises(StatusError, match="may not be removed"):
            await api.patch("pods", "p", removal, subresource="ephemeralcontainers")


async def test_csinode_status_update_does_not_change_labels(api: Api) -> None:
    created = await api.create("csinodes", {"metadata": {"name": "n"}, "spec": {"drivers": []}}, "")
    changes: Object = {"metadata": {"labels": {"a": "b"}}}
    changed = await api.patch("csinodes", "n", changes, "", subresource="status")
    assert changed["metadata"].get("labels") == created["metadata"].get("labels")


async def test_job_selector_uses_controller_uid(api: Api) -> None:
    job: Object = {
        "metadata": {"name": "j"},
        "spec": {
            "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "a:1"}]}}
        },
    }
    created = await api.create("jobs", job)
    uid = created["metadata"]["uid"]
    assert created["spec"]["selector"] == {"matchLabels": {"batch.kubernetes.io/controller-uid": uid}}
    assert created["spec"]["template"]["metadata"]["labels"] == {
        "controller-uid": uid,
        "batch.kubernetes.io/controller-uid": uid,
        "job-name": "j",
        "batch.kubernetes.io/job-name": "j",
    }


async def test_every_served_resource_has_a_registry(api: Api) -> None:
    streaming = {"attach", "exec", "log", "portforward", "proxy"}
    missing = [
        (resource.group, resource.resource, name)
        for resource in scheme.RESOURCES
        for name in ("", *(item.name for item in resource.subresources))
        if name not in streaming
        and resource.resource != "componentstatuses"
        and api.registries.lookup_registry(resource.group, resource.version, resource.resource, name) is None
    ]
    assert missing == []


async def test_self_subject_review_returns_caller_identity(api: Api) -> None:
    review = await api.create("selfsubjectreviews", {}, "", group="authentication.k8s.io")
    assert review["status"]["userInfo"] == {"username": "alice", "groups": ["staff"]}
