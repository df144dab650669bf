"""The controller manager as a process: what users see of its controllers."""

import asyncio
import base64
import contextlib
import json
import signal
import ssl
import urllib.request
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cryptography import x509

from control_plane.api import certificate_names
from control_plane.api.meta import Object, get_condition, is_condition_true, uid_of
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
    CONFIG_MAPS,
    CONTROLLER_REVISIONS,
    CRON_JOBS,
    DAEMON_SETS,
    DEPLOYMENTS,
    ENDPOINT_SLICES,
    ENDPOINTS,
    JOBS,
    LEASES,
    NAMESPACES,
    NODES,
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    POD_DISRUPTION_BUDGETS,
    PODS,
    REPLICA_SETS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICE_CIDRS,
    SERVICES,
    STATEFUL_SETS,
)
from control_plane.client.informer import SharedInformerFactory, run_in_background
from control_plane.client.rest import STRATEGIC
from control_plane.controller_manager.context import ControllerContext, Options
from control_plane.controller_manager.service.cidrs import ServiceCidrController
from control_plane.lib.clock import FakeClock
from tests.component.controller_manager.manager import Cluster, Manager
from tests.component.controller_manager.objects import job, pod_template, status_count, workload
from tests.support import certs


def image_of(pod: Object) -> str:
    return str(pod["spec"]["containers"][0]["image"])


async def set_image(cluster: Cluster, kind: str, name: str, image: str) -> None:
    await asyncio.to_thread(cluster.kubectl, "set", "image", f"{kind}/{name}", f"c={image}")


async def test_new_namespace_gets_default_service_account_and_root_ca(cluster: Cluster) -> None:
    await cluster.client.create(NAMESPACES, {"metadata": {"name": "fresh"}})
    await cluster.wait_for_object(SERVICE_ACCOUNTS, "default", lambda _: True, "fresh")
    root_ca = await cluster.wait_for_object(CONFIG_MAPS, "kube-root-ca.crt", lambda _: True, "fresh")
    assert "BEGIN CERTIFICATE" in root_ca["data"]["ca.crt"]
    await cluster.client.delete(CONFIG_MAPS, "kube-root-ca.crt", "fresh")
    await cluster.wait_for_object(
        CONFIG_MAPS, "kube-root-ca.crt", lambda new: uid_of(new) != uid_of(root_ca), "fresh"
    )


async def test_deployment_rolls_out_pauses_and_rolls_back(cluster: Cluster) -> None:
    await cluster.client.create(DEPLOYMENTS, workload("Deployment", "web", replicas=4))
    run = cluster.kubectl
    await asyncio.to_thread(run, "rollout", "status", "deployment/web", "--timeout=20s")
    await set_image(cluster, "deployment", "web", "x:2")
    await asyncio.to_thread(run, "rollout", "status", "deployment/web", "--timeout=20s")
    pods = await cluster.count(PODS, 4, "app=web")
    assert {image_of(pod) for pod in pods} == {"x:2"}
    await asyncio.to_thread(run, "rollout", "pause", "deployment/web")
    await set_image(cluster, "deployment", "web", "x:3")
    await cluster.wait_for_object(
        DEPLOYMENTS,
        "web",
        lambda obj: (
            (get_condition(obj, "Progressing") or {}).get("reason") == "DeploymentPaused"
            and obj["status"]["observedGeneration"] == obj["metadata"]["generation"]
        ),
    )
    assert {image_of(pod) for pod in await cluster.objects(PODS, "app=web")} == {"x:2"}
    await asyncio.to_thread(run, "rollout", "resume", "deployment/web")
    await asyncio.to_thread(run, "rollout", "status", "deployment/web", "--timeout=20s")
    await asyncio.to_thread(run, "rollout", "undo", "deployment/web", "--to-revision=1")
    await asyncio.to_thread(run, "rollout", "status", "deployment/web", "--timeout=20s")
    assert {image_of(pod) for pod in await cluster.count(PODS, 4, "app=web")} == {"x:1"}
    history = await asyncio.to_thread(run, "rollout", "history", "deployment/web")
    assert [line.split()[0] for line in history.splitlines()[2:] if line] == ["2", "3", "4"]


