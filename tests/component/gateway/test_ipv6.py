"""Ingress over IPv6, in IPv6-only and dual-stack clusters."""

import socket
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.controller_manager.service import ingress_controller as gateway_controller
from tests.component.gateway.ingress_environment import (
    NODE_ADDRESS,
    NODE_IPV6,
    IngressEnvironment,
    ingress_path,
)
from tests.component.gateway.objects import condition_states, gateway, route
from tests.support.waiting import eventually

IPV4_SERVICES, IPV6_SERVICES = "10.96.0.0/12", "fd00:96::/112"
ALONE, BOTH = (NODE_IPV6,), (NODE_ADDRESS, NODE_IPV6)


@pytest.fixture(scope="module", params=[ALONE, BOTH], ids=["ipv6-alone", "both-families"])
def ingress_env(
    request: Any, launcher: Any, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[IngressEnvironment]:
    is_alone = request.param == ALONE
    services = IPV6_SERVICES if is_alone else f"{IPV4_SERVICES},{IPV6_SERVICES}"
    server = launcher(service_cluster_ip_range=services)
    fixture = IngressEnvironment(server, tmp_path_factory.mktemp("gateway"), request.param)
    try:
        fixture.start(*(["--cluster-cidr=fd00:10::/56"] if is_alone else []))
        yield fixture
    finally:
        fixture.close()
        server.stop()


def test_ingress_is_served_over_ipv6_and_reports_addresses(ingress_env: IngressEnvironment) -> None:
    ingress_env.create_service("one", ingress_env.pod("one", ipv6=True))
    ingress_env.create_ingress(
        "one", {"rules": [{"host": "one.example", "http": {"paths": [ingress_path("one")]}}]}
    )
    ingress_env.create_ingress("rest", {"defaultBackend": ingress_path("one")["backend"]})
    for address in ingress_env.addresses:
        ingress_env.wait_for_response_from("one.example", "/", "one", address=address)
        headers = ingress_env.send_request("one.example", address=address)[1]["headers"]
        assert headers["x-forwarded-for"] == address
    ingress_env.wait_for_response_from(f"[{NODE_IPV6}]:80", "/", "one", address=NODE_IPV6)
    expected = [{"ip": address} for address in ingress_env.addresses]
    path = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/one"
    eventually(
        lambda: ingress_env.admin.get(path).json["status"] == {"loadBalancer": {"ingress": expected}},
        "the status",
    )


def test_gateway_routes_of_all_kinds_reach_ipv6_pods(ingress_env: IngressEnvironment) -> None:
    for name in ("web", "secret", "plain"):
        ingress_env.create_service(name, ingress_env.pod(name, ipv6=True))
    rpc = ingress_env.start_http2_pod("rpc", ipv6=True)
    ingress_env.create_service("rpc", rpc)
    stream = {"parentRefs": [{"name": "all", "sectionName": "tcp"}], "rules": [_backend_rule("plain")]}
    secure = {"parentRefs": [{"name": "all", "sectionName": "tls"}], "rules": [_backend_rule("secret")]}
    calls = {"parentRefs": [{"name": "all", "sectionName": "http"}], "rules": [_backend_rule("rpc")]}
    redirect = route("away", "away.example", "web", "all")
    redirect["spec"]["rules"] = [
        {"filters": [{"type": "RequestRedirect", "requestRedirect": {"scheme": "https"}}]}
    ]
    del redirect["spec"]["hostnames"]
    redirect["spec"]["rules"][0]["matches"] = [{"path": {"type": "PathPrefix", "value": "/away"}}]
    certificate, key = ingress_env.server.authority.issue("t", usage="server", names=("t.example",))
    ingress_env.secret("t", certificate, key)
    ingress_env.make(
        gateway(
            "all",
            {"name": "http", "port": 8000, "protocol": "HTTP"},
            {"name": "tcp", "port": 5432, "protocol": "TCP"},
            {
                "name": "tls",
                "port": 8443,
                "protocol": "TLS",
                "tls": {"mode": "Terminate", "certificateRefs": [{"name": "t"}]},
            },
        ),
        route("web", "web.example", "web", "all"),
        redirect,
        {"kind": "TCPRoute", "metadata": {"name": "plain"}, "spec": stream},
        {"kind": "TLSRoute", "metadata": {"name": "tls"}, "spec": {**secure, "hostnames": ["t.example"]}},
        {"kind": "GRPCRoute", "metadata": {"name": "rpc"}, "spec": {**calls, "hostnames": ["rpc.example"]}},
    )
    context = ssl.create_default_context(cafile=str(ingress_env.server.authority.cafile))

    def fetch(port: int, host: str, path: str = "/") -> bytes:
        connection = ingress_env.dial(port, NODE_IPV6)
        with context.wrap_socket(connection, server_hostname=host) if port == 8443 else connection as stream:
            stream.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
            return _read_all(stream)

    for port, host, pod in (
        (8000, "web.example", "web"),
        (5432, "any", "plain"),
        (8443, "t.example", "secret"),
    ):
        expected = f'"pod": "{pod}"'.encode()
        eventually(
            lambda port=port, host=host, expected=expected: expected in fetch(port, host),
            pod,
            passing=(OSError,),
        )
    assert f"location: https://[{NODE_IPV6}]/away".encode() in fetch(8000, f"[{NODE_IPV6}]:8000", "/away")
    command = (
        *("curl", "--silent", "--globoff", "--http2-prior-knowledge", "--header", "Host: rpc.example"),
        *("--write-out", "%{http_version} %header{grpc-status}", f"http://[{NODE_IPV6}]:8000/a.B/C"),
    )
    eventually(
        lambda: ingress_env.space.exec(*command) == "2 0", "an answer to a call", passing=(AssertionError,)
    )

    addresses = [{"type": "IPAddress", "value": address} for address in ingress_env.addresses]
    eventually(lambda: ingress_env.status("gateway", "all").get("addresses") == addresses, "addresses")
    assert (
        condition_states(ingress_env.status("gateway", "all")["conditions"])["Programmed"]
        == "True Programmed"
    )


def test_gateway_load_balancer_has_endpoint_slice_per_ip_family(ingress_env: IngressEnvironment) -> None:
    """This includes the Service of a cluster that used to be IPv4-only."""
    services, slices = (
        f"{group}/namespaces/kube-system/{kind}"
        for group, kind in (("/api/v1", "services"), ("/apis/discovery.k8s.io/v1", "endpointslices"))
    )
    ingress_env.manager.stop()
    before = gateway_controller.build_service({"ipFamilyPolicy": "SingleStack"})
    assert ingress_env.admin.post(services, before).status == 201
    ingress_env.manager.start("--gateway=load-balancer", *ingress_env.flags)
    families = ["IPv6"] if ingress_env.addresses == ALONE else ["IPv4", "IPv6"]
    eventually(
        lambda: ingress_env.admin.get(f"{services}/gateway").json["spec"]["ipFamilies"] == families,
        "families",
    )

    def addresses_by_slice() -> dict[str, list[str]]:
        result = ingress_env.admin.get(slices).json["items"]
        return {
            endpoint_slice["addressType"]: endpoint_slice["endpoints"][0]["addresses"]
            for endpoint_slice in result
        }

    expected = {family: [address] for family, address in zip(families, ingress_env.addresses, strict=True)}
    eventually(lambda: addresses_by_slice() == expected, "endpoints")
    path = "/api/v1/namespaces/default/services/all-kubeforge"
    eventually(lambda: ingress_env.admin.get(path).status == 200, "the Gateway's Service")
    assert ingress_env.admin.get(path).json["spec"]["ipFamilies"] == families


def _backend_rule(service: str) -> dict[str, Any]:
    return {"backendRefs": [{"name": service, "port": 80}]}


def _read_all(stream: socket.socket) -> bytes:
    result = b""
    while part := stream.recv(65536):
        result += part
    return result
