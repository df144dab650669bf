"""NetworkPolicies are enforced within and between nodes, from the moment that a pod starts."""

from tests.e2e.cluster import Cluster, Object, container, eventually, idle_pod, pod, service, web_server

ASK = "httpget -T 1 -q -O - http://{}/"


def network_policy(name: str, selector: Object, **spec: object) -> Object:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name},
        "spec": {"podSelector": selector, **spec},
    }


def app_selector(name: str) -> Object:
    return {"matchLabels": {"app": name}}


def test_network_policy_admits_only_selected_clients(cluster: Cluster, namespace: str) -> None:
    servers = {f"web-{node}": node for node in ("w1", "w2")}
    clients = ("friend", "stranger")
    cluster.apply(
        *(pod(name, web_server(), labels={"app": "web"}, nodeName=node) for name, node in servers.items()),
        *(idle_pod(name, labels={"app": name}, nodeName="w1") for name in clients),
        service("web"),
        namespace=namespace,
    )
    pods = [f"pod/{name}" for name in (*servers, *clients)]
    cluster.wait(*pods, condition="condition=Ready", namespace=namespace)
    targets = {
        name: f"{cluster.get('pod', name, namespace=namespace)['status']['podIP']}:9376" for name in servers
    }
    targets["service"] = cluster.get("service", "web", namespace=namespace)["spec"]["clusterIP"]

    def reachable_servers() -> dict[str, set[str]]:
        """The targets that each client can reach."""
        by_client: dict[str, set[str]] = {}
        for client in clients:
            script = "; ".join(
                f"{ASK.format(target)} >/dev/null 2>&1 && echo {name}" for name, target in targets.items()
            )
            result = cluster.try_kubectl("-n", namespace, "exec", client, "--", "sh", "-c", f"{script}; true")
            by_client[client] = set(result.stdout.split())
        return by_client

    all_servers, no_servers = set(targets), set[str]()
    eventually(
        reachable_servers,
        lambda actual: actual == dict.fromkeys(clients, all_servers),
        what="answers without policies",
    )
    cluster.apply(network_policy("default-deny", {}, policyTypes=["Ingress"]), namespace=namespace)
    eventually(
        reachable_servers, lambda actual: actual == dict.fromkeys(clients, no_servers), what="default deny"
    )
    rule = {"from": [{"podSelector": app_selector("friend")}], "ports": [{"port": "http"}]}
    cluster.apply(network_policy("friends", app_selector("web"), ingress=[rule]), namespace=namespace)
    expected = {"friend": all_servers, "stranger": no_servers}
    eventually(reachable_servers, lambda actual: actual == expected, what="only the friend gets in")
    # The kubelet's probes go on, and so do the API server's requests by way of the node.
    for name in servers:
        status = cluster.get("pod", name, namespace=namespace)["status"]
        assert {condition["type"]: condition["status"] for condition in status["conditions"]}[
            "Ready"
        ] == "True"
        assert status["containerStatuses"][0]["restartCount"] == 0
    cluster.kubectl("-n", namespace, "delete", "networkpolicies", "--all")
    eventually(
        reachable_servers,
        lambda actual: actual == dict.fromkeys(clients, all_servers),
        what="answers as before",
    )


def test_network_policy_isolates_new_pod_from_startup(cluster: Cluster, namespace: str) -> None:
    cluster.apply(pod("web", web_server(), nodeName="w2"), namespace=namespace)
    cluster.wait("pod/web", condition="condition=Ready", namespace=namespace)
    address = cluster.get("pod", "web", namespace=namespace)["status"]["podIP"]
    request = ASK.format(f"{address}:9376")
    cluster.apply(
        network_policy("locked", app_selector("locked"), policyTypes=["Egress"]),
        network_policy(
            "open", app_selector("open"), policyTypes=["Egress"], egress=[{"to": [{"podSelector": {}}]}]
        ),
        namespace=namespace,
    )
    # It asks as soon as it can and as often as it can; the first answer ends it.
    script = f"end=$(($(date +%s) + 5)); while [ $(date +%s) -lt $end ]; do {request} && exit 0; done; exit 7"
    probe_container = container("sh", "-c", script)
    cluster.apply(
        *(
            pod(
                f"{label}-{number}",
                probe_container,
                labels={"app": label},
                nodeName="w1",
                restartPolicy="Never",
            )
            for label in ("locked", "open")
            for number in range(3)
        ),
        namespace=namespace,
    )
    for label, phase in (("open", "Succeeded"), ("locked", "Failed")):
        for number in range(3):
            cluster.wait(
                f"pod/{label}-{number}", condition=f"jsonpath={{.status.phase}}={phase}", namespace=namespace
            )