async def test_failed_deployment_rollout_keeps_old_pods_available(cluster: Cluster) -> None:
    await cluster.client.create(
        DEPLOYMENTS, workload("Deployment", "sturdy", replicas=4, progressDeadlineSeconds=2)
    )
    await cluster.wait_for_object(
        DEPLOYMENTS, "sturdy", lambda obj: status_count(obj, "availableReplicas") == 4
    )
    await set_image(cluster, "deployment", "sturdy", "never")
    stuck = await cluster.wait_for_object(
        DEPLOYMENTS,
        "sturdy",
        lambda obj: (get_condition(obj, "Progressing") or {}).get("reason") == "ProgressDeadlineExceeded",
    )
    assert status_count(stuck, "availableReplicas") >= 3


async def test_deployment_scales_up_to_thirty_pods_and_back(cluster: Cluster) -> None:
    await cluster.client.create(DEPLOYMENTS, workload("Deployment", "burst", replicas=0))
    await cluster.client.patch(DEPLOYMENTS, "burst", {"spec": {"replicas": 30}}, "default")
    await cluster.wait_for_object(DEPLOYMENTS, "burst", lambda obj: status_count(obj, "readyReplicas") == 30)
    await cluster.client.patch(DEPLOYMENTS, "burst", {"spec": {"replicas": 1}}, "default")
    await cluster.count(PODS, 1, "app=burst")


async def test_endpoints_controller_tracks_service_pods(cluster: Cluster) -> None:
    labels = {"topology.kubernetes.io/zone": "west"}
    await cluster.client.create(NODES, {"metadata": {"name": "n1", "labels": labels}})
    await cluster.client.create(DEPLOYMENTS, workload("Deployment", "shop", replicas=2))
    ports = [{"name": "http", "port": 80, "targetPort": "web"}]
    meta = {"name": "shop", "namespace": "default"}
    await cluster.client.create(
        SERVICES, {"metadata": meta, "spec": {"selector": {"app": "shop"}, "ports": ports}}
    )
    selector = "kubernetes.io/service-name=shop"

    async def ready() -> Any:
        slices = await cluster.objects(ENDPOINT_SLICES, selector)
        endpoints = [item for endpoint_slice in slices for item in endpoint_slice.get("endpoints") or ()]
        return (
            slices if len(endpoints) == 2 and all(item["conditions"]["ready"] for item in endpoints) else None
        )

    [endpoint_slice] = await cluster.eventually(ready)
    assert [(port["name"], port["port"]) for port in endpoint_slice["ports"]] == [("http", 8080)]
    await cluster.wait_for_object(
        ENDPOINTS, "shop", lambda obj: len((obj.get("subsets") or [{}])[0].get("addresses", ())) == 2
    )
    name = endpoint_slice["metadata"]["name"]
    await cluster.client.patch(
        SERVICES, "shop", {"spec": {"trafficDistribution": "PreferSameZone"}}, "default"
    )
    zone_hints = {"forZones": [{"name": "west"}]}
    await cluster.wait_for_object(
        ENDPOINT_SLICES, name, lambda obj: all(item.get("hints") == zone_hints for item in obj["endpoints"])
    )
    await cluster.client.delete(NODES, "n1")
    await cluster.wait_for_object(ENDPOINT_SLICES, name, lambda obj: not obj.get("endpoints"))
    await cluster.client.delete(SERVICES, "shop", "default")
    await cluster.count(ENDPOINT_SLICES, 0, selector)
    await cluster.wait_until_deleted(ENDPOINTS, "shop")


