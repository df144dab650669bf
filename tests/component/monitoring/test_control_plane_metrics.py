"""The metrics of a real API server, scheduler and controller manager follow what happens in the cluster."""

import base64
import http.server
import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.meta import format_time
from tests.component.apiserver.apiextensions import crds
from tests.component.monitoring.scraping import Scrape, scrape
from tests.component.scheduler.scheduler_bench import Bench
from tests.support.waiting import eventually

PODS = "/api/v1/namespaces/default/pods"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
BATCH = "/apis/batch/v1/namespaces/default"
WEBHOOK_SECONDS = 0.2
type Metrics = Callable[[str], Scrape]


@pytest.fixture(scope="module")
def bench(launcher: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    server = launcher()
    running = Bench(server, tmp_path_factory.mktemp("metrics"))
    try:
        running.start()
        running.start_controllers("job", "cronjob", "nodelifecycle")
        yield running
    finally:
        running.close()
        server.stop()


@pytest.fixture
def metrics(bench: Bench) -> Metrics:
    def read(component: str) -> Scrape:
        if component == "apiserver":
            return Scrape(bench.server.admin.get("/metrics").body.decode())
        result: Scrape = eventually(lambda: scrape(bench.server, bench.ports[component]), passing=(OSError,))
        return result

    return read


def job_spec(**fields: Any) -> dict[str, Any]:
    # No scheduler has this name, so the pods stay out of the scheduler's metrics.
    spec = {"containers": [{"name": "c", "image": "x"}], "restartPolicy": "Never", "schedulerName": "none"}
    return {"template": {"spec": spec}, **fields}


def test_requests_are_labeled_with_verb_scope_and_dry_run(bench: Bench, metrics: Metrics) -> None:
    body = {"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "a"}} | job_spec()
    path = "/api/v1/namespaces/default/podtemplates"
    assert bench.server.admin.post(f"{path}?dryRun=All", body).status == 201
    assert bench.admin.post(path, body).status == 201
    headers = {"Content-Type": "application/apply-patch+yaml"}
    applied = bench.admin.request(
        "PATCH", f"{path}/a?fieldManager=test", json.dumps(body).encode(), headers=headers
    )
    assert applied.status == 200
    assert bench.admin.request("DELETE", path).status == 200
    found = metrics("apiserver")
    for verb, scope, dry_run in (
        ("POST", "resource", "All"),
        ("POST", "resource", ""),
        ("APPLY", "resource", ""),
        ("DELETE", "namespace", ""),
    ):
        labels = {"resource": "podtemplates", "verb": verb, "scope": scope, "dry_run": dry_run}
        assert found.total("apiserver_request_total", **labels) == 1
        assert found.total("apiserver_request_duration_seconds_bucket", le="60", **labels) == 1
    assert found.total("apiserver_request_sli_duration_seconds_count", resource="podtemplates") == 3


def test_admission_plugins_report_their_own_rejections(bench: Bench, metrics: Metrics) -> None:
    name, before = "apiserver_admission_controller_admission_duration_seconds", metrics("apiserver")
    pod = {
        "metadata": {"name": "p"},
        "spec": job_spec()["template"]["spec"] | {"priorityClassName": "missing"},
    }
    assert bench.admin.post(PODS, pod).status == 403
    after = metrics("apiserver")
    rejected = {"name": "Priority", "type": "admit", "operation": "CREATE", "rejected": "true"}
    assert after.total(f"{name}_count", rejected="true") - before.total(f"{name}_count", rejected="true") == 1
    assert after.total(f"{name}_count", **rejected) - before.total(f"{name}_count", **rejected) == 1
    earlier = rejected | {"name": "ServiceAccount", "rejected": "false"}
    assert after.total(f"{name}_sum", **earlier) > before.total(f"{name}_sum", **earlier)
    assert after.bounds(name) == ["0.005", "0.025", "0.1", "0.5", "1", "2.5", "+Inf"]


class SlowWebhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        time.sleep(WEBHOOK_SECONDS)
        body = json.dumps(review | {"response": {"uid": review["request"]["uid"], "allowed": True}}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def webhook_address(bench: Bench) -> Iterator[str]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(
        *bench.server.authority.issue("webhook", usage="server", addresses=("127.0.0.1",))
    )
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), SlowWebhook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_webhook_calls_are_counted_and_left_out_of_the_sli(
    bench: Bench, metrics: Metrics, webhook_address: str
) -> None:
    ca_bundle = base64.b64encode(Path(bench.server.authority.cafile).read_bytes()).decode()
    webhook = {
        "clientConfig": {"url": f"https://{webhook_address}/", "caBundle": ca_bundle},
        "rules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}
        ],
        "objectSelector": {"matchLabels": {"slow": "true"}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    configuration = {"metadata": {"name": "slow"}, "webhooks": [webhook | {"name": "slow.example.com"}]}
    path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    assert bench.admin.post(path, configuration).status == 201
    assert (
        bench.admin.post(CONFIG_MAPS, {"metadata": {"name": "a", "labels": {"slow": "true"}}}).status == 201
    )
    found, labels = metrics("apiserver"), {"resource": "configmaps", "verb": "POST"}
    assert found.total("rest_client_requests_total", host=webhook_address, method="POST", code="200") == 1
    assert found.total("rest_client_requests_total", host="loopback", method="POST", code="201") > 0
    total = found.total("apiserver_request_duration_seconds_sum", **labels)
    assert total - found.total("apiserver_request_sli_duration_seconds_sum", **labels) >= WEBHOOK_SECONDS


def test_a_deprecated_crd_passes_the_work_queues_and_is_reported(bench: Bench, metrics: Metrics) -> None:
    before = metrics("apiserver")
    crd = crds.crd(group="old.example.com")
    crd["spec"]["versions"][0]["deprecated"] = True
    assert bench.admin.get(f"{crds.create(bench.admin, crd)}/crontabs").status == 200

    def is_processed(queue: str) -> bool:
        found = metrics("apiserver")
        adds = found.total("workqueue_adds_total", name=queue)
        return (
            adds > before.total("workqueue_adds_total", name=queue)
            and found.total("workqueue_depth", name=queue) == 0
            and found.total("workqueue_queue_duration_seconds_count", name=queue) == adds
            and found.total("workqueue_work_duration_seconds_count", name=queue) == adds
        )

    queues = ("crdEstablishing", "autoregister", "RemoteAvailabilityController")
    eventually(lambda: all(map(is_processed, queues)))
    found = metrics("apiserver")
    assert found.total("apiserver_requested_deprecated_apis", group="old.example.com") == 1
    assert found.label_names("aggregator_unavailable_apiservice") == {"name"}
    assert found.total("aggregator_unavailable_apiservice") == 0


def test_every_component_reports_the_version_of_the_api_server(bench: Bench, metrics: Metrics) -> None:
    version = bench.admin.get("/version").json
    labels = {
        "git_version": version["gitVersion"],
        "minor": version["minor"],
        "platform": version["platform"],
    }
    for component in ("apiserver", "scheduler", "controller_manager"):
        assert metrics(component).total("kubernetes_build_info", **labels) == 1


def test_scheduler_counts_queue_moves_attempts_and_extension_points(bench: Bench, metrics: Metrics) -> None:
    incoming, points = (
        "scheduler_queue_incoming_pods_total",
        "scheduler_framework_extension_point_duration_seconds",
    )
    bench.node("small", cpu="1")
    bench.pod("big", cpu="2", schedulingGates=[{"name": "wait"}])
    eventually(lambda: metrics("scheduler").total(incoming, queue="unschedulable", event="UnscheduledPodAdd"))
    assert bench.admin.merge_patch(f"{PODS}/big", {"spec": {"schedulingGates": None}}).status == 200
    eventually(
        lambda: metrics("scheduler").total(incoming, queue="unschedulable", event="ScheduleAttemptFailure")
    )
    patch = {"status": {"allocatable": {"cpu": "4"}, "capacity": {"cpu": "4"}}}
    assert bench.admin.merge_patch("/api/v1/nodes/small/status", patch).status == 200
    eventually(lambda: metrics("scheduler").total("scheduler_pod_scheduling_attempts_count") == 1)

    found = metrics("scheduler")
    assert found.total(incoming, queue="active", event="TargetPodUpdatePodSchedulingGatesEliminated") == 1
    attempts = found.total("scheduler_schedule_attempts_total")
    assert found.total("scheduler_pod_scheduling_attempts_sum") == attempts >= 2
    assert found.total(incoming, queue="active") == attempts
    assert found.bounds("scheduler_pod_scheduling_attempts") == ["1", "2", "4", "8", "16", "+Inf"]
    assert found.label_names(f"{points}_count") == {"extension_point", "profile", "status"}
    assert found.total(f"{points}_count", extension_point="PreFilter", status="Success") == attempts
    assert found.total(f"{points}_count", extension_point="Filter", status="Success") == attempts
    assert (
        found.total(f"{points}_count", extension_point="PostFilter", status="Unschedulable") == attempts - 1
    )
    for point in ("Score", "Reserve", "Bind"):
        assert found.total(f"{points}_count", extension_point=point, profile="default-scheduler") == 1


def test_scheduler_names_the_storage_event_that_requeued_a_pod(bench: Bench, metrics: Metrics) -> None:
    incoming = "scheduler_queue_incoming_pods_total"
    bench.node("storage")
    bench.pod("waits", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "late"}}])
    eventually(lambda: metrics("scheduler").total("scheduler_pending_pods", queue="unschedulable") == 1)
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"metadata": {"name": "late"}, "spec": spec}
    assert bench.admin.post("/api/v1/namespaces/default/persistentvolumeclaims", claim).status == 201
    eventually(lambda: metrics("scheduler").total(incoming, event="PersistentVolumeClaimAdd") == 1)


