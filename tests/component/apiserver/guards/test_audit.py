"""Audit logging on a running server: what is recorded for whom, the backends and the format."""

import http.server
import json
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.apiserver.running_server import Launcher, RunningServer, pod
from tests.support.service_logs import only_line

_POLICY = """
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- level: None
  nonResourceURLs: ["/readyz*", "/metrics"]
- level: RequestResponse
  verbs: [create, patch, delete]
  resources: [{group: "", resources: [pods, configmaps]}]
  namespaces: [audited]
- level: Metadata
  omitStages: [ResponseStarted]
  resources: [{group: "", resources: [secrets, "pods/status"]}]
- level: Metadata
  resources: [{group: "", resources: [configmaps]}]
- level: Metadata
  users: [somebody]
- level: None
"""


class AuditLog:
    def __init__(self, path: Path) -> None:
        self.path = path

    def all(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.path.read_bytes().splitlines()]

    def events_with_id(self, audit_id: str) -> list[dict[str, Any]]:
        return [event for event in self.all() if event["auditID"] == audit_id]


@pytest.fixture(scope="module")
def audited_server(launcher: Launcher) -> Iterator[tuple[RunningServer, AuditLog]]:
    policy, path = launcher.folder / "policy.yaml", launcher.folder / "audit.log"
    policy.write_text(_POLICY)
    server = launcher(audit_policy_file=str(policy), audit_log_path=str(path))
    assert server.admin.post("/api/v1/namespaces", {"metadata": {"name": "audited"}}).status == 201
    account = {"metadata": {"name": "default"}}
    assert server.admin.post("/api/v1/namespaces/audited/serviceaccounts", account).status == 201
    yield server, AuditLog(path)
    server.stop()
    launcher.servers.remove(server)


def test_create_is_audited_with_request_and_response_objects(
    audited_server: tuple[RunningServer, AuditLog],
) -> None:
    server, events = audited_server
    response = server.admin.request(
        "POST",
        "/api/v1/namespaces/audited/pods?fieldManager=x",
        pod("a"),
        {"User-Agent": "curl/8", "Audit-ID": "my-id", "X-Forwarded-For": "192.0.2.7, 198.51.100.1"},
    )
    assert response.headers["Audit-Id"] == "my-id"
    (event,) = events.events_with_id("my-id")
    assert list(event) == [
        "kind", "apiVersion", "level", "auditID", "stage", "requestURI", "verb", "user", "sourceIPs",
        "userAgent", "objectRef", "responseStatus", "requestObject", "responseObject",
        "requestReceivedTimestamp", "stageTimestamp", "annotations",
    ]  # fmt: skip
    assert event["stage"] == "ResponseComplete" and event["level"] == "RequestResponse"
    assert event["requestURI"] == "/api/v1/namespaces/audited/pods?fieldManager=x"
    assert event["user"]["username"] == "kubernetes-admin"
    assert event["user"]["groups"] == ["system:masters", "system:authenticated"]
    assert event["sourceIPs"] == ["192.0.2.7", "198.51.100.1", "127.0.0.1"]
    assert event["objectRef"] == {
        "resource": "pods",
        "namespace": "audited",
        "name": "a",
        "apiVersion": "v1",
    }
    assert event["responseStatus"] == {"metadata": {}, "code": 201}
    # The request's object has its defaults, and what admission adds is in the answer only.
    assert event["requestObject"]["spec"]["restartPolicy"] == "Always"
    assert "volumes" not in event["requestObject"]["spec"]
    assert event["responseObject"]["metadata"]["uid"]
    assert "managedFields" not in event["responseObject"]["metadata"]
    assert event["annotations"]["authorization.k8s.io/decision"] == "allow"


