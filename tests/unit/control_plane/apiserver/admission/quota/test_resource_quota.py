"""ResourceQuotas reject excess usage, reserve usage within the limit, and release it."""

import asyncio
from typing import Any, cast
from unittest import mock

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import format_time
from control_plane.apiserver.admission import objects
from control_plane.apiserver.admission.plugins import resource_quota
from control_plane.apiserver.admission.quota import status, usage
from control_plane.apiserver.storage.interface import Store
from tests.support import builders
from tests.unit.control_plane.apiserver.admission.chain_server import Server, admission_attributes


def pod(name: str, cpu: str = "", **spec: Any) -> dict[str, Any]:
    containers = [builders.container(requests={"cpu": cpu} if cpu else None)]
    return builders.pod(name, "shop", **{"containers": containers, **spec})


def quota(hard: dict[str, str], name: str = "q", **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": {"hard": hard, **spec}}


async def create(server: Server, resource: str, obj: dict[str, Any], **extra: Any) -> None:
    await server.send("CREATE", resource, obj, **extra)
    server.store.put(resource, obj)


async def test_request_exceeding_quota_is_rejected(server: Server) -> None:
    server.store.put("resourcequotas", quota({"pods": "2", "requests.cpu": "1"}))
    await create(server, "pods", pod("a", "400m"))
    await create(server, "pods", pod("b", "400m"))
    with pytest.raises(StatusError) as caught:
        await create(server, "pods", pod("c", "400m"))
    assert caught.value.message == (
        'pods "c" is forbidden: exceeded quota: q, requested: pods=1,requests.cpu=400m, '
        "used: pods=2,requests.cpu=800m, limited: pods=2,requests.cpu=1"
    )
    stored = server.store.get_object("resourcequotas", "shop", "q")
    assert stored["status"] == {
        "hard": {"pods": "2", "requests.cpu": "1"},
        "used": {"pods": "2", "requests.cpu": "800m"},
    }


async def test_pod_must_specify_resources_limited_by_quota(server: Server) -> None:
    server.store.put("resourcequotas", quota({"requests.cpu": "1", "limits.memory": "1Gi"}))
    with pytest.raises(StatusError) as caught:
        await create(server, "pods", pod("a"))
    assert caught.value.message == (
        'pods "a" is forbidden: failed quota: q: must specify limits.memory for: c; requests.cpu for: c'
    )


async def test_new_quota_counts_existing_objects(server: Server) -> None:
    server.store.put("configmaps", {"metadata": {"name": "a", "namespace": "shop"}})
    server.store.put("resourcequotas", quota({"count/configmaps": "2"}))
    await create(server, "configmaps", {"metadata": {"name": "b", "namespace": "shop"}})
    with pytest.raises(StatusError, match="requested: count/configmaps=1, used: count/configmaps=2"):
        await create(server, "configmaps", {"metadata": {"name": "c", "namespace": "shop"}})


async def test_dry_run_reserves_no_quota(server: Server) -> None:
    server.store.put("resourcequotas", quota({"pods": "1"}))
    await server.send("CREATE", "pods", pod("a"), dry_run=True)
    assert "status" not in server.store.get_object("resourcequotas", "shop", "q")


async def test_quota_scopes_select_pods(server: Server) -> None:
    server.store.put("resourcequotas", quota({"pods": "0"}, scopes=["BestEffort"]))
    await create(server, "pods", pod("burstable", "100m"))
    with pytest.raises(StatusError, match="exceeded quota"):
        await create(server, "pods", pod("best-effort"))


async def test_quota_recount_releases_usage_of_deleted_objects_when_idle(server: Server) -> None:
    store = cast(Store, server.store)
    server.store.put("resourcequotas", quota({"pods": "2"}))
    recount = status.QuotaStatusController(store, server.clock)
    await recount.recount_dirty_namespaces()
    assert server.store.get_object("resourcequotas", "shop", "q")["status"]["used"] == {"pods": "0"}
    for name in ("a", "b"):
        await create(server, "pods", pod(name))
    server.store.remove("pods", "shop", "a")
    await recount.recount_dirty_namespaces()
    assert server.store.get_object("resourcequotas", "shop", "q")["status"]["used"] == {"pods": "2"}
    await server.clock.advance(status.IDLE_SECONDS + 1)
    await recount.recount_dirty_namespaces()
    assert server.store.get_object("resourcequotas", "shop", "q")["status"]["used"] == {"pods": "1"}


async def test_new_quota_is_counted_immediately(server: Server) -> None:
    running = asyncio.create_task(status.QuotaStatusController(cast(Store, server.store), server.clock).run())
    server.store.put("resourcequotas", quota({"pods": "1"}))
    await server.clock.advance(0)
    running.cancel()
    await asyncio.wait([running])
    assert quota_used(server, "q") == {"pods": "0"}


async def test_first_quota_recount_keeps_pending_reservations(server: Server) -> None:
    server.store.put("resourcequotas", quota({"pods": "1"}))
    recount = status.QuotaStatusController(cast(Store, server.store), server.clock)
    await server.send("CREATE", "pods", pod("a"))
    await recount.recount_dirty_namespaces()
    with pytest.raises(StatusError, match="exceeded quota"):
        await server.send("CREATE", "pods", pod("b"))


async def test_quota_counts_object_stored_right_after_first_recount(server: Server) -> None:
    server.store.put("resourcequotas", quota({"pods": "1"}))
    recount = status.QuotaStatusController(cast(Store, server.store), server.clock)
    await recount.recount_dirty_namespaces()
    server.store.put("pods", pod("admitted-before"))
    await server.clock.advance(status.IDLE_SECONDS + 1)
    await recount.recount_dirty_namespaces()
    assert quota_used(server, "q") == {"pods": "1"}


async def usage_after_idle_recount(server: Server, recount: status.QuotaStatusController) -> dict[str, str]:
    await server.clock.advance(status.IDLE_SECONDS + 1)
    await recount.recount_dirty_namespaces()
    return quota_used(server, "q")


async def synced_quota_controller(server: Server) -> status.QuotaStatusController:
    server.store.put("resourcequotas", quota({"pods": "1"}))
    recount = status.QuotaStatusController(cast(Store, server.store), server.clock)
    for _ in range(3):
        await usage_after_idle_recount(server, recount)
    return recount


async def test_quota_reservation_for_never_stored_object_is_released(server: Server) -> None:
    recount = await synced_quota_controller(server)
    await server.send("CREATE", "pods", pod("its-name-is-taken"))
    assert await usage_after_idle_recount(server, recount) == {"pods": "0"}


async def test_quota_counts_object_stored_long_after_its_reservation(server: Server) -> None:
    recount = await synced_quota_controller(server)
    await server.send("CREATE", "pods", pod("slow"))
    for _ in range(3):
        await usage_after_idle_recount(server, recount)
    server.store.put("pods", pod("slow"))
    assert await usage_after_idle_recount(server, recount) == {"pods": "1"}


async def test_quota_recount_keeps_concurrent_reservations(server: Server, monkeypatch) -> None:
    recount = await synced_quota_controller(server)
    server.store.put("pods", pod("gone"))
    server.store.remove("pods", "shop", "gone")
    update = server.store.update

    async def update_after_competitor(*arguments, **options):
        monkeypatch.setattr(server.store, "update", update)
        await server.send("CREATE", "pods", pod("a"))
        return await update(*arguments, **options)

    monkeypatch.setattr(server.store, "update", update_after_competitor)
    assert await usage_after_idle_recount(server, recount) == {"pods": "1"}


def quota_used(server: Server, name: str) -> dict[str, str]:
    amounts: dict[str, str] = server.store.get_object("resourcequotas", "shop", name)["status"]["used"]
    return amounts


async def test_pod_given_active_deadline_moves_to_terminating_quota(server: Server) -> None:
    store = cast(Store, server.store)
    for scope in ("Terminating", "NotTerminating"):
        selector = {"matchExpressions": [{"scopeName": scope, "operator": "Exists"}]}
        server.store.put("resourcequotas", quota({"pods": "1"}, scope.lower(), scopeSelector=selector))
    recount = status.QuotaStatusController(store, server.clock)
    await recount.recount_dirty_namespaces()
    await create(server, "pods", pod("a"))
    assert (quota_used(server, "terminating"), quota_used(server, "notterminating")) == (
        {"pods": "0"},
        {"pods": "1"},
    )
    changed = pod("a", activeDeadlineSeconds=60)
    await server.send("UPDATE", "pods", changed, old=pod("a"))
    server.store.put("pods", changed)
    with pytest.raises(StatusError, match="exceeded quota: terminating"):
        await create(server, "pods", pod("b", activeDeadlineSeconds=60))
    await server.clock.advance(status.IDLE_SECONDS + 1)
    await recount.recount_dirty_namespaces()
    assert (quota_used(server, "terminating"), quota_used(server, "notterminating")) == (
        {"pods": "1"},
        {"pods": "0"},
    )


async def test_pod_past_deletion_grace_period_is_not_counted(server: Server) -> None:
    """Its node may be lost, and its replacement must fit in the quota."""
    server.store.put("resourcequotas", quota({"pods": "1"}))
    recount = status.QuotaStatusController(cast(Store, server.store), server.clock)
    hanging = pod("a")
    hanging["metadata"] |= {
        "deletionTimestamp": format_time(server.clock.now()),
        "deletionGracePeriodSeconds": 30,
    }
    server.store.put("pods", hanging)
    await recount.recount_dirty_namespaces()
    assert quota_used(server, "q") == {"pods": "1"}
    await server.clock.advance(status.RESYNC)
    await recount.recount_dirty_namespaces()
    assert quota_used(server, "q") == {"pods": "0"}


@pytest.mark.parametrize(
    ("resource", "obj", "expected"),
    [
        pytest.param(
            "services",
            {"spec": {"type": "LoadBalancer", "ports": [{}, {}]}},
            {
                "count/services": "1",
                "services": "1",
                "services.loadbalancers": "1",
                "services.nodeports": "2",
            },
            id="load balancer",
        ),
        pytest.param(
            "persistentvolumeclaims",
            {"spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "1Gi"}}}},
            {
                "count/persistentvolumeclaims": "1",
                "persistentvolumeclaims": "1",
                "requests.storage": "1Gi",
                "fast.storageclass.storage.k8s.io/persistentvolumeclaims": "1",
                "fast.storageclass.storage.k8s.io/requests.storage": "1Gi",
            },
            id="claim",
        ),
        pytest.param(
            "pods", {"spec": {}, "status": {"phase": "Failed"}}, {"count/pods": "1"}, id="finished pod"
        ),
    ],
)
def test_quota_usage_is_computed_per_resource_type(
    resource: str, obj: dict[str, Any], expected: dict[str, str]
) -> None:
    assert usage.object_usage("", resource, obj) == expected


def test_quota_counts_init_container_requests_only_if_larger() -> None:
    spec = {
        "initContainers": [
            {"restartPolicy": "Always", "resources": {"requests": {"cpu": "100m"}}},
            {"resources": {"requests": {"cpu": "2", "memory": "1Gi"}}},
        ],
        "containers": [{"resources": {"requests": {"cpu": "1", "memory": "2Gi"}}}],
    }
    assert usage.pod_resources(spec, "requests", {"cpu": "50m"}) == {"cpu": "2150m", "memory": "2Gi"}


def pvc(name: str, size: str, **spec: Any) -> dict[str, Any]:
    spec["resources"] = {"requests": {"storage": size}}
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": spec}


async def test_pvcs_are_counted_by_volume_attributes_class_scope(server: Server) -> None:
    selector = {"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]}
    server.store.put(
        "resourcequotas",
        quota({"requests.storage": "5Gi"}, scopeSelector={"matchExpressions": [selector]}),
    )
    await create(server, "persistentvolumeclaims", pvc("plain", "50Gi"))
    await create(server, "persistentvolumeclaims", pvc("a", "4Gi", volumeAttributesClassName="gold"))
    with pytest.raises(StatusError, match=r"requested: requests.storage=2Gi, used: requests.storage=4Gi"):
        await create(server, "persistentvolumeclaims", pvc("b", "2Gi", volumeAttributesClassName="gold"))


async def test_devices_of_resource_claims_are_counted_by_class(server: Server) -> None:
    name = "gpu.deviceclass.resource.k8s.io/devices"
    server.store.put("resourcequotas", quota({name: "3", "count/resourceclaims.resource.k8s.io": "5"}))
    exact_request = {
        "name": "a",
        "exactly": {"deviceClassName": "gpu", "count": 2, "allocationMode": "ExactCount"},
    }
    second_request = {
        "name": "b",
        "firstAvailable": [{"deviceClassName": "gpu", "count": 1}, {"deviceClassName": "x"}],
    }
    resource_claim = {
        "metadata": {"name": "c"},
        "spec": {"devices": {"requests": [exact_request, second_request]}},
    }
    await server.send("CREATE", "resourceclaims", resource_claim, group="resource.k8s.io")
    used = server.store.get_object("resourcequotas", "shop", "q")["status"]["used"]
    assert used == {name: "3", "count/resourceclaims.resource.k8s.io": "1"}
    with pytest.raises(StatusError, match=f"exceeded quota: q, requested: {name}=3"):
        await server.send("CREATE", "resourceclaims", resource_claim, group="resource.k8s.io")


async def test_extended_resource_is_counted_once_for_pod_and_its_claim(server: Server) -> None:
    explicit, implicit = "requests.test/gpu", "requests.deviceclass.resource.kubernetes.io/gpu"
    server.store.put("resourcequotas", quota({explicit: "3", implicit: "3"}))
    server.store.put(
        "deviceclasses", {"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "test/gpu"}}
    )
    gpu_pod = pod("p", "1")
    gpu_pod["metadata"]["uid"] = "u"
    gpu_pod["spec"]["containers"][0]["resources"]["requests"]["test/gpu"] = "1"
    await create(server, "pods", gpu_pod)
    # What the scheduler makes of that.
    requests = [{"name": "container-0-request-1", "exactly": {"deviceClassName": "gpu", "count": 1}}]
    owner = {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": True}
    meta = {
        "name": "c",
        "namespace": "shop",
        "ownerReferences": [owner],
        "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
    }
    claimed = {"metadata": meta, "spec": {"devices": {"requests": requests}}}
    await server.send("CREATE", "resourceclaims", claimed, group="resource.k8s.io")
    used = server.store.get_object("resourcequotas", "shop", "q")["status"]["used"]
    assert used == {explicit: "1", implicit: "1"}
    # Somebody's own claim counts under both names; with another owner there is no telling whose it is.
    for name, metadata_fields in (
        ("own", {}),
        ("forged", {**meta, "ownerReferences": [{**owner, "uid": "x"}]}),
    ):
        resource_claim = {**claimed, "metadata": {**metadata_fields, "name": name, "namespace": "shop"}}
        await server.send("CREATE", "resourceclaims", resource_claim, group="resource.k8s.io")
    used = server.store.get_object("resourcequotas", "shop", "q")["status"]["used"]
    assert used == {explicit: "3", implicit: "3"}


@pytest.mark.parametrize(
    ("pod_status", "counts", "used"),
    [
        pytest.param({}, [5], "5", id="more-than-the-pod-requests"),
        pytest.param({}, [1, 1, 1], "3", id="several-claims"),
        pytest.param({"phase": "Succeeded"}, [1], "1", id="finished-pod"),
        pytest.param({"extendedResourceClaimStatus": {"resourceClaimName": "c1"}}, [1, 1], "2", id="named"),
    ],
)
async def test_claim_owned_by_pod_cannot_evade_extended_resource_quota(
    server: Server, pod_status: Any, counts: list[int], used: str
) -> None:
    name = "requests.test/gpu"
    server.store.put("resourcequotas", quota({name: "9"}))
    server.store.put(
        "deviceclasses", {"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "test/gpu"}}
    )
    gpu_pod = {**pod("p", "1"), "status": pod_status}
    gpu_pod["metadata"]["uid"] = "u"
    gpu_pod["spec"]["containers"][0]["resources"]["requests"]["test/gpu"] = "1"
    await create(server, "pods", gpu_pod)
    for index, count in enumerate(counts):
        meta = {
            "name": f"c{index}",
            "namespace": "shop",
            "ownerReferences": [
                {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": True}
            ],
            "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
        }
        requests = [{"name": "container-0-request-1", "exactly": {"deviceClassName": "gpu", "count": count}}]
        claim = {"metadata": meta, "spec": {"devices": {"requests": requests}}}
        await server.send("CREATE", "resourceclaims", claim, group="resource.k8s.io")
        server.store.put("resourceclaims", claim)
    assert server.store.get_object("resourcequotas", "shop", "q")["status"]["used"] == {name: used}


async def test_recount_does_not_search_all_claims_for_each_claim(server: Server, monkeypatch: Any) -> None:
    for name in (f"p{index}" for index in range(20)):
        owner = pod(name)
        owner["metadata"]["uid"] = name
        server.store.put("pods", owner)
        meta = {
            "name": name,
            "namespace": "shop",
            "ownerReferences": [{"kind": "Pod", "name": name, "uid": name, "controller": True}],
            "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
        }
        requests = [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 1}}]
        server.store.put("resourceclaims", {"metadata": meta, "spec": {"devices": {"requests": requests}}})
    scan = mock.Mock(wraps=server.store.scan)
    monkeypatch.setattr(server.store, "scan", scan)
    devices = "gpu.deviceclass.resource.k8s.io/devices"
    used = status.calculate_usage(quota({devices: "99"}), cast(Store, server.store), "shop")
    assert used == {devices: "20"}
    assert scan.call_args_list.count(mock.call("resourceclaims", "shop")) <= 2


async def test_limited_resources_require_covering_quota(server: Server) -> None:
    document = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "ResourceQuotaConfiguration",
        "limitedResources": [
            {"resource": "persistentvolumeclaims", "matchContains": ["requests.storage"]},
            {"resource": "pods", "matchScopes": [
                {"scopeName": "PriorityClass", "operator": "In", "values": ["high"]}]},
        ],
    }  # fmt: skip
    plugin = resource_quota.ResourceQuota(objects.Objects(cast(Store, server.store)), document)
    with pytest.raises(StatusError) as caught:
        await plugin.validate(admission_attributes("CREATE", "persistentvolumeclaims", pvc("a", "1Gi")))
    assert caught.value.message == (
        'persistentvolumeclaims "a" is forbidden: insufficient quota to consume: requests.storage'
    )
    await plugin.validate(admission_attributes("CREATE", "pods", pod("p")))
    with pytest.raises(StatusError, match=r"quota to match these scopes: \[\{PriorityClass In \[high\]\}\]"):
        await plugin.validate(admission_attributes("CREATE", "pods", pod("p", priorityClassName="high")))
    server.store.put("resourcequotas", quota({"requests.storage": "5Gi"}))
    await plugin.validate(admission_attributes("CREATE", "persistentvolumeclaims", pvc("a", "1Gi")))
    high = {"scopeName": "PriorityClass", "operator": "Exists"}
    covering = quota({"pods": "1"}, "high", scopeSelector={"matchExpressions": [high]})
    server.store.put("resourcequotas", covering)
    await plugin.validate(admission_attributes("CREATE", "pods", pod("p", priorityClassName="high")))
    with pytest.raises(ValueError, match=r"expected apiserver.config.k8s.io/v1, ResourceQuotaConfiguration"):
        resource_quota.read_configuration({"kind": "Nothing"})


async def test_quota_counts_custom_resources_once_served(server: Server) -> None:
    thing = {"metadata": {"name": "a", "namespace": "shop"}}
    server.store.put("example.com/things", thing)
    server.store.put("resourcequotas", quota({"count/things.example.com": "1"}))
    with pytest.raises(StatusError, match=r"used: count/things.example.com=1"):
        await server.send("CREATE", "things", {"metadata": {"name": "b"}}, group="example.com")
