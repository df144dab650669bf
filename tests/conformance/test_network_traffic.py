"""Traffic reaches pods: directly, by Services of every type, by host ports and through the API server.

Source: test/e2e/common/network/networking.go, test/e2e/network/{service,hostport,proxy}.go.
"""

import pytest

from tests.conformance.conftest import Cluster, Namespace, shell, unique_name
from tests.e2e.cluster import Object, container, eventually, pod, service

conformance = pytest.mark.conformance


def _server_pod(name: str, node: str = "", **spec: object) -> Object:
    """A server that responds over HTTP and UDP on port 8080."""
    body = pod(name, container("testserver", "http", "8080"), labels={"app": spec.pop("app", name)}, **spec)
    if node:
        body["spec"]["nodeName"] = node
    return body


def _distinct_responses(
    namespace: Namespace, client: str, protocol: str, address: str, port: int, count: int = 1
) -> set[str]:
    """The distinct responses to ``count`` hostname requests, with "" for no response.

    The busybox shell's built-in ``wget`` crashes, so this uses the image's httpget.
    """
    command = {
        "http": f"httpget -T 2 -qO- http://{address}:{port}/hostname",
        "udp": f"nettool udp {address} {port} hostname",
    }[protocol]
    loop = f"for i in $(seq {count}); do ({command} || true) 2>/dev/null; echo; done"
    lines = {line.strip() for line in namespace.execute(client, "sh", "-c", loop).splitlines()}
    return (lines - {""}) or {""}


def _wait_for_responses(
    namespace: Namespace,
    client: str,
    protocol: str,
    address: str,
    port: int,
    expected_value: set[str],
    count: int = 1,
) -> None:
    eventually(
        lambda: _distinct_responses(namespace, client, protocol, address, port, count),
        lambda actual: actual == expected_value,
        what=f"{protocol}://{address}:{port} answers as {expected_value}",
    )


_CHECKS = "[sig-network] Networking Granular Checks: Pods should function for"


@conformance(
    f"{_CHECKS} intra-pod communication: http",
    f"{_CHECKS} intra-pod communication: udp",
    f"{_CHECKS} node-pod communication: http",
    f"{_CHECKS} node-pod communication: udp",
)
def test_pods_and_nodes_reach_pods_on_every_node(shared: Namespace, cluster: Cluster) -> None:
    prefix = unique_name("net")
    servers = {f"{prefix}-{number}": node["metadata"]["name"] for number, node in enumerate(cluster.nodes())}
    for name, node in servers.items():
        shared.make("v1", "pods", _server_pod(name, node))
    shared.run(pod(f"{prefix}-host", shell("exec sleep 600"), hostNetwork=True))
    addresses = {name: shared.wait_for_pod_phase(name)["status"]["podIP"] for name in servers}
    assert len(addresses) >= 2
    for client in (next(iter(servers)), f"{prefix}-host"):
        for name, address in addresses.items():
            for protocol in ("http", "udp"):
                _wait_for_responses(shared, client, protocol, address, 8080, {name})


_SERVICES = "[sig-network] Services should"


def _node_addresses(cluster: Cluster) -> list[str]:
    return [
        address["address"]
        for node in cluster.nodes()
        for address in node["status"]["addresses"]
        if address["type"] == "InternalIP"
    ]