def test_errors_patches_and_deletions_are_audited(audited_server: tuple[RunningServer, AuditLog]) -> None:
    server, events = audited_server
    path = "/api/v1/namespaces/audited/configmaps"
    assert server.admin.post(path, {"metadata": {"name": "c"}}).status == 201
    duplicate = server.admin.post(path, {"metadata": {"name": "c"}})
    (event,) = events.events_with_id(duplicate.headers["Audit-Id"])
    assert event["responseStatus"]["reason"] == "AlreadyExists"
    assert event["responseStatus"]["code"] == 409
    assert event["responseStatus"]["status"] == "Failure"
    patched = server.admin.merge_patch(f"{path}/c", {"data": {"a": "b"}})
    (event,) = events.events_with_id(patched.headers["Audit-Id"])
    assert event["requestObject"] == {"data": {"a": "b"}}
    assert event["responseObject"]["data"] == {"a": "b"}
    deleted = server.admin.request("DELETE", f"{path}/c")
    (event,) = events.events_with_id(deleted.headers["Audit-Id"])
    assert event["responseStatus"]["status"] == "Success" and event["verb"] == "delete"


def test_audit_log_omits_what_policy_excludes(audited_server: tuple[RunningServer, AuditLog]) -> None:
    server, events = audited_server
    for path in ("/readyz", "/api/v1/nodes", "/version"):
        response = server.admin.get(path)
        assert events.events_with_id(response.headers["Audit-Id"]) == []
    secret = {"metadata": {"generateName": "s-"}, "stringData": {"password": "hunter2"}}
    response = server.admin.post("/api/v1/namespaces/audited/secrets", secret)
    (event,) = events.events_with_id(response.headers["Audit-Id"])
    assert "requestObject" not in event and "hunter2" not in events.path.read_text()


def test_watch_is_audited_at_response_started_and_complete(
    audited_server: tuple[RunningServer, AuditLog],
) -> None:
    server, events = audited_server
    path = "/api/v1/configmaps?watch=1&timeoutSeconds=1"
    response = server.admin.get(path)
    # The record is made when the stream has ended, which is when its client knows of it too.
    deadline = time.monotonic() + 60
    while (
        len(recorded := events.events_with_id(response.headers["Audit-Id"])) < 2
        and time.monotonic() < deadline
    ):
        time.sleep(0.05)
    stages = [(event["stage"], event["responseStatus"]) for event in recorded]
    code = {"metadata": {}, "code": 200}
    assert stages == [("ResponseStarted", code), ("ResponseComplete", code)]


def test_audit_event_for_denied_impersonated_request_names_both_users(
    audited_server: tuple[RunningServer, AuditLog],
) -> None:
    server, events = audited_server
    response = server.admin.get("/api/v1/configmaps", **{"Impersonate-User": "somebody"})
    assert response.status == 403
    (event,) = events.events_with_id(response.headers["Audit-Id"])
    assert event["user"]["username"] == "kubernetes-admin"
    assert event["impersonatedUser"] == {"username": "somebody", "groups": ["system:authenticated"]}
    assert event["responseStatus"]["reason"] == "Forbidden"
    assert event["annotations"]["authorization.k8s.io/decision"] == "forbid"
    metrics = server.admin.get("/metrics").body.decode()
    assert "apiserver_audit_event_total" in metrics and 'apiserver_audit_level_total{level="None"}' in metrics


def test_unauthenticated_request_is_audited(audited_server: tuple[RunningServer, AuditLog]) -> None:
    server, events = audited_server
    response = server.anonymous.get("/api/v1/configmaps", Authorization="Bearer nonsense")
    assert response.status == 401
    (event,) = events.events_with_id(response.headers["Audit-Id"])
    assert event["stage"] == "ResponseStarted" and event["user"] == {}
    assert event["responseStatus"]["code"] == 401 and "nonsense" not in events.path.read_text()


def test_unwritable_blocking_strict_audit_log_rejects_requests(launch: Launcher, tmp_path: Path) -> None:
    policy = tmp_path / "policy.yaml"
    policy.write_text(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\n"
        "rules: [{level: Metadata, resources: [{resources: [configmaps]}]}]\n"
    )
    server = launch(
        audit_policy_file=str(policy), audit_log_path="/dev/full", audit_log_mode="blocking-strict"
    )
    response = server.admin.get("/api/v1/configmaps")
    assert response.status == 500
    assert response.json["message"] == "Internal error occurred: failed to store audit event"
    assert server.admin.get("/api/v1/nodes").status == 200
    metrics = server.admin.get("/metrics").body.decode()
    assert "apiserver_audit_requests_rejected_total 1.0" in metrics
    assert 'apiserver_audit_error_total{plugin="log"} 1.0' in metrics