async def test_additional_service_cidr_is_kept_until_unused(cluster: Cluster) -> None:
    await cluster.client.create(
        SERVICE_CIDRS, {"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}}
    )
    await cluster.wait_for_object(SERVICE_CIDRS, "more", lambda obj: is_condition_true(obj, "Ready"))
    spec = {"clusterIP": "203.0.113.10", "ports": [{"port": 80}]}
    await cluster.client.create(
        SERVICES, {"metadata": {"name": "there", "namespace": "default"}, "spec": spec}
    )
    await cluster.client.delete(SERVICE_CIDRS, "more")
    terminating = await cluster.wait_for_object(
        SERVICE_CIDRS, "more", lambda obj: not is_condition_true(obj, "Ready") and obj["status"]
    )
    assert terminating["status"]["conditions"][0]["reason"] == "Terminating"
    await cluster.client.delete(SERVICES, "there", "default")
    # The manager itself waits ten seconds more.
    future_clock = FakeClock(datetime.now(UTC) + timedelta(minutes=1))
    informers = SharedInformerFactory(cluster.client)
    controller = ServiceCidrController(ControllerContext(cluster.client, informers, future_clock, Options()))
    async with run_in_background(informers):
        await controller.reconcile("more")
    await cluster.wait_until_deleted(SERVICE_CIDRS, "more")


async def test_propagation_policy_deletes_or_orphans_dependents(cluster: Cluster) -> None:
    for name, policy in (("front", "Foreground"), ("back", "Background"), ("left", "Orphan")):
        await cluster.client.create(DEPLOYMENTS, workload("Deployment", name, replicas=2))
        await cluster.wait_for_object(DEPLOYMENTS, name, lambda obj: status_count(obj, "readyReplicas") == 2)
        await cluster.client.delete(DEPLOYMENTS, name, "default", propagation_policy=policy)
        await cluster.wait_until_deleted(DEPLOYMENTS, name)
    await cluster.count(PODS, 0, "app=front")
    await cluster.count(PODS, 0, "app=back")
    [replica_set] = await cluster.count(REPLICA_SETS, 1, "app=left")
    assert not replica_set["metadata"].get("ownerReferences")
    assert len(await cluster.objects(PODS, "app=left")) == 2


async def test_namespace_deletion_removes_content_and_waits_for_finalizers(cluster: Cluster) -> None:
    await cluster.client.create(NAMESPACES, {"metadata": {"name": "doomed"}})
    await cluster.wait_for_object(SERVICE_ACCOUNTS, "default", lambda _: True, "doomed")
    body = workload("Deployment", "web", replicas=3)
    body["metadata"]["namespace"] = "doomed"
    await cluster.client.create(DEPLOYMENTS, body)
    config_map = {"metadata": {"name": "held", "namespace": "doomed", "finalizers": ["example.com/hold"]}}
    await cluster.client.create(CONFIG_MAPS, config_map)
    await cluster.client.delete(NAMESPACES, "doomed")
    terminating = await cluster.wait_for_object(
        NAMESPACES, "doomed", lambda obj: is_condition_true(obj, "NamespaceFinalizersRemaining")
    )
    condition = get_condition(terminating, "NamespaceFinalizersRemaining")
    assert condition is not None
    assert "example.com/hold in 1 resource instances" in condition["message"]
    await cluster.client.patch(CONFIG_MAPS, "held", {"metadata": {"finalizers": None}}, "doomed")
    await cluster.wait_until_deleted(NAMESPACES, "doomed")


def _encoded_csr(common: str, organization: str = "") -> str:
    return certs.base64_pem(certs.signing_request(certificate_names.build_subject(common, organization)))


async def test_approved_csr_is_signed_with_requested_subject_and_lifetime(cluster: Cluster) -> None:
    spec = {
        "request": _encoded_csr("bob", "dev"),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["digital signature", "client auth"],
        "expirationSeconds": 3600,
    }
    await cluster.client.create(CERTIFICATE_SIGNING_REQUESTS, {"metadata": {"name": "bob"}, "spec": spec})
    await asyncio.to_thread(cluster.kubectl, "certificate", "approve", "bob")
    issued = await cluster.wait_for_object(
        CERTIFICATE_SIGNING_REQUESTS, "bob", lambda csr: (csr.get("status") or {}).get("certificate")
    )
    certificate = x509.load_pem_x509_certificate(base64.b64decode(issued["status"]["certificate"]))
    assert certificate.subject.rfc4514_string() == "CN=bob,O=dev"
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    assert lifetime.total_seconds() == pytest.approx(3600 + 300, abs=2)


async def test_kubelet_client_csr_is_auto_approved_and_signed(cluster: Cluster) -> None:
    """Uses a node name of the maximum length that upstream allows in a certificate."""
    name = "system:node:" + ".".join(("n9", "a" * 63, "b" * 63, "c" * 63))
    binding = {
        "apiVersion": "rbac.authorization.k8s.io/v1",
        "kind": "ClusterRoleBinding",
        "metadata": {"name": "renew"},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io",
            "kind": "ClusterRole",
            "name": "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        },
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:nodes"}],
    }
    admin = cluster.manager.server.admin
    assert admin.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding).status == 201
    spec = {
        "request": _encoded_csr(name, "system:nodes"),
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "usages": ["digital signature", "client auth"],
    }
    node = cluster.manager.server.user(name, "system:nodes")
    path = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
    assert node.post(path, {"metadata": {"name": "n9"}, "spec": spec}).status == 201
    issued = await cluster.wait_for_object(
        CERTIFICATE_SIGNING_REQUESTS, "n9", lambda csr: (csr.get("status") or {}).get("certificate")
    )
    assert issued["status"]["conditions"][0]["reason"] == "AutoApproved"