@pytest.mark.parametrize(
    ("mode", "phase", "reason"),
    [("Indexed", "Succeeded", "CompletionsReached"), ("NonIndexed", "Failed", "BackoffLimitExceeded")],
)
def test_a_job_and_its_pods_are_counted_once(
    bench: Bench, metrics: Metrics, mode: str, phase: str, reason: str
) -> None:
    name, labels = mode.lower(), {"completion_mode": mode, "result": phase.lower()}
    spec = job_spec(completionMode=mode, completions=2, parallelism=2, backoffLimit=0)
    assert bench.admin.post(f"{BATCH}/jobs", {"metadata": {"name": name}, "spec": spec}).status == 201

    def pods() -> list[Any]:
        return list(bench.admin.get(f"{PODS}?labelSelector=job-name={name}").json["items"])

    eventually(lambda: len(pods()) == 2)
    for pod in pods():
        # The controller deletes the second pod as soon as the first has failed.
        response = bench.admin.merge_patch(
            f"{PODS}/{pod['metadata']['name']}/status", {"status": {"phase": phase}}
        )
        assert response.status in (200, 404)
    eventually(lambda: metrics("controller_manager").total("job_controller_jobs_finished_total", **labels))

    found = metrics("controller_manager")
    assert found.total("job_controller_jobs_finished_total", reason=reason, **labels) == 1
    assert found.total("job_controller_job_pods_finished_total", **labels) == 2
    created = {"completion_mode": mode, "result": "success", "action": "pods_created"}
    syncs = found.total("job_controller_job_syncs_total", **created)
    assert found.total("job_controller_job_sync_duration_seconds_count", **created) == syncs >= 1


