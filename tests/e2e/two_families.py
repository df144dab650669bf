"""Upstream's dual-stack e2e checks, for either order of the IP families.

Source: test/e2e/network/dual_stack.go of Kubernetes 1.37.
"""

from collections.abc import Iterable, Iterator, Sequence

from kubeforge.config import families
from tests.e2e.cluster import (
    Cluster,
    Object,
    container,
    eventually,
    idle_pod,
    pod,
    run,
    service,
    web_deployment,
)

PORT, HOST_PORT = 8080, 18080
TRIES = 10
"""Enough to meet both endpoints of a Service nearly always; who is unlucky asks again."""
CLIENT, NODE = "client", "node"
SERVERS = ("server-1", "server-2")
PORTS = [
    {"name": "http", "port": 80, "targetPort": PORT},
    {"name": "udp", "port": 80, "targetPort": PORT, "protocol": "UDP"},
]
LARGE = {"http": "42" * 1000, "udp": f"n{'o' * 1999}"}

type Place = tuple[str, str, int]
"""`http` or `udp`, address, port."""


def cluster_ip_families(cluster: Cluster) -> list[str]:
    """The cluster's IP families, as they are named in a Service."""
    return [f"IPv{version}" for version in families.parse(cluster.settings["pod_cidr"]).ip_versions]


def ip_families_of(addresses: Iterable[str]) -> list[str]:
    return ["IPv6" if ":" in address else "IPv4" for address in addresses]


def node_addresses(node: Object) -> list[str]:
    return [entry["address"] for entry in node["status"]["addresses"] if entry["type"] == "InternalIP"]


def check_dual_stack_addresses(cluster: Cluster) -> None:
    """Nodes, pods and Services have the addresses that they should, in the cluster's order."""
    expected = cluster_ip_families(cluster)
    control_plane = "node-role.kubernetes.io/control-plane"
    for address in node_addresses(cluster.get("nodes", "-l", control_plane)["items"][0]):
        url = f"https://{families.bracket_ipv6(address)}:6443/livez"
        assert run("curl", "--silent", "--insecure", "--globoff", url).stdout == "ok"
    for node in cluster.get("nodes")["items"]:
        assert ip_families_of(node_addresses(node)) == expected
        assert ip_families_of(node["spec"]["podCIDRs"]) == expected
    addressed = idle_pod("addresses")
    addressed["metadata"]["labels"] = {"app": "addresses"}
    cluster.apply(addressed, namespace="default")
    cluster.wait("pod/addresses", condition="condition=Ready", namespace="default")
    status = cluster.get("pod", "addresses", namespace="default")["status"]
    for singular, plural in (("podIP", "podIPs"), ("hostIP", "hostIPs")):
        addresses = [entry["ip"] for entry in status[plural]]
        assert status[singular] == addresses[0] and ip_families_of(addresses) == expected
    for name in ("default/kubernetes", "kube-system/kube-dns"):
        namespace, _, name = name.partition("/")
        assert (
            ip_families_of([cluster.get("service", name, namespace=namespace)["spec"]["clusterIP"]])
            == expected[:1]
        )
    _check_services(cluster, expected[0])
    cluster.kubectl("delete", "pod/addresses", "--wait=false")


def _check_services(cluster: Cluster, default: str) -> None:
    """Each Service has the IP families that it requests, and endpoints only in those."""
    requested: dict[str, list[str]] = {
        "by-default": [],
        "by-ipv4": ["IPv4"],
        "by-ipv6": ["IPv6"],
        "by-ipv4-ipv6": ["IPv4", "IPv6"],
        "by-ipv6-ipv4": ["IPv6", "IPv4"],
    }
    services = []
    for name, family_list in requested.items():
        fields: Object = {"ipFamilies": family_list} if family_list else {}
        if len(family_list) > 1:
            fields["ipFamilyPolicy"] = "RequireDualStack"
        services.append(service(name, selector={"app": "addresses"}, **fields))
    cluster.apply(*services, namespace="default")
    specs = {
        item["metadata"]["name"]: item["spec"]
        for item in cluster.get("services", namespace="default")["items"]
    }
    expected = {name: family_list or [default] for name, family_list in requested.items()}
    for name, service_families in expected.items():
        spec = specs[name]
        assert spec["ipFamilies"] == ip_families_of(spec["clusterIPs"]) == service_families
        assert spec["ipFamilyPolicy"] == ("RequireDualStack" if len(service_families) > 1 else "SingleStack")
    eventually(
        lambda: _endpoint_families(cluster, requested),
        lambda actual: (
            actual == {name: (sorted(family_list), family_list[:1]) for name, family_list in expected.items()}
        ),
        what="endpoints of each Service's families",
    )
    cluster.kubectl("delete", "service", *requested)


