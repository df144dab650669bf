"""What users bring along: MetalLB's annotations, shared addresses, and proxies in front of the gateway."""

import contextlib
import socket
from collections.abc import Iterator

import dns.query
import pytest
import yaml

from tests.component.cluster_dns.name_server import name_server
from tests.e2e.cluster import (
    ROLLOUT_SECONDS,
    Cluster,
    Object,
    copy_inventory,
    eventually,
    run,
    service,
    web_deployment,
)
from tests.e2e.released import install_release

PREFIX = "10.82.41"
HOST, NODE, SHARED = (f"{PREFIX}.{octet}" for octet in (1, 11, 110))
CLIENT = "198.51.100.7"
#: The last release that ignores MetalLB's annotations.
OLD_RELEASE = "2c9421c2"


def load_balancer(name: str, annotations: Object, **spec: object) -> Object:
    balanced = service(name, type="LoadBalancer", **spec)
    balanced["metadata"]["annotations"] = annotations
    return balanced


def address_of(cluster: Cluster, name: str) -> str:
    def ingress() -> list[Object]:
        return cluster.get("service", name)["status"]["loadBalancer"].get("ingress", [])

    return str(eventually(ingress, what=f"an address for {name}")[0]["ip"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One machine of the old release, with a Service whose annotation that release has ignored."""
    inventory = copy_inventory("single.yml", name="e2e-outside", network=f"{PREFIX}.0/24")
    inventory["all"]["vars"]["kubeforge"] |= {
        "gateway": {"enabled": True},
        "metal_load_balancer": {"addresses": [f"{PREFIX}.100-{PREFIX}.119"]},
    }
    command = install_release(OLD_RELEASE, tmp_path_factory.mktemp("released"))
    created = Cluster(tmp_path_factory.mktemp("outside"), "e2e-outside", inventory, mirror=True)
    try:
        run(*command, "up", "-i", created.inventory, seconds=ROLLOUT_SECONDS)
        pinned = load_balancer("web", {"metallb.io/loadBalancerIPs": f"{PREFIX}.117"})
        created.apply(web_deployment("web", 1), pinned, namespace="default")
        yield created
    finally:
        created.down()


def set_gateway(cluster: Cluster, **settings: object) -> None:
    inventory = yaml.safe_load(cluster.inventory.read_text())
    inventory["all"]["vars"]["kubeforge"]["gateway"] = {"enabled": True, **settings}
    cluster.inventory.write_text(yaml.safe_dump(inventory))
    cluster.up()


def exchange(address: str, request: str, port: int = 80) -> str:
    """The first bytes of the response, or nothing."""
    with socket.socket() as connection:
        connection.settimeout(2)
        try:
            connection.connect((address, port))
            connection.sendall(request.encode())
            return connection.recv(4096).decode()
        except OSError:
            return ""


def request(*headers: str) -> str:
    return "\r\n".join(("GET / HTTP/1.1", "Host: shop.example", "Connection: close", *headers, "", ""))


def wait_for_status(text: str, status: int) -> None:
    eventually(lambda: exchange(NODE, text), lambda line: f" {status} " in line, what=f"{status}: {text!r}")


def test_upgrade_keeps_an_address_that_the_annotation_does_not_ask_for(cluster: Cluster) -> None:
    address = address_of(cluster, "web")
    assert address != f"{PREFIX}.117"
    set_gateway(cluster, trusted_proxies=[f"{HOST}/32"], shared_client_cas=["default/clients"])
    eventually(lambda: cluster.get("events", "--field-selector=reason=AddressKept")["items"], what="an Event")
    assert address_of(cluster, "web") == address
    eventually(lambda: " 200 " in exchange(address, request()), what="a response")
    assert "default/clients" in cluster.kubectl("get", "ingressclass", "-o", "yaml")


def resolves() -> bool:
    with contextlib.suppress(OSError, dns.exception.Timeout):
        return bool(dns.query.udp(dns.message.make_query("shop.example.", "A"), SHARED, timeout=2).answer)
    return False


def test_tcp_and_udp_services_share_an_address(cluster: Cluster) -> None:
    annotations = {"metallb.io/allow-shared-ip": "dns", "metallb.io/loadBalancerIPs": SHARED}
    # The test image has no UDP server.
    endpoints = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": "udp", "labels": {"kubernetes.io/service-name": "udp"}},
        "addressType": "IPv4",
        "ports": [{"port": 15353, "protocol": "UDP"}],
        "endpoints": [{"addresses": [HOST]}],
    }
    udp = load_balancer("udp", annotations, ports=[{"port": 53, "protocol": "UDP"}], selector={})
    tcp = load_balancer("tcp", annotations, ports=[{"port": 53, "targetPort": 9376}], selector={"app": "web"})
    cluster.apply(udp, endpoints, tcp, namespace="default")
    assert address_of(cluster, "tcp") == address_of(cluster, "udp") == SHARED
    with name_server("192.0.2.1", HOST, 15353):
        eventually(lambda: resolves() and " 200 " in exchange(SHARED, request(), 53), what="both protocols")
        cluster.kubectl("delete", "service", "udp")
        eventually(lambda: not resolves(), what="the end of the UDP Service")
    assert " 200 " in exchange(SHARED, request(), 53)


def test_source_ranges_apply_to_the_client_behind_a_proxy(cluster: Cluster) -> None:
    annotations = (f"whitelist-source-range={CLIENT}/32", "configuration-snippet=expires 1h; gzip on;")
    flags = (f"--annotation=nginx.ingress.kubernetes.io/{annotation}" for annotation in annotations)
    cluster.kubectl("create", "ingress", "web", "--rule=shop.example/*=web:80", *flags)
    forwarded = request(f"X-Forwarded-For: {CLIENT}")
    wait_for_status(forwarded, 200)
    assert "max-age=3600" in exchange(NODE, forwarded)
    wait_for_status(request("X-Forwarded-For: 198.51.100.8"), 403)

    set_gateway(cluster, proxy_protocol_sources=[HOST])
    wait_for_status(f"PROXY TCP4 {CLIENT} {NODE} 40000 80\r\n{request()}", 200)
    wait_for_status(f"PROXY TCP4 198.51.100.8 {NODE} 40000 80\r\n{forwarded}", 403)

    set_gateway(cluster)
    wait_for_status(forwarded, 403)
    assert "default/clients" not in cluster.kubectl("get", "ingressclass", "-o", "yaml")
