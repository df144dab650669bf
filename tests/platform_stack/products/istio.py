"""Istio in ambient mode: mutual TLS between nodes, its policies, and the sidecar injection webhook."""

import json
import re

from tests.e2e.cluster import Object, container, eventually, pod, service, web_server, workload
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

SYSTEM = "istio-system"
NAMESPACE = "mesh"
_REPOSITORY = "https://istio-release.storage.googleapis.com/charts"
_VERSION = "1.30.3"
_SECURITY_API = "security.istio.io/v1"
_MODE = "istio.io/dataplane-mode"
#: Each client has a ServiceAccount of this name. Only the outsider is not in the mesh.
_CLIENTS = ("friend", "stranger", "outsider")


def addons(stack: Stack) -> list[Object]:
    def addon(name: str, chart_name: str, **values: object) -> Object:
        chart = stack.chart(chart_name, repository=_REPOSITORY, version=_VERSION)
        chart["values"] = {"profile": "ambient", **values}
        return {"name": name, "namespace": SYSTEM, "chart": chart, "timeout": support.TIMEOUT}

    small = {"requests": {"cpu": "10m", "memory": "100Mi"}}
    return [
        stack.namespace(SYSTEM),
        addon("istio-base", "base"),
        # An autoscaler would compare the CPU usage with the lowered request, and add replicas.
        addon("istiod", "istiod", resources=small, autoscaleEnabled=False),
        addon("istio-cni", "cni", resources=small),
        addon("ztunnel", "ztunnel", resources=small),
    ]


def use(stack: Stack) -> None:
    """The server and the last policies stay from round to round, and the clients are new in each."""
    cluster = stack.cluster
    for name in ("deployment/istiod", "daemonset/istio-cni-node", "daemonset/ztunnel"):
        _wait_for_rollout(stack, name, namespace=SYSTEM)
    support.create_namespace(stack, NAMESPACE, {_MODE: "ambient"})
    server = _start_server(stack)
    _start_clients(stack, server)

    if stack.memory.get("istio-has-policies"):
        _expect_admitted(stack, server, {"friend"}, "the policies of the previous round")
        support.delete(stack, "peerauthentication/strict", "authorizationpolicy/friends", namespace=NAMESPACE)
    _expect_admitted(stack, server, set(_CLIENTS), "all clients, without policies")
    _check_mutual_tls(stack, server)

    strict = resource(_SECURITY_API, "PeerAuthentication", "strict", spec={"mtls": {"mode": "STRICT"}})
    support.wait_for_webhook(stack, strict, namespace=NAMESPACE)
    cluster.apply(strict, namespace=NAMESPACE)
    _expect_admitted(stack, server, {"friend", "stranger"}, "a STRICT PeerAuthentication")
    rules = [{"from": [{"source": {"principals": [_principal("friend")]}}]}]
    friends = resource(_SECURITY_API, "AuthorizationPolicy", "friends", spec={"rules": rules})
    cluster.apply(friends, namespace=NAMESPACE)
    stack.memory["istio-has-policies"] = True
    _expect_admitted(stack, server, {"friend"}, "an AuthorizationPolicy that admits one ServiceAccount")

    _check_probes(stack, server)
    _check_sidecar_injection(stack)
    support.delete(stack, "pods", "-l", "app!=web", namespace=NAMESPACE)


def _wait_for_rollout(stack: Stack, name: str, *, namespace: str) -> None:
    rollout = ("rollout", "status", name, f"--timeout={SECONDS}s")
    stack.cluster.kubectl("-n", namespace, *rollout, seconds=SECONDS + 10)


def _wait_until_ready(stack: Stack, *pods: str) -> None:
    stack.cluster.wait("pods", *pods, condition="condition=Ready", namespace=NAMESPACE, seconds=SECONDS)


def _principal(account: str) -> str:
    return f"cluster.local/ns/{NAMESPACE}/sa/{account}"


def _pod_name(stack: Stack, role: str) -> str:
    """Names are new in each round, so that the metrics of earlier rounds prove nothing."""
    return f"{role}-{stack.round}"


def _probed_server() -> Object:
    probe = {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 2, "timeoutSeconds": 5}
    return web_server(securityContext=support.RESTRICTED) | {"readinessProbe": probe}


def _start_server(stack: Stack) -> Object:
    """Returns the only pod of the Service `web`."""
    spec = {"serviceAccountName": "web", "terminationGracePeriodSeconds": 1, "containers": [_probed_server()]}
    stack.cluster.apply(
        *(resource("v1", "ServiceAccount", name) for name in ("web", *_CLIENTS)),
        workload("Deployment", "web", spec, replicas=1),
        service("web"),
        namespace=NAMESPACE,
    )
    _wait_for_rollout(stack, "deployment/web", namespace=NAMESPACE)
    # The pods of a removed node stay until the pod garbage collector finds them.
    servers: list[Object] = eventually(
        lambda: stack.cluster.get("pods", "-l", "app=web", namespace=NAMESPACE)["items"],
        lambda pods: len(pods) == 1,
        seconds=SECONDS,
        what="exactly one server",
    )
    return servers[0]