def _endpoint_families(cluster: Cluster, services: Iterable[str]) -> dict[str, tuple[list[str], list[str]]]:
    """The families of each Service's EndpointSlices, and of its Endpoints."""
    items = cluster.get("endpoints,endpointslices", namespace="default")["items"]
    slices = [item for item in items if item["kind"] == "EndpointSlice" and item.get("endpoints")]
    old = {
        item["metadata"]["name"]: item.get("subsets") or () for item in items if item["kind"] == "Endpoints"
    }
    return {
        name: (
            sorted(
                item["addressType"]
                for item in slices
                if item["metadata"]["labels"].get("kubernetes.io/service-name") == name
            ),
            ip_families_of(entry["ip"] for subset in old.get(name, ()) for entry in subset["addresses"]),
        )
        for name in services
    }


def check_traffic(cluster: Cluster) -> None:
    """Pods, nodes and a Service's own endpoints reach pods and Services by both families, by TCP and UDP."""
    nodes = cluster.get("nodes")["items"]
    names = [node["metadata"]["name"] for node in nodes]
    server = container("testserver", "http", str(PORT))
    cluster.apply(
        *(
            pod(name, server, labels={"app": "both"}, nodeName=node)
            for name, node in zip(SERVERS, (names[0], names[-1]), strict=True)
        ),
        pod(
            NODE,
            container("testserver", "http", str(HOST_PORT)),
            labels={"app": "host"},
            nodeName=names[0],
            hostNetwork=True,
        ),
        idle_pod(CLIENT, nodeName=names[-1]),
        service("both", type="NodePort", ipFamilyPolicy="RequireDualStack", ports=PORTS),
        service(
            "sticky",
            selector={"app": "both"},
            ipFamilyPolicy="RequireDualStack",
            ports=PORTS,
            sessionAffinity="ClientIP",
        ),
        service(
            "host",
            ipFamilyPolicy="RequireDualStack",
            ports=[port | {"targetPort": HOST_PORT} for port in PORTS],
        ),
        namespace="default",
    )
    pod_refs = [f"pod/{name}" for name in (*SERVERS, CLIENT, NODE)]
    cluster.wait(*pod_refs, condition="condition=Ready", namespace="default")

    pods = {name: _pod_ips(cluster, name) for name in SERVERS}
    expected = {
        target: {name}
        for name, addresses in pods.items()
        for target in _http_and_udp_targets(addresses, PORT)
    }
    dual_stack, sticky, host = (
        cluster.get("service", name, namespace="default")["spec"] for name in ("both", "sticky", "host")
    )
    service_targets = [*_http_and_udp_targets(dual_stack["clusterIPs"], 80)]
    for node in nodes:
        for port, protocol in zip(dual_stack["ports"], ("http", "udp"), strict=True):
            service_targets += [(protocol, address, port["nodePort"]) for address in node_addresses(node)]
    expected |= {target: set(SERVERS) for target in service_targets}
    expected |= {target: {names[0]} for target in _http_and_udp_targets(host["clusterIPs"], 80)}
    for client in (CLIENT, NODE, SERVERS[0]):
        _wait_for_responders(cluster, client, expected)
    for target in _http_and_udp_targets(sticky["clusterIPs"], 80):
        assert len(query_targets(cluster, CLIENT, [target])[target]) == 1
    for protocol, address, port in _http_and_udp_targets(dual_stack["clusterIPs"], 80):
        text = LARGE[protocol]
        output = cluster.kubectl(
            "exec", CLIENT, "--", "sh", "-c", _request_command(protocol, address, port, text)
        )
        assert output.strip() == text

    cluster.kubectl("delete", f"pod/{SERVERS[1]}")
    _wait_for_responders(cluster, CLIENT, {target: {SERVERS[0]} for target in service_targets})
    cluster.kubectl("delete", "service/both", "service/sticky", "service/host")
    cluster.kubectl("delete", "--wait=false", *(name for name in pod_refs if name != f"pod/{SERVERS[1]}"))


