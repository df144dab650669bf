"""What users expect of any CNI plugin: pods reach each other across nodes, and NetworkPolicies apply."""

import contextlib
import http.client
from collections.abc import Callable, Sequence

from tests.e2e.cluster import Cluster, Object, container, eventually, names, service, web_server, workload
from tests.platform_stack.stack import Stack

NAMESPACE = "network-checks"
_HOST = "network-checks.example"
_SERVICE_NAME = f"web.{NAMESPACE}.svc.cluster.local"
_DNS = "dns"
_SECONDS = 180

type GatewayPolicy = Callable[[Sequence[Object]], Object]
"""Takes the Nodes, and returns the policy that admits the gateway to the pods with the label app=web."""


def network_policy(name: str, selector: Object, **spec: object) -> Object:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name},
        "spec": {"podSelector": selector, **spec},
    }


def app(name: str) -> Object:
    return {"matchLabels": {"app": name}}


def check(stack: Stack, gateway_policy: GatewayPolicy) -> None:
    """The servers stay from round to round, and the clients and policies are new in each."""
    cluster = stack.cluster
    _deploy(stack)
    servers, clients = _ready_pods(cluster, "web"), _ready_pods(cluster, "client")
    assert len(servers) > 1, "the checks need two schedulable nodes"

    def expect(targets: set[str], what: str) -> None:
        eventually(
            lambda: {client: _reachable(cluster, client, servers) for client in names(clients)},
            lambda reached: reached == dict.fromkeys(names(clients), targets),
            seconds=_SECONDS,
            what=what,
        )

    def apply(*policies: Object) -> None:
        cluster.apply(*policies, namespace=NAMESPACE)

    everything = {_DNS, *names(servers)}
    expect(everything, "DNS and the pods of all nodes, without policies")
    apply(network_policy("default-deny", {}, policyTypes=["Ingress", "Egress"]))
    expect(set(), "a default-deny policy")
    apply(_dns_policy())
    expect({_DNS}, "a policy that allows DNS by k8s-app: kube-dns")

    nodes = cluster.get("nodes")["items"]
    apply(gateway_policy(nodes))
    for node in sorted(server["spec"]["nodeName"] for server in servers):
        _expect_gateway_to_reach(cluster.addresses[node], set(names(servers)))
    # Admitting the gateway must not admit pods.
    apply(network_policy("egress", app("client"), policyTypes=["Egress"], egress=[{}]))
    expect({_DNS}, "a policy that admits only the gateway")
    apply(network_policy("clients", app("web"), ingress=[{"from": [{"podSelector": app("client")}]}]))
    expect(everything, "a policy that admits the clients")

    cluster.kubectl("-n", NAMESPACE, "delete", gateway_policy(nodes)["kind"], "--all")
    cluster.kubectl("-n", NAMESPACE, "delete", "networkpolicies", "--all")
    cluster.kubectl("-n", NAMESPACE, "delete", "daemonset/client", "--cascade=foreground", seconds=_SECONDS)


def _deploy(stack: Stack) -> None:
    labels = {"pod-security.kubernetes.io/enforce": "baseline"}
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    server = web_server() | {"readinessProbe": {"httpGet": {"path": "/", "port": "http"}}}
    stack.cluster.apply(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}},
        *(
            workload("DaemonSet", name, {"terminationGracePeriodSeconds": 1, "containers": [main]})
            for name, main in (("web", server), ("client", container("sleep", "infinity")))
        ),
        service("web"),
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": {"name": "web"},
            "spec": {"rules": [{"host": _HOST, "http": {"paths": paths}}]},
        },
        namespace=NAMESPACE,
    )


def _ready_pods(cluster: Cluster, name: str) -> list[Object]:
    rollout = ("rollout", "status", f"daemonset/{name}", f"--timeout={_SECONDS}s")
    cluster.kubectl("-n", NAMESPACE, *rollout, seconds=_SECONDS + 10)
    nodes = names(cluster.get("nodes")["items"])
    # The pods of a removed node stay until the pod garbage collector finds them.
    pods = cluster.get("pods", "-l", f"app={name}", namespace=NAMESPACE)["items"]
    return [pod for pod in pods if pod["spec"]["nodeName"] in nodes]


def _reachable(cluster: Cluster, client: str, servers: Sequence[Object]) -> set[str] | None:
    """The servers that respond to a client, and `dns` if it resolves names. None if exec fails."""
    requests = [f"httpget -T 2 -q -O - http://{server['status']['podIP']}:9376/" for server in servers]
    requests.append(f"timeout 2 resolve {_SERVICE_NAME}. >/dev/null && echo {_DNS}")
    script = "".join(f'echo "$({request})" & ' for request in requests) + "wait"
    result = cluster.try_kubectl("-n", NAMESPACE, "exec", client, "--", "sh", "-c", script)
    return None if result.returncode else set(result.stdout.split())


def _dns_policy() -> Object:
    peer = {
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
        "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
    }
    ports = [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    return network_policy("dns", {}, policyTypes=["Egress"], egress=[{"to": [peer], "ports": ports}])


def _expect_gateway_to_reach(address: str, servers: set[str]) -> None:
    """One node's gateway gets responses from the pods of all nodes."""
    responses: set[str] = set()

    def request() -> set[str]:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
            try:
                connection.request("GET", "/", headers={"Host": _HOST})
                responses.add(connection.getresponse().read().decode().strip())
            except (OSError, http.client.HTTPException) as error:
                responses.add(repr(error))
        return responses

    eventually(request, servers.issubset, seconds=_SECONDS, what=f"all pods through the gateway at {address}")