def _start_clients(stack: Stack, server: Object) -> None:
    """No client runs on the server's node."""
    other_node = {"key": "metadata.name", "operator": "NotIn", "values": [server["spec"]["nodeName"]]}
    selector = {"nodeSelectorTerms": [{"matchFields": [other_node]}]}
    clients = [
        pod(
            _pod_name(stack, client),
            container("sleep", "infinity", securityContext=support.RESTRICTED),
            labels={_MODE: "none"} if client == "outsider" else {},
            serviceAccountName=client,
            affinity={"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": selector}},
        )
        for client in _CLIENTS
    ]
    stack.cluster.apply(*clients, namespace=NAMESPACE)
    _wait_until_ready(stack, *(_pod_name(stack, client) for client in _CLIENTS))


def _expect_admitted(stack: Stack, server: Object, admitted: set[str], what: str) -> None:
    """These clients get a response through the Service. The others resolve its name, but get none."""
    host = f"web.{NAMESPACE}.svc.cluster.local"
    script = f"resolve {host}. >/dev/null && {{ httpget -T 10 -q -O - http://{host}/ || echo refused; }}"

    def request(client: str) -> str:
        command = ("exec", _pod_name(stack, client), "--", "sh", "-c", script)
        result = stack.cluster.try_kubectl("-n", NAMESPACE, *command)
        return result.stdout.strip() or result.stderr

    expected = {
        client: server["metadata"]["name"] if client in admitted else "refused" for client in _CLIENTS
    }
    eventually(
        lambda: {client: request(client) for client in _CLIENTS},
        lambda responses: responses == expected,
        seconds=SECONDS,
        what=what,
    )


def _check_mutual_tls(stack: Stack, server: Object) -> None:
    """The ztunnel of the server's node has authenticated the clients in the mesh, and only those."""
    on_node = f"--field-selector=spec.nodeName={server['spec']['nodeName']}"
    [ztunnel] = stack.cluster.get("pods", "-l", "app=ztunnel", on_node, namespace=SYSTEM)["items"]
    path = f"/api/v1/namespaces/{SYSTEM}/pods/{ztunnel['metadata']['name']}:15020/proxy/metrics"
    metrics = stack.cluster.kubectl("get", "--raw", path)
    connections = [
        dict(re.findall(r'(\w+)="([^"]*)"', line))
        for line in metrics.splitlines()
        if line.startswith("istio_tcp_connections_opened_total{")
    ]
    for client in _CLIENTS:
        identities = {
            (labels["source_principal"], labels["destination_principal"])
            for labels in connections
            if (labels["reporter"], labels["source_workload"], labels["connection_security_policy"])
            == ("destination", _pod_name(stack, client), "mutual_tls")
        }
        both_ends = (f"spiffe://{_principal(client)}", f"spiffe://{_principal('web')}")
        assert identities == (set() if client == "outsider" else {both_ends}), (client, connections)


def _check_probes(stack: Stack, server: Object) -> None:
    """Kubelets have no identity in the mesh, yet their probes pass the policies of the whole namespace."""
    name = _pod_name(stack, "probed")
    stack.cluster.apply(pod(name, _probed_server()), namespace=NAMESPACE)
    _wait_until_ready(stack, name, server["metadata"]["name"])
    annotations = stack.cluster.get("pod", name, namespace=NAMESPACE)["metadata"].get("annotations", {})
    assert annotations.get("ambient.istio.io/redirection") == "enabled", annotations


def _check_sidecar_injection(stack: Stack) -> None:
    """Only a dry run. The sidecar's init container needs NET_ADMIN, which baseline Pod Security forbids."""
    namespace = "mesh-sidecars"
    labels = {"istio-injection": "enabled", "pod-security.kubernetes.io/enforce": "privileged"}
    support.create_namespace(stack, namespace, labels)
    result = eventually(
        lambda: support.dry_run(stack, pod("sample", _probed_server()), namespace=namespace),
        lambda result: result.returncode == 0,
        seconds=SECONDS,
        what="the admission of a pod with a sidecar",
    )
    spec = json.loads(result.stdout)["spec"]
    containers = {entry["name"]: entry for entry in spec.get("initContainers", []) + spec["containers"]}
    assert "istio-proxy" in containers, spec
    assert containers["main"]["readinessProbe"]["httpGet"]["path"] == "/app-health/main/readyz", spec
