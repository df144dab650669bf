"""Deletes conntrack entries of UDP flows to endpoints that no longer serve.

conntrack keeps a flow's destination for as long as packets arrive. Entries are compared with the current
Services, so restarts and unrelated changes do not affect valid flows.

Source: k8s.io/kubernetes/pkg/proxy/conntrack/cleanup.go.
"""

import asyncio
import logging
import re
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.node.kube_proxy import conntrack_netlink, metrics
from control_plane.node.kube_proxy.services import Backends, ServicePort

log = logging.getLogger(__name__)

#: An address with a port.
type Peer = tuple[str, int]
#: Maps each frontend to its serving endpoints.
type Frontends = dict[Peer, frozenset[Peer]]

#: Captures a flow's original destination, its reply tuple and the rest of its line.
_FLOW: Final = re.compile(
    rb"dst=(\S+) sport=\d+ dport=(\d+) .*?src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)(.*)"
)
_ZONE: Final = re.compile(rb" zone(?:-reply)?=(\d+)")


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
    return sorted(
        {(frontend, (flow.source, flow.source_port)) for frontend, flow in _stale_entries(listing, desired)}
    )


def _stale_entries(
    listing: bytes, desired: Mapping[Peer, frozenset[Peer]]
) -> Iterator[tuple[Peer, conntrack_netlink.ReplyTuple]]:
    for match in _FLOW.finditer(listing):
        frontend = match[1].decode(), int(match[2])
        serving_endpoints = desired.get(frontend)
        reply_source = match[3].decode(), int(match[5])
        if serving_endpoints is not None and reply_source not in serving_endpoints:
            zone = int(zone_match[1]) if (zone_match := _ZONE.search(match[7])) else 0
            yield (
                frontend,
                conntrack_netlink.ReplyTuple(*reply_source, match[4].decode(), int(match[6]), zone),
            )


async def delete_stale_flows(family: str, desired: Mapping[Peer, frozenset[Peer]]) -> bool:
    """Removes stale flows to these frontends; False when that has to be tried again."""
    protocol = ("-f", "ipv6" if family == "ip6" else "ipv4", "-p", "udp")
    start = time.perf_counter()
    try:
        listing = await subprocesses.run("conntrack", "-L", *protocol)
        await _delete_conntrack_entries([flow for _, flow in _stale_entries(listing, desired)])
    except (subprocesses.CommandError, OSError) as error:
        log.warning("stale UDP flows could not be removed: %s", error)
        return False
    metrics.CONNTRACK_SECONDS.labels(metrics.IP_FAMILIES[family]).observe(time.perf_counter() - start)
    return True


async def _delete_conntrack_entries(flows: Collection[conntrack_netlink.ReplyTuple]) -> None:
    if flows:
        await asyncio.to_thread(conntrack_netlink.delete_udp_flows, flows)
