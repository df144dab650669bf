"""Observability of a running server: metrics, profiles, log level and identity."""

import gzip
import socket

from tests.component.apiserver.apiextensions import crds
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.support.waiting import eventually

_EXPECTED = (
    "apiserver_audit_event_total",
    "apiserver_current_inflight_requests",
    "apiserver_flowcontrol_current_executing_requests",
    "apiserver_flowcontrol_nominal_limit_seats",
    "apiserver_longrunning_requests",
    "apiserver_request_duration_seconds",
    "apiserver_request_sli_duration_seconds",
    "apiserver_request_total",
    "apiserver_requested_deprecated_apis",
    "apiserver_resource_objects",
    "apiserver_response_sizes",
    "apiserver_storage_objects",
    "apiserver_storage_size_bytes",
    "apiserver_tls_handshake_errors_total",
    "etcd_request_duration_seconds",
    "etcd_requests_total",
    "kubernetes_build_info",
    "kubernetes_feature_enabled",
    "process_resident_memory_bytes",
)


def test_metrics_use_upstream_names(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    admin.get("/api/v1/componentstatuses")
    text = admin.get("/metrics").body.decode()
    missing = [name for name in _EXPECTED if f"# TYPE {name.removesuffix('_total')}" not in text]
    assert missing in ([], ["apiserver_audit_event_total"])
    assert (
        'apiserver_requested_deprecated_apis{group="",removed_release="",resource="componentstatuses",'
        'subresource="",version="v1"} 1.0' in text
    )
    assert 'apiserver_resource_objects{group="flowcontrol.apiserver.k8s.io",resource="flowschemas"}' in text


def test_metric_labels_omit_unknown_resources_and_deleted_crds(launch: Launcher) -> None:
    admin = launch().admin
    for path in ("/apis/made-up.io/v1/things", "/api/v1/made-ups/x", "/api/v1/nodes/x/made-up"):
        assert admin.get(path).status == 404
    for path in ("/version", "/api/v1/nodes"):
        admin.request("PURGE", path)
    text = admin.get("/metrics").body.decode()
    assert "made-up" not in text and "PURGE" not in text and 'verb="other"' in text

    crd = crds.crd(group="metrics.example.com")
    crontabs = f"{crds.create(admin, crd)}/crontabs"
    obj = {"apiVersion": "metrics.example.com/v1", "kind": "CronTab", "metadata": {"name": "a"}}
    assert admin.post(crontabs.replace("/v1/", "/v1/namespaces/default/"), obj).status == 201
    labels = 'group="metrics.example.com",resource="crontabs"'
    assert labels in admin.get("/metrics").body.decode()
    with admin.open("GET", f"{crontabs}?watch=true") as outlives_its_kind:
        admin.request("DELETE", f"{crds.CRDS}/{crd['metadata']['name']}")
        outlives_its_kind.read()
    eventually(lambda: admin.get(crontabs).status == 404)
    lines = admin.get("/metrics").body.decode().splitlines()
    assert not [line for line in lines if 'group="metrics.example.com"' in line]


def test_health_checks_export_sli_metrics(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    admin.get("/readyz")
    text = admin.get("/metrics/slis").body.decode()
    assert 'kubernetes_healthcheck{name="etcd",type="readyz"} 1.0' in text
    assert 'kubernetes_healthchecks_total{name="ping",status="success",type="readyz"}' in text


def test_metrics_can_be_disabled_and_label_values_restricted(launch: Launcher) -> None:
    server = launch(
        disabled_metrics="apiserver_request_total",
        allow_metric_labels="apiserver_request_duration_seconds,verb='LIST'",
    )
    server.admin.get("/api/v1/pods/x")
    server.admin.get("/api/v1/pods")
    text = server.admin.get("/metrics").body.decode()
    assert "apiserver_request_total" not in text
    durations = [line for line in text.splitlines() if line.startswith("apiserver_request_duration_seconds")]
    assert any('verb="LIST"' in line for line in durations)
    assert any('verb="unexpected"' in line for line in durations)
    assert not any('verb="GET"' in line for line in durations)


def test_pprof_profile_does_not_block_server(apiserver: RunningServer) -> None:
    admin = apiserver.admin
    assert b"goroutine" in admin.get("/debug/pprof/").body
    packed = admin.get("/debug/pprof/profile?seconds=0.3")
    assert packed.status == 200 and packed.headers["Content-Type"] == "application/octet-stream"
    profile = gzip.decompress(packed.body)
    assert b"nanoseconds" in profile and b"control_plane/apiserver/app.py" in profile
    stacks = admin.get("/debug/pprof/profile?seconds=0.2&debug=1").body.decode()
    assert all(line.rpartition(" ")[2].isdigit() for line in stacks.splitlines())
    assert b"request filters" in admin.get("/debug/pprof/goroutine?debug=2").body
    assert b"maxrss" in admin.get("/debug/pprof/heap").body
    assert admin.get("/debug/pprof/profile?seconds=100").status == 400
    assert admin.get("/debug/pprof/nothing").status == 404


def test_debug_endpoints_need_permission_and_can_be_disabled(
    apiserver: RunningServer, launch: Launcher
) -> None:
    assert apiserver.user("somebody").get("/debug/pprof/").status == 403
    assert apiserver.user("somebody").request("PUT", "/debug/flags/v", b"5").status == 403
    server = launch(profiling="false")
    assert server.admin.get("/debug/pprof/").status == 404
    assert server.admin.request("PUT", "/debug/flags/v", b"5").status == 404


def test_log_level_can_be_changed_at_runtime(launch: Launcher) -> None:
    server = launch()
    response = server.admin.request("PUT", "/debug/flags/v", b"3")
    assert (response.status, response.body) == (200, b"successfully set klog.logging.verbosity to 3")
    server.admin.get("/api/v1/nodes/marker-1")
    server.admin.request("PUT", "/debug/flags/v", b"0")
    server.admin.get("/api/v1/nodes/marker-2")
    assert "marker-1" in server.log and "marker-2" not in server.log
    assert server.admin.get("/debug/flags/v").status == 406


def test_apiserver_keeps_identity_lease_and_deletes_expired_leases(launch: Launcher) -> None:
    server = launch()
    host = socket.gethostname()
    path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
    leases = server.admin.get(path + "?labelSelector=apiserver.kubernetes.io/identity=kube-apiserver").json[
        "items"
    ]
    (own_lease,) = leases
    assert own_lease["metadata"]["labels"]["kubernetes.io/hostname"] == host
    assert own_lease["metadata"]["name"].startswith("apiserver-") and len(own_lease["metadata"]["name"]) == 36
    assert own_lease["spec"]["leaseDurationSeconds"] == 3600
    assert own_lease["spec"]["holderIdentity"].startswith(own_lease["metadata"]["name"] + "_")
    expired_lease = {
        "metadata": {
            "name": "apiserver-dead",
            "labels": {"apiserver.kubernetes.io/identity": "kube-apiserver"},
        },
        "spec": {"leaseDurationSeconds": 1, "renewTime": "2020-01-01T00:00:00.000000Z"},
    }
    assert server.admin.post(path, expired_lease).status == 201
    store = next(flag for flag in server.flags if flag.startswith("--datastore="))
    server.stop()
    restarted = launch(datastore=store.partition("=")[2])
    assert restarted.admin.get(f"{path}/apiserver-dead").status == 404
