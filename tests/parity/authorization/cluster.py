"""An API server with two tenants' namespaces, a kubelet that records requests, and an audit log.

The users that ``scenarios.USERS`` names have these permissions:

| user | has |
| --- | --- |
| viewer | get, list and watch on everything in the namespace ``own`` |
| owner | cluster-admin in ``own``, through a RoleBinding |
| service-account | every verb on the objects in ``own`` that are named ``sample`` |
| node | what the Node authorizer grants the node ``sample``, which runs the pod in ``own`` |
| administrator | cluster-admin |
"""

import contextlib
import http.client
import http.server
import json
import ssl
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from tests.parity.api_server import ApiServer, Pki, api_server
from tests.parity.authorization.scenarios import NAME
from tests.parity.implementations import Implementation
from tests.support.waiting import eventually

#: Every object outside the namespace ``own`` has this text in an annotation.
FOREIGN = "belongs-to-another-tenant"
_RBAC = "/apis/rbac.authorization.k8s.io/v1"
_CERTIFICATES = {
    "viewer": ("viewer", ""),
    "owner": ("owner", ""),
    "node": (f"system:node:{NAME}", "system:nodes"),
    "administrator": ("administrator", ""),
}
#: The group, plural and scope of each CRD. A path below the last one also reads as a namespace.
_CRDS = (
    ("example.com", "widgets", "Namespaced"),
    ("example.com", "gadgets", "Cluster"),
    ("cluster.example.com", "namespaces", "Cluster"),
)