def _pod_ips(cluster: Cluster, name: str) -> list[str]:
    return [entry["ip"] for entry in cluster.get("pod", name, namespace="default")["status"]["podIPs"]]


def _http_and_udp_targets(addresses: Iterable[str], port: int) -> Iterator[Place]:
    return ((protocol, address, port) for address in addresses for protocol in ("http", "udp"))


def _request_command(protocol: str, address: str, port: int, echo: str = "") -> str:
    if protocol == "udp":
        return f"nettool udp {address} {port} '{f'echo {echo}' if echo else 'hostname'}'"
    path = f"echo?msg={echo}" if echo else "hostname"
    return f"httpget -T 2 -qO- 'http://{families.bracket_ipv6(address)}:{port}/{path}'"


def query_targets(cluster: Cluster, client: str, targets: Sequence[Place]) -> dict[Place, set[str]]:
    """The names that respond to a pod at each target. "-" means no response."""
    loops = (
        f"for try in $(seq {TRIES}); do name=$({_request_command(*target)} 2>/dev/null) || name=-; "
        f'echo {number} "$name"; [ "$name" = - ] && break; done'
        for number, target in enumerate(targets)
    )
    lines = cluster.kubectl("exec", client, "--", "sh", "-c", f"{'; '.join(loops)}; true", seconds=120)
    responders: dict[Place, set[str]] = {target: set() for target in targets}
    for number, _, name in (line.partition(" ") for line in lines.splitlines()):
        responders[targets[int(number)]].add(name)
    return responders


def _wait_for_responders(cluster: Cluster, client: str, expected: dict[Place, set[str]]) -> None:
    """Waits until all targets respond. Those that have responded are not queried again."""
    missing = dict(expected)

    def mismatches() -> dict[Place, set[str]]:
        responders = query_targets(cluster, client, list(missing))
        for target in [target for target, names in responders.items() if names == expected[target]]:
            del missing[target]
        return {target: responders[target] for target in missing}

    eventually(mismatches, lambda remaining: not remaining, what=f"answers to {client}")


def check_load_balancer(cluster: Cluster) -> None:
    """This computer reaches a LoadBalancer Service over each IP family. A Service that requests none gets the
    primary one.
    """
    cluster.apply(
        web_deployment("balanced", 1),
        service("balanced", type="LoadBalancer", ipFamilyPolicy="RequireDualStack"),
        service("one", type="LoadBalancer", selector={"app": "balanced"}),
        namespace="default",
    )
    for name, expected in (
        ("balanced", cluster_ip_families(cluster)),
        ("one", cluster_ip_families(cluster)[:1]),
    ):
        addresses = eventually(
            lambda name=name: _load_balancer_ips(cluster, name), what=f"addresses of {name}"
        )
        assert ip_families_of(addresses) == expected
        for address in addresses:
            url = f"http://{families.bracket_ipv6(address)}/"
            eventually(
                lambda url=url: run("curl", "-gs", "-m", "2", url, expect=None).stdout,
                lambda text: text.startswith("balanced-"),
                what=url,
            )
    cluster.kubectl("delete", "service/balanced", "service/one", "deployment/balanced")


def _load_balancer_ips(cluster: Cluster, name: str) -> list[str]:
    status = cluster.get("service", name, namespace="default")["status"]
    return [entry["ip"] for entry in status["loadBalancer"].get("ingress") or ()]