class _Collector(http.server.BaseHTTPRequestHandler):
    batches: list[dict[str, Any]]

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.batches.append(json.loads(body))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing."""


def test_audit_webhook_gets_batches_and_loses_nothing_at_shutdown(launch: Launcher, tmp_path: Path) -> None:
    batches: list[dict[str, Any]] = []
    handler = type("Handler", (_Collector,), {"batches": batches})
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as collector:
        thread = threading.Thread(target=collector.serve_forever, args=(0.02,))
        thread.start()
        try:
            policy, config = tmp_path / "policy.yaml", tmp_path / "webhook.conf"
            policy.write_text("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n")
            url = f"http://127.0.0.1:{collector.server_port}/events"
            cluster = {"name": "c", "cluster": {"server": url}}
            context = {"name": "x", "context": {"cluster": "c", "user": ""}}
            config.write_text(
                json.dumps({"clusters": [cluster], "contexts": [context], "current-context": "x"})
            )
            server = launch(
                audit_policy_file=str(policy),
                audit_webhook_config_file=str(config),
                audit_webhook_batch_max_wait="300ms",
            )
            identifiers = [server.admin.get("/version").headers["Audit-Id"] for _ in range(3)]
            deadline = time.monotonic() + 60
            while not batches and time.monotonic() < deadline:
                time.sleep(0.05)
            assert batches and batches[0]["kind"] == "EventList"
            identifiers.append(server.admin.get("/version").headers["Audit-Id"])
            assert server.stop() == 0
            received = [(event["auditID"], event["stage"]) for batch in batches for event in batch["items"]]
            for identifier in identifiers:
                assert (identifier, "RequestReceived") in received and (
                    identifier,
                    "ResponseComplete",
                ) in received
        finally:
            collector.shutdown()
            thread.join()


def test_audit_logs_rotate_and_large_events_are_truncated(launch: Launcher, tmp_path: Path) -> None:
    policy, path = tmp_path / "policy.yaml", tmp_path / "audit.log"
    policy.write_text(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Request, verbs: [create]}]\n"
    )
    server = launch(
        audit_policy_file=str(policy),
        audit_log_path=str(path),
        audit_log_maxsize="1",
        audit_log_maxbackup="2",
        audit_log_compress="true",
    )
    admin = server.admin
    big = {"data": {"x": "y" * 400_000}}
    for _ in range(8):
        response = admin.post(
            "/api/v1/namespaces/default/configmaps", {**big, "metadata": {"generateName": "x-"}}
        )
        assert response.status == 201
    deadline = time.monotonic() + 60
    while True:
        backups = sorted(tmp_path.glob("audit-*.log.gz"))
        if len(backups) == 2 and not list(tmp_path.glob("audit-*.log")):
            break
        assert time.monotonic() < deadline, list(tmp_path.iterdir())
        time.sleep(0.05)
    assert path.stat().st_size < 1024 * 1024 and path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("policy", "flags", "message"),
    [
        pytest.param("rules: [{level: All}]", {}, "Unsupported value", id="level"),
        pytest.param("rules: []", {}, "loaded illegal policy with 0 rules", id="empty"),
        pytest.param("rules: [{level: None, user: [x]}]", {}, "user", id="unknown-field"),
        pytest.param(
            "rules: [{level: None}]", {"audit_log_mode": "sometimes"}, "invalid audit log mode", id="mode"
        ),
    ],
)
def test_invalid_audit_config_fails_startup_with_one_line(
    launch: Launcher, tmp_path: Path, policy: str, flags: dict[str, str], message: str
) -> None:
    path = tmp_path / "policy.yaml"
    path.write_text(f"apiVersion: audit.k8s.io/v1\nkind: Policy\n{policy}\n")
    server = launch(wait=False, audit_policy_file=str(path), audit_log_path=str(tmp_path / "a.log"), **flags)
    assert server.process.wait(60) == 1
    assert message in only_line(server.log)
