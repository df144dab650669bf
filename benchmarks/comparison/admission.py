"""Admission webhooks and policies for `writes.py`. Each kind applies to the pods of one namespace."""

import base64
import collections
import contextlib
import copy
import http.server
import json
import ssl
import threading
from collections.abc import Iterator

from tests.component.apiserver.running_server import Authority
from tests.support import dataset
from tests.support.dataset import Object

WEBHOOK_NAMESPACE, POLICY_NAMESPACE = dataset.NAMESPACES[1:3]
INJECTED_LABEL = "injected"
_API_VERSION = "admissionregistration.k8s.io/v1"
_POD_RULES = [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}]
_SIDECAR = {"name": "mesh", "image": "registry.example.com/mesh:1.2.3", "args": ["--port=15001"]}
_PATCH = [
    {"op": "add", "path": f"/metadata/labels/{INJECTED_LABEL}", "value": "true"},
    {"op": "add", "path": "/spec/containers/-", "value": _SIDECAR},
]
#: What each policy requires of every container ``c``, and fields of a container that violate it.
_POLICIES: dict[str, tuple[str, Object]] = {
    "registry": ("c.image.startsWith('registry.example.com/')", {"image": "other.example.com/app:1.0.0"}),
    "tag": (r"c.image.matches(':[0-9]+(\\.[0-9]+){2}$')", {"image": "registry.example.com/app:latest"}),
    "limits": (
        "has(c.resources.limits) && quantity(c.resources.limits.memory).isLessThan(quantity('4Gi'))",
        {"resources": {"limits": {"memory": "8Gi"}}},
    ),
    "capabilities": (
        "c.?securityContext.?capabilities.?drop.orValue([]).exists(name, name == 'ALL')",
        {"securityContext": {}},
    ),
    "tokens": (
        "!has(c.env) || c.env.all(e, !e.name.endsWith('_TOKEN') || has(e.valueFrom))",
        {"env": [{"name": "API_TOKEN", "value": "example"}]},
    ),
}


def _configuration(kind: str, name: str, **fields: object) -> Object:
    return {"apiVersion": _API_VERSION, "kind": kind, "metadata": {"name": name}, **fields}


def _only_in(namespace: str) -> Object:
    return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}


def policies() -> list[Object]:
    """Returns the ValidatingAdmissionPolicies, each followed by its binding."""
    objects = []
    for name, (condition, _) in _POLICIES.items():
        policy = {
            "matchConstraints": {"resourceRules": _POD_RULES},
            "variables": [
                {
                    "name": "containers",
                    "expression": "object.spec.containers + object.spec.?initContainers.orValue([])",
                }
            ],
            "validations": [{"expression": f"variables.containers.all(c, {condition})"}],
        }
        binding = {
            "policyName": name,
            "validationActions": ["Deny"],
            "matchResources": _only_in(POLICY_NAMESPACE),
        }
        objects.append(_configuration("ValidatingAdmissionPolicy", name, spec=policy))
        objects.append(_configuration("ValidatingAdmissionPolicyBinding", name, spec=binding))
    return objects


def violating_pods(pod: Object) -> list[Object]:
    """Returns a copy of the pod for each policy, which only that policy rejects."""
    pods = [copy.deepcopy(pod) for _ in _POLICIES]
    for changed, (_, fields) in zip(pods, _POLICIES.values(), strict=True):
        changed["spec"]["containers"][0] |= fields
    return pods


class WebhookServer(http.server.ThreadingHTTPServer):
    """Admits every pod, and injects a sidecar at ``/mutating``. ``calls`` has the requests' UIDs by path."""

    request_queue_size = 64

    def __init__(self, authority: Authority) -> None:
        super().__init__(("127.0.0.1", 0), _WebhookHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.issue("webhook", usage="server"))
        self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.calls: dict[str, list[str]] = collections.defaultdict(list)
        self._ca_bundle = base64.b64encode(authority.cafile.read_bytes()).decode()

    def configurations(self) -> list[Object]:
        def configuration(name: str) -> Object:
            url = f"https://127.0.0.1:{self.server_port}/{name}"
            webhook = {
                "name": f"{name}.example.com",
                "clientConfig": {"url": url, "caBundle": self._ca_bundle},
                "rules": _POD_RULES,
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "timeoutSeconds": 30,
                **_only_in(WEBHOOK_NAMESPACE),
            }
            return _configuration(f"{name.title()}WebhookConfiguration", name, webhooks=[webhook])

        return [configuration("mutating"), configuration("validating")]


class _WebhookHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = -1  # The headers and the body are sent together.
    server: WebhookServer

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        path, response = self.path.partition("?")[0], {"uid": review.pop("request")["uid"], "allowed": True}
        self.server.calls[path].append(response["uid"])
        if path == "/mutating":
            patch = base64.b64encode(json.dumps(_PATCH).encode()).decode()
            response |= {"patchType": "JSONPatch", "patch": patch}
        body = json.dumps({**review, "response": response}).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):  # The API server is killed at the end.
            super().handle()


@contextlib.contextmanager
def webhook_server(authority: Authority) -> Iterator[WebhookServer]:
    with WebhookServer(authority) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
