"""Cluster DNS and CoreDNS, with 2,000 Services and queries over UDP.

Both follow the same private API server and listen on loopback. CoreDNS has the plugins of kubeadm's Corefile
that queries pass through. The stub for forwarded names listens on port 53, so this needs root.
"""

import argparse
import contextlib
import itertools
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import dns.message
import dns.rcode
import dns.rrset
import private_server

from comparison import cluster
from comparison.side import Side
from tests.support import dataset

TITLE, PROGRAM, PEER = "DNS", "cluster-dns", "coredns"
NEEDS_ROOT = True
ROWS = {
    "first": "First query for a Service",
    "repeated": "Repeated query",
    "nxdomain": "Name that does not exist",
    "headless": "Headless Service with 10 endpoints",
    "forward-uncached": "External name, not cached",
    "forward-cached": "External name, cached",
    "churn": "Query while an EndpointSlice changes each second",
    "memory": "RSS with 2,000 Services",
}
SERVER = ("127.0.53.1", 15353)
UPSTREAM = ("127.0.53.2", 53)
SERVICES = 2000
QUERIES = 20_000
IN_FLIGHT = 8
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
COREFILE = """.:{server[1]} {{
    bind {server[0]}
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig}
        pods insecure
        ttl 30
    }}
    prometheus {server[0]}:19153
    forward . {upstream[0]}
    cache 30
    loadbalance
}}
"""


def service(name: str, **spec: str) -> dict[str, Any]:
    metadata = {"name": name, "namespace": "default"}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {"ports": [{"port": 80}], **spec},
    }


def build_endpoint_slice(name: str, first: int) -> dict[str, Any]:
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "namespace": "default", "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "ports": [{"name": "", "port": 80}],
        "endpoints": [{"addresses": [f"10.244.{first % 250}.{number + 1}"]} for number in range(10)],
    }


class ExternalNames(socketserver.BaseRequestHandler):
    """The upstream name server, which has two addresses for every name."""

    def handle(self) -> None:
        wire, listener = self.request
        response = dns.message.make_response(dns.message.from_wire(wire), recursion_available=True)
        name = response.question[0].name
        response.answer.append(dns.rrset.from_text(name, 300, "IN", "A", "192.0.2.1", "192.0.2.2"))
        listener.sendto(response.to_wire(), self.client_address)


def send_queries(queries: Sequence[bytes], rcode: int = dns.rcode.NOERROR) -> None:
    """Raises: OSError if a response is missing or has another code."""
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.connect(SERVER)
        client.settimeout(5)
        for index in range(len(queries) + IN_FLIGHT):
            if index >= IN_FLIGHT and (actual := client.recv(4096)[3] & 15) != rcode:
                raise OSError(f"expected the response code {rcode}, got {actual}")
            if index < len(queries):
                client.send(queries[index])


def encode_queries(*names: str) -> list[bytes]:
    return [dns.message.make_query(name, "A").to_wire() for name in names]


def is_dns_ready() -> bool:
    try:
        send_queries(encode_queries("kubernetes.default.svc.cluster.local."))
    except OSError:
        return False
    return True


def measure_queries(side: Side, change: Callable[[], object]) -> None:
    def queries_for_pattern(pattern: str, count: int) -> list[bytes]:
        return encode_queries(*(pattern.format(number) for number in range(side.scaled(count))))

    services = queries_for_pattern("s{}.default.svc.cluster.local.", SERVICES)
    external = queries_for_pattern("w{}.example.com.", 2000)
    for row, wires in {
        "first": services,
        "repeated": services * 10,
        "nxdomain": queries_for_pattern("w{}.example.com.default.svc.cluster.local.", 5000),
        "headless": encode_queries("headless.default.svc.cluster.local.") * side.scaled(QUERIES),
        "forward-uncached": external,
        "forward-cached": external * 10,
    }.items():
        with side.measure_cpu(row, len(wires)):
            send_queries(wires, dns.rcode.NXDOMAIN if row == "nxdomain" else dns.rcode.NOERROR)
    if side.has_selected_rows("churn"):
        with side.measure_cpu("churn", 5 * len(services)):
            for _ in range(5):
                change()
                time.sleep(1)
                send_queries(services)
    side.record_memory()


def run(side: Side, directory: Path) -> None:
    options = argparse.Namespace(start="sqlite", workers=0)
    with (
        cluster.isolated_namespaces(),
        private_server.start_server(options, service_cluster_ip_range="10.96.0.0/16") as (server, _),
        socketserver.UDPServer(UPSTREAM, ExternalNames) as upstream,
        contextlib.ExitStack() as stack,
    ):
        threading.Thread(target=upstream.serve_forever, daemon=True).start()
        stack.callback(upstream.shutdown)
        services = [service(f"s{number}") for number in range(side.scaled(SERVICES))]
        services.append(service("headless", clusterIP="None"))
        dataset.load(
            server.admin.post, services, [build_endpoint_slice("headless", 0), build_endpoint_slice("s0", 0)]
        )
        counter = itertools.count(1)

        def update_endpoint_slice() -> None:
            assert (
                server.admin.request("PUT", f"{SLICES}/s0", build_endpoint_slice("s0", next(counter))).status
                == 200
            )

        kubeconfig = server.kubeconfig("bench")
        (directory / "resolv.conf").write_text(f"nameserver {UPSTREAM[0]}\n")
        corefile = COREFILE.format(server=SERVER, upstream=UPSTREAM, kubeconfig=kubeconfig)
        (directory / "Corefile").write_text(corefile)
        kubeforge_args = [
            f"--kubeconfig={kubeconfig}",
            *(f"--bind-address={SERVER[0]}", f"--port={SERVER[1]}", "--register=false"),
            *(f"--resolv-conf={directory / 'resolv.conf'}", f"--healthz-bind-address={SERVER[0]}:19153"),
        ]
        peer = ["-conf", str(directory / "Corefile")]
        with side.running(kubeforge_args if side.is_ours else peer, directory / "dns.log"):
            side.wait(is_dns_ready, "it answers queries")
            side.settle()
            measure_queries(side, update_endpoint_slice)
