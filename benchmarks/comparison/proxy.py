"""kube-proxy in nftables mode, with 5,000 Services of two endpoints each. Figures include ``nft``.

An operation is complete when a connection to the Service's cluster IP arrives at the expected endpoint.
"""

import ipaddress
import json
import socket
from pathlib import Path

from comparison import cluster
from comparison.api import create_requests, path_of
from comparison.client import Job, write
from comparison.dns import build_endpoint_slice, service
from comparison.side import Side, cpu_seconds
from tests.component import netns
from tests.support import dataset

TITLE, PROGRAM, PEER = "kube-proxy", "kube-proxy", "kube-proxy"
NEEDS_ROOT = True
ROWS = {
    "start": "Start with 5,000 Services",
    "change": "Change the endpoints of one of them",
    "memory": "RSS with 5,000 Services",
}
POD_NETWORK = ipaddress.ip_network("10.128.0.0/9")
#: With nftables 1.0, each change takes upstream several seconds.
CHANGES = 2


def _cluster_ip(number: int) -> str:
    return str(ipaddress.ip_address("10.96.1.0") + number)


def _endpoint_addresses(pair: int) -> list[str]:
    return [str(POD_NETWORK[10 + 2 * pair + offset]) for offset in range(2)]


def _build_endpoint_slice(number: int, pair: int) -> dataset.Object:
    endpoints = [{"addresses": [address], "nodeName": "node-1"} for address in _endpoint_addresses(pair)]
    return {**build_endpoint_slice(f"s{number}", 0), "endpoints": endpoints}


def run(side: Side, directory: Path) -> None:
    with (
        cluster.isolated_namespaces(),
        cluster.running_api_server() as (server, send),
        socket.create_server(("", 80)) as endpoints,
    ):

        def wait_for_route(number: int, pair: int) -> None:
            def reaches_service_endpoint() -> bool:
                try:
                    socket.create_connection((_cluster_ip(number), 80), 0.2).close()
                except OSError:
                    return False
                with endpoints.accept()[0] as accepted:
                    return accepted.getsockname()[0] in _endpoint_addresses(pair)

            side.wait(reaches_service_endpoint, f"the Service s{number} is reachable")

        netns.run("ip", "route", "add", "local", str(POD_NETWORK), "dev", "lo")
        count = side.scaled(5000)
        node = cluster.build_node(0)
        node["status"]["addresses"] = [{"type": "InternalIP", "address": cluster.NODE_ADDRESS}]
        services = [service(f"s{number}", clusterIP=_cluster_ip(number)) for number in range(count)]
        send(
            Job(
                create_requests(
                    [node, *services, *(_build_endpoint_slice(number, number) for number in range(count))]
                )
            )
        )
        config = {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "clientConnection": {"kubeconfig": str(server.kubeconfig("system:kube-proxy", "bench"))},
            "clusterCIDR": str(POD_NETWORK),
            "hostnameOverride": "node-0",
            "mode": "nftables",
            "oomScoreAdj": 0,
            "conntrack": {"maxPerCore": 0},  # The table's size is a setting of the whole host.
        }
        (directory / "config.json").write_text(json.dumps(config))
        with side.running([f"--config={directory / 'config.json'}"], directory / "log"):
            wait_for_route(count - 1, count - 1)
            side.settle()
            side.record("start", cpu_seconds(side.pid))
            with side.measure_cpu("change", CHANGES):
                for number in range(CHANGES):
                    changed = _build_endpoint_slice(number, count + number)
                    send(Job([write("PUT", path_of(changed), changed)]))
                    wait_for_route(number, count + number)
                side.settle()
            side.record_memory()