async def test_nodes_get_distinct_pod_cidrs_and_condition_taints(cluster: Cluster) -> None:
    async def set_ready_condition(name: str, ready: str) -> None:
        conditions = [{"type": "Ready", "status": ready}]
        patch = {"status": {"conditions": conditions}}
        await cluster.client.patch(NODES, name, patch, patch_type=STRATEGIC, subresource="status")

    def no_execute(node: Object) -> set[str]:
        taints = node["spec"].get("taints") or ()
        return {taint["key"] for taint in taints if taint["effect"] == "NoExecute"}

    for name in ("n1", "n2"):
        await cluster.client.create(NODES, {"metadata": {"name": name}})
        await set_ready_condition(name, "True")
    nodes = [
        await cluster.wait_for_object(NODES, name, lambda node: node["spec"].get("podCIDR"))
        for name in ("n1", "n2")
    ]
    assert len({node["spec"]["podCIDR"] for node in nodes}) == 2
    toleration = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}
    evictable = pod_template("leaving", nodeName="n2", tolerations=[toleration])
    evictable["metadata"] |= {"name": "leaving", "namespace": "default"}
    await cluster.client.create(PODS, evictable)
    await cluster.wait_for_object(PODS, "leaving", lambda pod: pod["status"]["phase"] == "Running")
    await set_ready_condition("n2", "False")
    await cluster.wait_for_object(
        NODES, "n2", lambda node: no_execute(node) == {"node.kubernetes.io/not-ready"}
    )
    await cluster.wait_until_deleted(PODS, "leaving")
    await set_ready_condition("n2", "True")
    untainted = await cluster.wait_for_object(NODES, "n2", lambda node: not node["spec"].get("taints"))
    assert untainted["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"] == "0"
    await cluster.client.delete(NODES, "n2")


async def test_daemon_set_tracks_node_selector_rolls_out_and_rolls_back(cluster: Cluster) -> None:
    for name in ("d1", "d2"):
        await cluster.client.create(NODES, {"metadata": {"name": name, "labels": {"daemons": "yes"}}})
        ready = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
        await cluster.client.patch(NODES, name, ready, patch_type=STRATEGIC, subresource="status")
    body = workload("DaemonSet", "agent")
    body["spec"]["template"]["spec"]["nodeSelector"] = {"daemons": "yes"}
    await cluster.client.create(DAEMON_SETS, body)
    await asyncio.to_thread(cluster.kubectl, "rollout", "status", "ds/agent", "--timeout=20s")
    pods = await cluster.count(PODS, 2, "app=agent")
    assert {pod["spec"]["nodeName"] for pod in pods} == {"d1", "d2"}
    await set_image(cluster, "daemonset", "agent", "x:2")
    await asyncio.to_thread(cluster.kubectl, "rollout", "status", "ds/agent", "--timeout=20s")
    assert {image_of(pod) for pod in await cluster.count(PODS, 2, "app=agent")} == {"x:2"}
    await cluster.client.patch(NODES, "d2", {"metadata": {"labels": {"daemons": None}}})
    await cluster.count(PODS, 1, "app=agent")
    await asyncio.to_thread(cluster.kubectl, "rollout", "undo", "ds/agent")

    async def are_revisions_renumbered() -> bool:
        revisions = await cluster.objects(CONTROLLER_REVISIONS, "app=agent")
        return sorted(int(item["revision"]) for item in revisions) == [2, 3]

    await cluster.eventually(are_revisions_renumbered, "the first revision as the third")


async def pod_history(cluster: Cluster, resource_version: str, selector: str, length: int) -> list[str]:
    """The first creations, readiness and deletions of pods after ``resource_version``, in their order."""
    steps: dict[tuple[str, str], str] = {}
    watch = cluster.client.watch(PODS, "default", resource_version=resource_version, label_selector=selector)
    async with asyncio.timeout(60), contextlib.aclosing(watch):
        async for event in watch:
            pod = event.object
            step = {"ADDED": "created", "DELETED": "deleted"}.get(event.type)
            if step := step or (is_condition_true(pod, "Ready") and "ready"):
                steps.setdefault((uid_of(pod), step), f"{pod['metadata']['name']} {step}")
            if len(steps) == length:
                break
    return list(steps.values())