def test_pod_waits_with_an_event_while_kube_network_is_down(cluster: Cluster, namespace: str) -> None:
    cluster.apply(network_policy("others", app_selector("other")), namespace=namespace)
    eventually(lambda: "known-pods" in cluster.on("w1", "ls /run/kube-network"), what="an enforced policy")
    cluster.on("w1", "systemctl stop kube-network")
    try:
        cluster.apply(idle_pod("late", nodeName="w1"), namespace=namespace)
        eventually(
            lambda: "kube-network is not running" in cluster.kubectl("-n", namespace, "get", "events"),
            what="an Event that names the cause",
        )
        assert cluster.get("pod", "late", namespace=namespace)["status"]["phase"] == "Pending"
        cluster.wait("node/w1", condition="condition=Ready", seconds=1)
    finally:
        cluster.on("w1", "systemctl start kube-network")
    cluster.wait("pod/late", condition="condition=Ready", namespace=namespace, seconds=120)
    lookup = ("nslookup", "-type=a", "kubernetes.default.svc.cluster.local.")
    assert "Name:" in cluster.kubectl("-n", namespace, "exec", "late", "--", *lookup)


def test_pod_with_host_port_53_leaves_cluster_dns_alone(cluster: Cluster, namespace: str) -> None:
    blocker = idle_pod("blocker", nodeName="cp1")
    blocker["spec"]["containers"][0]["ports"] = [{"containerPort": 53, "hostPort": 53, "protocol": "UDP"}]
    cluster.apply(blocker, idle_pod("client", nodeName="w1"), namespace=namespace)
    for name in ("blocker", "client"):
        cluster.wait(f"pod/{name}", condition="condition=Ready", namespace=namespace)
    lookup = ("nslookup", "-type=a", "kubernetes.default.svc.cluster.local.")
    assert "Name:" in cluster.kubectl("-n", namespace, "exec", "client", "--", *lookup)
    slices = cluster.get("endpointslice", "kube-dns-cp1", namespace="kube-system")
    assert {port["port"] for port in slices["ports"]} == {10253}


def test_dns_only_egress_policy_allows_dns_and_blocks_other_traffic(cluster: Cluster, namespace: str) -> None:
    dns = {"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}
    rule = {"to": [dns], "ports": [{"port": 53, "protocol": "UDP"}]}
    cluster.apply(
        network_policy("dns", {}, policyTypes=["Egress"], egress=[rule]),
        idle_pod("client", nodeName="w1"),
        namespace=namespace,
    )
    cluster.wait("pod/client", condition="condition=Ready", namespace=namespace)

    def on_client(command: str) -> int:
        return cluster.try_kubectl("-n", namespace, "exec", "client", "--", "sh", "-c", command).returncode

    name = "kubernetes.default.svc.cluster.local"
    eventually(lambda: on_client(f"nslookup {name}") == 0, what="an answer of cluster DNS")
    server = cluster.get("service", "kubernetes", namespace="default")["spec"]["clusterIP"]
    assert on_client(f"nc -w 2 {server} 443 </dev/null") != 0
    cluster.kubectl("-n", namespace, "delete", "networkpolicies", "--all")
    eventually(
        lambda: on_client(f"nc -w 2 {server} 443 </dev/null") == 0, what="the API server, once allowed"
    )