@conformance(
    f"{_SERVICES} be able to change the type from ClusterIP to ExternalName",
    f"{_SERVICES} be able to change the type from ExternalName to ClusterIP",
    f"{_SERVICES} be able to change the type from ExternalName to NodePort",
    f"{_SERVICES} be able to change the type from NodePort to ExternalName",
    f"{_SERVICES} be able to create a functioning NodePort service",
)
def test_service_keeps_working_after_type_change(shared: Namespace, cluster: Cluster) -> None:
    name, server = unique_name("changing"), unique_name("server")
    target = f"{server}-target"
    shared.run(_server_pod(server, app=name))
    ports = [{"port": 80, "targetPort": 8080}]
    shared.make("v1", "services", service(target, selector={"app": name}, ports=ports))
    path = shared.path("v1", "services", name)
    cname = f"{target}.{shared.name}.svc.cluster.local"
    external = {"type": "ExternalName", "externalName": cname}
    shared.make("v1", "services", {"metadata": {"name": name}, "spec": external})

    def change_service_type(kind: str) -> Object:
        def edit(obj: Object) -> None:
            if kind == "ExternalName":
                obj["spec"] = {**external, "selector": {"app": name}}
            else:
                obj["spec"].pop("externalName", None)
                obj["spec"].update(type=kind, ports=ports, selector={"app": name})

        changed: Object = shared.api.update_with_retry(path, edit)["spec"]
        return changed

    for kind in ("ClusterIP", "ExternalName", "NodePort", "ExternalName"):
        spec = change_service_type(kind)
        if kind == "ExternalName":
            assert not spec.get("clusterIP")
            assert not any(port.get("nodePort") for port in spec.get("ports") or ())
            eventually(
                lambda: shared.execute(
                    server, "sh", "-c", f"nslookup -type=cname {name}.{shared.name}.svc.cluster.local || true"
                ),
                lambda output: f"canonical name = {cname}" in output,
                what="a CNAME record",
            )
            continue
        assert spec["clusterIP"]
        _wait_for_responses(shared, server, "http", name, 80, {server})
        _wait_for_responses(shared, server, "http", spec["clusterIP"], 80, {server})
        if kind == "NodePort":
            for address in _node_addresses(cluster):
                _wait_for_responses(shared, server, "http", address, spec["ports"][0]["nodePort"], {server})


@conformance(
    f"{_SERVICES} have session affinity work for service with type clusterIP",
    f"{_SERVICES} have session affinity work for NodePort service",
    f"{_SERVICES} be able to switch session affinity for service with type clusterIP",
    f"{_SERVICES} be able to switch session affinity for NodePort service",
)
def test_session_affinity_pins_client_to_one_pod(shared: Namespace, cluster: Cluster) -> None:
    name = unique_name("affinity")
    servers = {f"{name}-{number}" for number in range(3)}
    for server in servers:
        shared.make("v1", "pods", _server_pod(server, app=name))
    for server in servers:
        shared.wait_for_pod_phase(server)
    client = f"{name}-client"
    shared.run(pod(client, shell("exec sleep 600")))
    ports = [{"port": 80, "targetPort": 8080}]
    spec = shared.make(
        "v1", "services", service(name, type="NodePort", ports=ports, sessionAffinity="ClientIP")
    )["spec"]
    assert spec["sessionAffinityConfig"] == {"clientIP": {"timeoutSeconds": 10800}}
    targets = [(spec["clusterIP"], 80), (_node_addresses(cluster)[0], spec["ports"][0]["nodePort"])]
    path = shared.path("v1", "services", name)
    for affinity in ("ClientIP", "None", "ClientIP"):
        shared.api.update_with_retry(
            path, lambda obj, affinity=affinity: obj["spec"].update(sessionAffinity=affinity)
        )
        for address, port in targets:
            eventually(
                lambda address=address, port=port: _distinct_responses(
                    shared, client, "http", address, port, 15
                ),
                lambda actual, is_sticky=affinity == "ClientIP": (
                    len(actual - {""}) == 1 if is_sticky else len(actual) > 1
                ),
                what=f"affinity {affinity} at {address}:{port}",
            )


@conformance(f"{_SERVICES} serve endpoints on same port and different protocols")
def test_service_serves_tcp_and_udp_on_same_port(shared: Namespace) -> None:
    name = unique_name("protocols")
    shared.run(_server_pod(name))
    ports_by_protocol = {
        protocol: {"name": protocol.lower(), "port": 80, "targetPort": 8080, "protocol": protocol}
        for protocol in ("TCP", "UDP")
    }
    address = shared.make("v1", "services", service(name, ports=list(ports_by_protocol.values())))["spec"][
        "clusterIP"
    ]
    path = shared.path("v1", "services", name)
    for protocols in (("TCP", "UDP"), ("TCP",), ("UDP",)):
        ports = [ports_by_protocol[protocol] for protocol in protocols]
        shared.api.update_with_retry(path, lambda obj, ports=ports: obj["spec"].update(ports=ports))
        for protocol, client in (("TCP", "http"), ("UDP", "udp")):
            _wait_for_responses(shared, name, client, address, 80, {name if protocol in protocols else ""})