async def test_stateful_set_creates_in_order_with_pvcs_and_updates_in_reverse(cluster: Cluster) -> None:
    claim = {
        "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }
    body = workload(
        "StatefulSet",
        "db",
        replicas=3,
        serviceName="db",
        volumeClaimTemplates=[claim],
        persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete", "whenDeleted": "Retain"},
    )
    before = (await cluster.client.list(PODS, "default")).resource_version
    await cluster.client.create(STATEFUL_SETS, body)
    await asyncio.to_thread(cluster.kubectl, "rollout", "status", "sts/db", "--timeout=20s")
    pods = {pod["metadata"]["name"]: pod for pod in await cluster.count(PODS, 3, "app=db")}
    assert set(pods) == {"db-0", "db-1", "db-2"}
    versions = [pods[f"db-{number}"]["metadata"]["resourceVersion"] for number in range(3)]
    assert versions == sorted(versions, key=int)
    await cluster.client.patch(
        STATEFUL_SETS,
        "db",
        {"spec": {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}}},
        "default",
    )
    await set_image(cluster, "statefulset", "db", "x:2")
    await cluster.wait_for_object(STATEFUL_SETS, "db", lambda obj: status_count(obj, "updatedReplicas") == 2)
    await cluster.wait_for_object(STATEFUL_SETS, "db", lambda obj: status_count(obj, "readyReplicas") == 3)
    images = {pod["metadata"]["name"]: image_of(pod) for pod in await cluster.objects(PODS, "app=db")}
    assert images == {"db-0": "x:1", "db-1": "x:2", "db-2": "x:2"}
    assert await pod_history(cluster, before, "app=db", 12) == [
        *(f"db-{number} {step}" for number in (0, 1, 2) for step in ("created", "ready")),
        *(f"db-{number} {step}" for number in (2, 1) for step in ("deleted", "created", "ready")),
    ]
    await cluster.client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": 1}}, "default")
    await cluster.count(PODS, 1, "app=db")
    await cluster.count(PERSISTENT_VOLUME_CLAIMS, 1, "app=db")
    await cluster.client.delete(STATEFUL_SETS, "db", "default", propagation_policy="Foreground")
    await cluster.wait_until_deleted(STATEFUL_SETS, "db")
    await cluster.count(PERSISTENT_VOLUME_CLAIMS, 1, "app=db")


async def test_jobs_count_each_pod_once_and_report_complete_or_failed(cluster: Cluster) -> None:
    await cluster.client.create(JOBS, job("good", completions=5, parallelism=2))
    await cluster.client.create(JOBS, job("bad", "fail", backoffLimit=0))
    await cluster.client.create(JOBS, job("index", completions=3, parallelism=3, completionMode="Indexed"))
    completed_job = await cluster.wait_for_object(
        JOBS, "good", lambda obj: is_condition_true(obj, "Complete")
    )
    assert (status_count(completed_job, "succeeded"), status_count(completed_job, "failed")) == (5, 0)
    assert completed_job["status"]["uncountedTerminatedPods"] == {}
    failed_job = await cluster.wait_for_object(JOBS, "bad", lambda obj: is_condition_true(obj, "Failed"))
    assert (get_condition(failed_job, "Failed") or {})["reason"] == "BackoffLimitExceeded"
    indexed = await cluster.wait_for_object(JOBS, "index", lambda obj: is_condition_true(obj, "Complete"))
    assert indexed["status"]["completedIndexes"] == "0-2"
    for name in ("good", "bad", "index"):
        for pod in await cluster.objects(PODS, f"app={name}"):
            assert not pod["metadata"].get("finalizers")


async def test_suspended_job_waits_and_fails_at_active_deadline_after_resume(cluster: Cluster) -> None:
    await cluster.client.create(JOBS, job("late", "x:1", suspend=True, activeDeadlineSeconds=1))
    await cluster.wait_for_object(JOBS, "late", lambda obj: is_condition_true(obj, "Suspended"))
    assert await cluster.objects(PODS, "app=late") == []
    await cluster.client.patch(JOBS, "late", {"spec": {"suspend": False}}, "default")
    failed_job = await cluster.wait_for_object(JOBS, "late", lambda obj: is_condition_true(obj, "Failed"))
    assert (get_condition(failed_job, "Failed") or {})["reason"] == "DeadlineExceeded"
    await cluster.count(PODS, 0, "app=late")


