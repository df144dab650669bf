"""Deletes conntrack entries of UDP flows to endpoints that no longer serve.

conntrack keeps a flow's destination for as long as packets arrive. Entries are compared with the current
Services, so restarts and unrelated changes do not affect valid flows.

Source: k8s.io/kubernetes/pkg/proxy/conntrack/cleanup.go.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.node.kube_proxy import metrics
from control_plane.node.kube_proxy.services import Backends, ServicePort

log = logging.getLogger(__name__)

#: An address with a port.
Peer = tuple[str, int]
#: Maps each frontend to its serving endpoints.
Frontends = dict[Peer, frozenset[Peer]]

#: Captures a flow's original destination and its reply source.
_FLOW: Final = re.compile(rb"dst=(\S+) sport=\d+ dport=(\d+) .*?src=(\S+) dst=\S+ sport=(\d+)")


def udp_frontends(
    entries: Iterable[tuple[ServicePort, Backends]], node_addresses: Collection[str]
) -> Frontends:
    """Returns the UDP frontends. As with TCP, traffic policies and topology affect only new flows."""
    result: Frontends = {}
    for port, backends in entries:
        if port.protocol != "udp":
            continue
        serving_endpoints = frozenset(
            (item.ip, item.port) for item in backends.known if item.ready or item.serving
        )
        for address in (port.cluster_ip, *port.external_ips, *port.load_balancer_ips):
            result[address, port.port] = serving_endpoints
        if port.node_port:
            result.update({(address, port.node_port): serving_endpoints for address in node_addresses})
    return result


def find_stale_flows(listing: bytes, desired: Mapping[Peer, frozenset[Peer]]) -> list[tuple[Peer, Peer]]:
    """Returns the stale (frontend, endpoint) pairs in ``conntrack -L`` output."""
    flows = set()
    for match in _FLOW.finditer(listing):
        frontend = match[1].decode(), int(match[2])
        serving_endpoints = desired.get(frontend)
        reply_source = match[3].decode(), int(match[4])
        if serving_endpoints is not None and reply_source not in serving_endpoints:
            flows.add((frontend, reply_source))
    return sorted(flows)


async def delete_stale_flows(family: str, desired: Mapping[Peer, frozenset[Peer]]) -> bool:
    """Removes stale flows to these frontends; False when that has to be tried again."""
    protocol = ("-f", "ipv6" if family == "ip6" else "ipv4", "-p", "udp")
    start = time.perf_counter()
    try:
        listing = await subprocesses.run("conntrack", "-L", *protocol)
        for (address, port), (ip, port_number) in find_stale_flows(listing, desired):
            await _delete_conntrack_entries(
                *protocol,
                *("--orig-dst", address, "--orig-port-dst", str(port)),
                *("--reply-src", ip, "--reply-port-src", str(port_number)),
            )
    except subprocesses.CommandError as error:
        log.warning("stale UDP flows could not be removed: %s", error)
        return False
    metrics.CONNTRACK_SECONDS.labels(metrics.IP_FAMILIES[family]).observe(time.perf_counter() - start)
    return True


async def _delete_conntrack_entries(*arguments: str) -> None:
    try:
        await subprocesses.run("conntrack", "-D", *arguments)
    except subprocesses.CommandError as error:
        # Exit code 1 with "0 flow entries" means that they have already expired.
        if "0 flow entries" not in error.stderr:
            raise