def test_cronjob_skew_is_the_time_since_the_missed_schedule(bench: Bench, metrics: Metrics) -> None:
    due = (datetime.now(UTC) - timedelta(minutes=5)).replace(second=0, microsecond=0)
    spec = {
        "schedule": f"{due.minute} {due.hour} * * *",
        "timeZone": "UTC",
        "suspend": True,
        "jobTemplate": {"spec": job_spec(suspend=True)},
    }
    path, name = f"{BATCH}/cronjobs/late", "cronjob_controller_job_creation_skew_duration_seconds"
    assert bench.admin.post(f"{BATCH}/cronjobs", {"metadata": {"name": "late"}, "spec": spec}).status == 201
    status = {"lastScheduleTime": format_time(due - timedelta(days=1))}
    assert bench.admin.merge_patch(f"{path}/status", {"status": status}).status == 200
    assert bench.admin.merge_patch(path, {"spec": {"suspend": False}}).status == 200
    (active,) = eventually(lambda: bench.admin.get(path).json["status"].get("active"))
    created = bench.admin.get(f"{BATCH}/jobs/{active['name']}").json["metadata"]["creationTimestamp"]
    found = metrics("controller_manager")
    assert found.total(f"{name}_count") == 1
    assert found.total(f"{name}_sum") == (datetime.fromisoformat(created) - due).total_seconds()


def test_a_node_that_is_tainted_counts_as_an_eviction_in_its_zone(bench: Bench, metrics: Metrics) -> None:
    now = format_time(datetime.now(UTC))
    for name, ready in (("healthy", "True"), ("broken", "False")):
        bench.node(name, labels={"topology.kubernetes.io/region": "r", "topology.kubernetes.io/zone": "z"})
        status = {"conditions": [{"type": "Ready", "status": ready, "lastHeartbeatTime": now}]}
        assert bench.admin.merge_patch(f"/api/v1/nodes/{name}/status", {"status": status}).status == 200
    eventually(
        lambda: metrics("controller_manager").total("node_collector_evictions_total", zone="r:\0:z") == 1
    )