async def test_cron_job_creates_jobs_and_prunes_history(cluster: Cluster) -> None:
    body = {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": "tick", "namespace": "default"},
        "spec": {
            "schedule": "@every 1s",
            "successfulJobsHistoryLimit": 0,
            "jobTemplate": {"spec": job("tick")["spec"]},
        },
    }
    await cluster.client.create(CRON_JOBS, body)
    cron_job = await cluster.wait_for_object(
        CRON_JOBS, "tick", lambda obj: (obj.get("status") or {}).get("lastSuccessfulTime")
    )
    assert cron_job["status"]["lastScheduleTime"]
    await cluster.client.patch(CRON_JOBS, "tick", {"spec": {"suspend": True}}, "default")

    async def has_no_tick_jobs() -> bool:
        return not any(item["metadata"]["name"].startswith("tick-") for item in await cluster.objects(JOBS))

    await cluster.eventually(has_no_tick_jobs, "the end of finished jobs")


async def test_pdb_status_computes_disruptions_allowed(cluster: Cluster) -> None:
    await cluster.client.create(DEPLOYMENTS, workload("Deployment", "spare", replicas=3))
    spec = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "spare"}}}
    meta = {"name": "spare", "namespace": "default"}
    await cluster.client.create(POD_DISRUPTION_BUDGETS, {"metadata": meta, "spec": spec})
    synced_pdb = await cluster.wait_for_object(
        POD_DISRUPTION_BUDGETS, "spare", lambda pdb: status_count(pdb, "currentHealthy") == 3
    )
    assert (status_count(synced_pdb, "disruptionsAllowed"), status_count(synced_pdb, "desiredHealthy")) == (
        1,
        2,
    )


async def test_pvc_is_bound_and_protected_while_in_use(cluster: Cluster) -> None:
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": "/x"},
        "storageClassName": "manual",
    }
    await cluster.client.create(PERSISTENT_VOLUMES, {"metadata": {"name": "disk"}, "spec": spec})
    pvc_spec = {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "500Mi"}},
        "storageClassName": "manual",
    }
    meta = {"name": "need", "namespace": "default"}
    await cluster.client.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": meta, "spec": pvc_spec})
    bound = await cluster.wait_for_object(
        PERSISTENT_VOLUME_CLAIMS, "need", lambda claim: claim["status"].get("phase") == "Bound"
    )
    assert bound["spec"]["volumeName"] == "disk"
    pod = pod_template("user", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "need"}}])
    pod["metadata"] |= {"name": "user", "namespace": "default"}
    await cluster.client.create(PODS, pod)
    await cluster.wait_for_object(PODS, "user", lambda obj: obj["status"]["phase"] == "Running")
    await cluster.client.delete(PERSISTENT_VOLUME_CLAIMS, "need", "default")
    terminating = await cluster.find(PERSISTENT_VOLUME_CLAIMS, "need")
    assert terminating["metadata"]["deletionTimestamp"]
    await cluster.client.delete(PODS, "user", "default")
    await cluster.wait_until_deleted(PERSISTENT_VOLUME_CLAIMS, "need")
    await cluster.wait_for_object(
        PERSISTENT_VOLUMES, "disk", lambda obj: obj["status"]["phase"] == "Released"
    )


async def test_token_secret_authenticates_and_is_deleted_with_service_account(cluster: Cluster) -> None:
    meta = {"name": "robot", "namespace": "default"}
    await cluster.client.create(SERVICE_ACCOUNTS, {"metadata": meta})
    annotated = {**meta, "annotations": {"kubernetes.io/service-account.name": "robot"}}
    body = {"metadata": annotated, "type": "kubernetes.io/service-account-token"}
    await cluster.client.create(SECRETS, body)
    secret = await cluster.wait_for_object(SECRETS, "robot", lambda obj: (obj.get("data") or {}).get("token"))
    token = base64.b64decode(secret["data"]["token"]).decode()
    review = {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}
    path = "/apis/authentication.k8s.io/v1/selfsubjectreviews"
    response = cluster.manager.server.token(token).post(path, review)
    assert response.json["status"]["userInfo"]["username"] == "system:serviceaccount:default:robot"
    await cluster.client.delete(SERVICE_ACCOUNTS, "robot", "default")
    await cluster.wait_until_deleted(SECRETS, "robot")