@conformance(
    "[sig-network] HostPort validates that there is no conflict between pods with same hostPort but different hostIP and protocol"
)
def test_same_host_port_with_different_host_ip_or_protocol_does_not_conflict(
    shared: Namespace, cluster: Cluster
) -> None:
    node = cluster.nodes()[0]
    address = next(item["address"] for item in node["status"]["addresses"] if item["type"] == "InternalIP")
    prefix = unique_name("hostport")
    selector = {"kubernetes.io/hostname": node["metadata"]["labels"]["kubernetes.io/hostname"]}
    bindings = (("127.0.0.1", "TCP"), (address, "TCP"), (address, "UDP"))
    for number, (host, protocol) in enumerate(bindings):
        body = _server_pod(f"{prefix}-{number}", nodeSelector=selector)
        port = {"containerPort": 8080, "hostPort": 54323, "hostIP": host, "protocol": protocol}
        body["spec"]["containers"][0]["ports"] = [port]
        shared.make("v1", "pods", body)
    for number in range(len(bindings)):
        shared.wait_for_pod_phase(f"{prefix}-{number}")
    client = f"{prefix}-client"
    shared.run(pod(client, shell("exec sleep 600"), hostNetwork=True, nodeSelector=selector))
    for number, (host, protocol) in enumerate(bindings):
        _wait_for_responses(
            shared, client, {"TCP": "http", "UDP": "udp"}[protocol], host, 54323, {f"{prefix}-{number}"}
        )


_PROXY = "[sig-network] Proxy version v1"


@conformance(
    f"{_PROXY} A set of valid responses are returned for both pod and service Proxy",
    f"{_PROXY} A set of valid responses are returned for both pod and service ProxyWithPath",
    f"{_PROXY} should proxy through a service and a pod",
)
def test_api_server_proxies_requests_to_pods_and_services(shared: Namespace) -> None:
    name = unique_name("proxied")
    api = shared.api
    shared.run(_server_pod(name))
    ports = [
        {"name": "web", "port": 80, "targetPort": 8080},
        {"name": "other", "port": 81, "targetPort": 8080},
    ]
    shared.make("v1", "services", service(name, ports=ports))
    pods, services = shared.path("v1", "pods"), shared.path("v1", "services")
    proxy_paths = [f"{pods}/{name}:8080/proxy", f"{pods}/http:{name}:8080/proxy"]
    proxy_paths += [f"{services}/{name}:{port}/proxy" for port in ("web", "other", "80", "81")]
    proxy_paths += [f"{services}/http:{name}:web/proxy"]
    for proxy_path in proxy_paths:
        eventually(
            lambda proxy_path=proxy_path: api.request("GET", f"{proxy_path}/").status == 200, what=proxy_path
        )
        for verb in ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"):
            response = api.request(verb, f"{proxy_path}/some/path/with/{verb}")
            assert (response.status, response.headers["X-Method"]) == (200, verb), (proxy_path, verb)
            assert response.headers["X-Path"] == f"/some/path/with/{verb}"
            no_slash = api.request(verb, f"{proxy_path}?method={verb}")
            # A browser must see a folder, or its relative links lead elsewhere.
            expected_status = 301 if verb in ("GET", "HEAD") else 200
            assert no_slash.status == expected_status, (proxy_path, verb)
        # Links within a page lead through the proxy too.
        page = api.get(f"{proxy_path}/html")
        assert page == f'<a href="{proxy_path}/rewriteme">test</a>', proxy_path