class _Handler(http.server.BaseHTTPRequestHandler):
    """Records a request. It has no opinion on a SubjectAccessReview, and is no real kubelet."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1

    def respond(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path.startswith("/authorize"):
            review = json.loads(body)
            self.server.received.append(review["spec"])
            status, body = 200, json.dumps({**review, "status": {"allowed": False}}).encode()
        else:
            self.server.received.append(self.path.partition("?")[0])
            status, body = 400, b""
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = do_OPTIONS = respond

    def log_message(self, *arguments: Any) -> None:
        """Logs nothing."""


class _Recorder(http.server.ThreadingHTTPServer):
    def __init__(self, pki: Pki) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.received: list[Any] = []
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*pki.issue("recorder", sans=("127.0.0.1",)))
        self.socket = context.wrap_socket(self.socket, server_side=True)

    def handle_error(self, *arguments: Any) -> None:
        """Ignores that an API server reset its connection."""


@contextlib.contextmanager
def _running_recorder(pki: Pki) -> Iterator[_Recorder]:
    with _Recorder(pki) as recorder:
        threading.Thread(target=recorder.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield recorder
        finally:
            recorder.shutdown()


@dataclass(frozen=True)
class Cluster:
    server: ApiServer
    audit_log: Path
    token: str
    #: The specs of the SubjectAccessReviews, and the paths of the requests to the kubelet.
    reviews: list[dict[str, Any]]
    kubelet_requests: list[str]

    def connect(self, user: str) -> http.client.HTTPSConnection:
        """Returns a connection that sends paths as they are, which httpx does not."""
        context = self.server.pki.client_context(*_CERTIFICATES.get(user, ()))
        return http.client.HTTPSConnection(self.server.host, self.server.port, context=context, timeout=60)


@contextlib.contextmanager
def cluster(implementation: Implementation, directory: Path) -> Iterator[Cluster]:
    pki = Pki(directory / "pki")
    with _running_recorder(pki) as webhook, _running_recorder(pki) as kubelet:
        flags = _flags(directory, pki, webhook.server_port)
        with api_server(implementation, directory, flags, pki=pki) as server, server.client() as admin:
            _create_objects(admin, kubelet.server_port)
            _grant_permissions(admin)
            token = _create(admin, f"/api/v1/namespaces/own/serviceaccounts/{NAME}/token", spec={})
            _wait_for_authorizers(server)
            audit_log = directory / "audit.log"
            yield Cluster(server, audit_log, token["status"]["token"], webhook.received, kubelet.received)


def _flags(directory: Path, pki: Pki, webhook_port: int) -> dict[str, str | Path | None]:
    policy = {
        "apiVersion": "audit.k8s.io/v1",
        "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [{"level": "None", "userGroups": ["system:masters"]}, {"level": "Metadata"}],
    }
    endpoint = {"server": f"https://127.0.0.1:{webhook_port}/authorize"}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "webhook", "cluster": endpoint | {"certificate-authority": str(pki.ca_file)}}],
        "users": [{"name": "webhook", "user": {}}],
        "contexts": [{"name": "webhook", "context": {"cluster": "webhook", "user": "webhook"}}],
        "current-context": "webhook",
    }
    (directory / "audit-policy.json").write_text(json.dumps(policy))
    (directory / "webhook.kubeconfig").write_text(json.dumps(kubeconfig))
    return {
        "authorization-mode": "Webhook,Node,RBAC",
        "authorization-webhook-config-file": directory / "webhook.kubeconfig",
        "authorization-webhook-version": "v1",
        "authorization-webhook-cache-authorized-ttl": "0s",
        "authorization-webhook-cache-unauthorized-ttl": "0s",
        "enable-admission-plugins": "NodeRestriction",
        "audit-policy-file": directory / "audit-policy.json",
        "audit-log-path": directory / "audit.log",
        "audit-log-maxsize": "10000",
    }


def _create(admin: httpx.Client, path: str, name: str = NAME, **fields: Any) -> dict[str, Any]:
    in_own_namespace = "/namespaces/own/" in path or (path, name) == ("/api/v1/namespaces", "own")
    metadata = {"name": name, "annotations": {} if in_own_namespace else {"tenant": FOREIGN}}
    response = admin.post(path, json={"metadata": metadata, **fields})
    assert response.status_code == 201, response.text
    return response.json()


def _create_objects(admin: httpx.Client, kubelet_port: int) -> None:
    for group, plural, scope in _CRDS:
        _create_crd(admin, group, plural, scope)
    status = {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": kubelet_port}},
    }
    for namespace, node in (("own", NAME), ("other", "another")):
        _create(admin, "/api/v1/nodes", node, status=status)
        _create(admin, "/api/v1/namespaces", namespace)
        core = f"/api/v1/namespaces/{namespace}"
        for plural in ("serviceaccounts", "secrets", "configmaps"):
            _create(admin, f"{core}/{plural}")
        _create(admin, f"{core}/serviceaccounts", "default")
        _create(admin, f"{core}/secrets", "another")
        _create(admin, f"{core}/services", spec={"ports": [{"port": 80}]})
        _create(admin, f"{core}/endpoints")
        spec = {
            "nodeName": node,
            "serviceAccountName": NAME,
            "containers": [{"name": "app", "image": "example.com/app:1"}],
            "volumes": [{"name": "secret", "secret": {"secretName": NAME}}],
        }
        _create(admin, f"{core}/pods", spec=spec)
        labels = {"app": NAME}
        template = {"metadata": {"labels": labels}, "spec": spec}
        deployment = {"selector": {"matchLabels": labels}, "template": template}
        _create(admin, f"/apis/apps/v1/namespaces/{namespace}/deployments", spec=deployment)
        widget = {"apiVersion": "example.com/v1", "kind": "Widget", "spec": {"replicas": 1}}
        _create(admin, f"/apis/example.com/v1/namespaces/{namespace}/widgets", **widget)
    _create(admin, "/apis/example.com/v1/gadgets", **widget | {"kind": "Gadget"})
    custom_namespace = {"apiVersion": "cluster.example.com/v1", "kind": "Namespace"}
    _create(admin, "/apis/cluster.example.com/v1/namespaces", "own", **custom_namespace)


def _create_crd(admin: httpx.Client, group: str, plural: str, scope: str) -> None:
    scale = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
        "subresources": {"status": {}, "scale": scale},
    }
    names = {"plural": plural, "kind": plural[:-1].title()}
    spec = {"group": group, "scope": scope, "names": names, "versions": [version]}
    _create(admin, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{plural}.{group}", spec=spec)
    eventually(lambda: admin.get(f"/apis/{group}/v1/{plural}").status_code == 200, f"the CRD {plural}")
    eventually(lambda: plural in admin.get(f"/apis/{group}/v1").text, f"{plural} in discovery")


def _grant_permissions(admin: httpx.Client) -> None:
    all_resources = {"apiGroups": ["*"], "resources": ["*"]}
    _create(
        admin, f"{_RBAC}/clusterroles", "viewer", rules=[all_resources | {"verbs": ["get", "list", "watch"]}]
    )
    _create(
        admin,
        f"{_RBAC}/clusterroles",
        "named",
        rules=[all_resources | {"verbs": ["*"], "resourceNames": [NAME]}],
    )
    for bindings, subject, role in (
        ("clusterrolebindings", "administrator", "cluster-admin"),
        ("namespaces/own/rolebindings", "owner", "cluster-admin"),
        ("namespaces/own/rolebindings", f"system:serviceaccount:own:{NAME}", "named"),
        ("namespaces/own/rolebindings", "viewer", "viewer"),
    ):
        reference = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role}
        subjects = [{"kind": "User", "name": subject}]
        _create(admin, f"{_RBAC}/{bindings}", subject, roleRef=reference, subjects=subjects)


def _wait_for_authorizers(server: ApiServer) -> None:
    """Upstream's authorizers read from informers, which see new objects a moment later."""
    for user in _CERTIFICATES.values():
        with server.client(*user) as client:
            secret = f"/api/v1/namespaces/own/secrets/{NAME}"
            eventually(lambda: client.get(secret).status_code == 200, f"the permissions of {user}")  # noqa: B023