async def test_expired_bootstrap_tokens_are_deleted_and_the_others_sign_cluster_info(
    cluster: Cluster,
) -> None:
    info = {"metadata": {"name": "cluster-info", "namespace": "kube-public"}, "data": {"kubeconfig": "a: b"}}
    await cluster.client.create(CONFIG_MAPS, info)
    for token_id, expiration in (("aaaaaa", "2020-01-01T00:00:00Z"), ("bbbbbb", "2999-01-01T00:00:00Z")):
        fields = {
            "token-id": token_id,
            "token-secret": "0123456789abcdef",
            "expiration": expiration,
            "usage-bootstrap-signing": "true",
        }
        meta = {"name": f"bootstrap-token-{token_id}", "namespace": "kube-system"}
        body = {"metadata": meta, "type": "bootstrap.kubernetes.io/token", "stringData": fields}
        await cluster.client.create(SECRETS, body)
    await cluster.wait_until_deleted(SECRETS, "bootstrap-token-aaaaaa", "kube-system")
    await cluster.wait_for_object(
        CONFIG_MAPS, "cluster-info", lambda obj: "jws-kubeconfig-bbbbbb" in obj["data"], "kube-public"
    )


async def test_each_controller_uses_its_own_service_account(cluster: Cluster) -> None:
    accounts = (await cluster.client.list(SERVICE_ACCOUNTS, "kube-system")).items
    names = {item["metadata"]["name"] for item in accounts}
    assert {"deployment-controller", "replicaset-controller", "generic-garbage-collector"} <= names
    assert '" cannot ' not in cluster.manager.log


async def test_metrics_require_authorization_and_healthz_does_not(cluster: Cluster) -> None:
    manager = cluster.manager

    def fetch(path: str, *identity: str) -> int | str:
        context = ssl._create_unverified_context()
        if identity:
            context.load_cert_chain(*manager.server.authority.issue(identity[0], identity[1:]))
        opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))
        try:
            with opener.open(f"https://127.0.0.1:{manager.port}{path}", timeout=10) as response:
                return str(response.read().decode())
        except urllib.error.HTTPError as error:
            with error:
                return int(error.code)

    assert await asyncio.to_thread(fetch, "/healthz") == "ok"
    assert await asyncio.to_thread(fetch, "/metrics") == 401
    assert await asyncio.to_thread(fetch, "/metrics", "nobody") == 403
    config = json.loads(str(await asyncio.to_thread(fetch, "/configz", "kubernetes-admin", "system:masters")))
    assert config["kubecontrollermanager.config.k8s.io"]["KubeCloudShared"]["AllocateNodeCIDRs"] is True
    text = str(await asyncio.to_thread(fetch, "/metrics", "kubernetes-admin", "system:masters"))
    assert 'leader_election_master_status{name="kube-controller-manager"} 1.0' in text
    assert 'workqueue_depth{name="deployment-controller"}' in text
    assert 'rest_client_requests_total{code="200"' in text


@pytest.mark.real_start
async def test_stopped_manager_releases_lease_and_successor_continues(
    cluster: Cluster, manager: Manager
) -> None:
    await cluster.client.create(DEPLOYMENTS, workload("Deployment", "stays", replicas=2))
    await cluster.wait_for_object(DEPLOYMENTS, "stays", lambda obj: status_count(obj, "readyReplicas") == 2)
    before = {uid_of(pod) for pod in await cluster.objects(PODS, "app=stays")}
    assert await asyncio.to_thread(manager.stop, signal.SIGTERM) == 0
    lease = await cluster.find(LEASES, "kube-controller-manager", "kube-system")
    assert lease["spec"]["holderIdentity"] == ""
    await cluster.client.patch(DEPLOYMENTS, "stays", {"spec": {"replicas": 3}}, "default")
    manager.start()
    await cluster.wait_for_object(DEPLOYMENTS, "stays", lambda obj: status_count(obj, "readyReplicas") == 3)
    after = {uid_of(pod) for pod in await cluster.objects(PODS, "app=stays")}
    assert before < after
