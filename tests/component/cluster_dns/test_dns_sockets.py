"""cluster-dns over real sockets: packets in, packets out, with a fake upstream server beside it."""

import asyncio
import ipaddress
import socket
from collections.abc import AsyncIterator
from typing import Any

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.services.cluster_dns import limits, packets
from control_plane.services.cluster_dns.forward import Forwarder
from control_plane.services.cluster_dns.responder import Responder
from control_plane.services.cluster_dns.server import AccessList, DnsServer
from control_plane.services.cluster_dns.zone import Sources, Zone

#: An address where no name server listens.
NOBODY = "127.0.0.9"
MANY = [f"10.244.0.{number}" for number in range(1, 101)]


class Upstream(asyncio.DatagramProtocol):
    """Answers queries for www.example.com and counts them."""

    def __init__(self) -> None:
        self.queried_names: list[str] = []
        self.ports: set[int] = set()
        self.silent = False
        self.knows_edns = True

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        query = dns.message.from_wire(data)
        name = query.question[0].name.to_text()
        self.queried_names.append(name)
        self.ports.add(addr[1])
        if self.silent:
            return
        response = dns.message.make_response(query)
        if query.edns >= 0 and not self.knows_edns:
            response.use_edns(False)
            response.set_rcode(dns.rcode.FORMERR)
            self.transport.sendto(response.to_wire(), addr)
            return
        if name == "stray.example.com.":
            unrelated = dns.message.make_query("other.example.com.", "A", id=query.id)
            wrong_id = (query.id ^ 1).to_bytes(2) + response.to_wire()[2:]
            for stray in (b"x", data, wrong_id, dns.message.make_response(unrelated).to_wire()):
                self.transport.sendto(stray, addr)
        if name.lower() == "www.example.com.":
            response.answer.append(dns.rrset.from_text(query.question[0].name, 60, "IN", "A", "192.0.2.80"))
        else:
            response.set_rcode(dns.rcode.NXDOMAIN)
        self.transport.sendto(response.to_wire(), addr)


class Setup:
    forwarder: Forwarder

    def __init__(self, upstream: Upstream, server: DnsServer, responder: Responder, port: int) -> None:
        self.upstream, self.server, self.responder, self.port = upstream, server, responder, port
        self.clock = FakeClock()
        self.ready = True
        self.services: dict[str, dict[str, Any]] = {}

    async def query(
        self, name: str, kind: str = "A", *, tcp: bool = False, **options: Any
    ) -> dns.message.Message:
        query = dns.message.make_query(name, kind, **options)
        function: Any = dns.asyncquery.tcp if tcp else dns.asyncquery.udp
        answer: dns.message.Message = await function(query, "127.0.0.1", port=self.port, timeout=3)
        assert answer.id == query.id
        return answer


@pytest.fixture
async def setup() -> AsyncIterator[Setup]:
    loop = asyncio.get_running_loop()
    upstream = Upstream()
    transport, _ = await loop.create_datagram_endpoint(lambda: upstream, local_addr=("127.0.0.1", 0))
    upstream_port = transport.get_extra_info("sockname")[1]
    dns_setup: Setup

    def slices(_: str, name: str) -> list[dict[str, Any]]:
        if name != "many":
            return []
        endpoints = [{"addresses": [ip], "conditions": {}} for ip in MANY]
        return [{"metadata": {}, "ports": [{"name": "p", "port": 1}], "endpoints": endpoints}]

    sources = Sources(
        service=lambda namespace, name: dns_setup.services.get(name),
        services_by_ip=lambda ip: [],
        slices=slices,
        slices_by_ip=lambda ip: [],
        namespace_exists=lambda name: name == "default",
    )
    clock = FakeClock()
    forwarder = Forwarder((NOBODY, "127.0.0.1"), clock, port=upstream_port, timeout=0.3)
    responder = Responder(
        Zone("cluster.local", sources), forwarder.forward, ready=lambda: dns_setup.ready, forwarder=forwarder
    )
    server = DnsServer(responder, AccessList([]))
    from tests.component.netns import free_udp_and_tcp_port

    port = free_udp_and_tcp_port()
    await server.start("127.0.0.1", port)
    dns_setup = Setup(upstream, server, responder, port)
    dns_setup.forwarder = forwarder
    dns_setup.clock = clock
    dns_setup.services = {
        "web": {"metadata": {"name": "web", "namespace": "default"}, "spec": {"clusterIP": "10.96.0.7"}},
        "many": {"metadata": {"name": "many", "namespace": "default"}, "spec": {"clusterIP": "None"}},
        "ext": {
            "metadata": {"name": "ext", "namespace": "default"},
            "spec": {"type": "ExternalName", "externalName": "www.example.com"},
        },
    }
    yield dns_setup
    await server.stop()
    transport.close()
    await asyncio.sleep(0)


def record_values(answer: dns.message.Message) -> list[str]:
    return sorted(item.to_text() for rrset in answer.answer for item in rrset)


async def test_service_name_gets_authoritative_answer_over_udp_and_tcp(setup: Setup) -> None:
    for tcp in (False, True):
        answer = await setup.query("web.default.svc.cluster.local", tcp=tcp)
        assert record_values(answer) == ["10.96.0.7"]
        assert answer.flags & dns.flags.AA and answer.flags & dns.flags.RA


async def test_dns_response_preserves_query_name_case(setup: Setup) -> None:
    answer = await setup.query("WeB.Default.svc.CLUSTER.local")
    assert answer.answer[0].name.to_text() == "WeB.Default.svc.CLUSTER.local."


async def test_missing_type_returns_nodata_and_missing_name_nxdomain(setup: Setup) -> None:
    nodata = await setup.query("web.default.svc.cluster.local", "AAAA")
    assert (nodata.rcode(), nodata.answer) == (dns.rcode.NOERROR, [])
    missing = await setup.query("nope.default.svc.cluster.local")
    assert missing.rcode() == dns.rcode.NXDOMAIN
    for answer in (nodata, missing):
        assert answer.authority[0].rdtype.name == "SOA", "so that clients may remember the denial"


async def test_search_path_misses_return_nxdomain_without_forwarding(setup: Setup) -> None:
    answer = await setup.query("www.example.com.default.svc.cluster.local")
    assert answer.rcode() == dns.rcode.NXDOMAIN
    assert setup.upstream.queried_names == []


async def test_large_answers_are_truncated_over_udp_and_whole_over_tcp(setup: Setup) -> None:
    name = "many.default.svc.cluster.local"
    answer = await setup.query(name)
    assert answer.flags & dns.flags.TC and not answer.answer
    assert len(record_values(await setup.query(name, tcp=True))) == 100
    # With EDNS the client says how much it takes; more than 1,232 bytes would be fragmented on the way.
    edns = await setup.query(name, use_edns=0, payload=4096)
    assert edns.flags & dns.flags.TC and edns.edns == 0


async def test_headless_service_addresses_are_shuffled(setup: Setup) -> None:
    first = {
        (await setup.query("many.default.svc.cluster.local", tcp=True)).answer[0][0].to_text()
        for _ in range(8)
    }
    assert len(first) > 1


async def test_external_queries_are_forwarded_and_cached(setup: Setup) -> None:
    for _ in range(3):
        assert record_values(await setup.query("www.example.com")) == ["192.0.2.80"]
    assert len(setup.upstream.queried_names) == 1
    await setup.clock.advance(31)
    await setup.query("www.example.com")
    assert len(setup.upstream.queried_names) == 2
    assert (await setup.query("nope.example.com")).rcode() == dns.rcode.NXDOMAIN


async def test_upstream_without_edns_is_retried_without_edns(setup: Setup) -> None:
    setup.upstream.knows_edns = False
    answer = await setup.query("www.example.com")
    assert (answer.rcode(), len(answer.answer)) == (dns.rcode.NOERROR, 1)
    assert setup.upstream.queried_names == ["www.example.com."] * 2


async def test_packets_that_do_not_match_the_forwarded_query_are_ignored(setup: Setup) -> None:
    assert (await setup.query("stray.example.com")).rcode() == dns.rcode.NXDOMAIN


async def test_the_source_port_of_forwarded_queries_is_reused_but_keeps_changing(setup: Setup) -> None:
    for number in range(130):
        await setup.query(f"{number}.example.com")
    assert 4 <= len(setup.upstream.ports) < 100


async def test_a_truncated_upstream_response_is_fetched_again_over_tcp(setup: Setup) -> None:
    forwarder = Forwarder(("127.0.0.1",), setup.clock, port=setup.port)
    query = dns.message.make_query("many.default.svc.cluster.local.", "A")
    assert record_values(await forwarder.forward(query)) == sorted(MANY)
    _, reply = await forwarder.resolve(query.to_wire()[12:])
    truncated = packets.encode_forwarded_reply(
        packets.parse(query.to_wire()), reply, packets.UDP_LIMIT
    ).build_packet(query.to_wire())
    assert dns.message.from_wire(truncated).flags & dns.flags.TC and len(truncated) <= packets.UDP_LIMIT


async def test_upstream_timeout_is_briefly_cached_as_servfail(setup: Setup) -> None:
    setup.upstream.silent = True
    for _ in range(3):
        assert (await setup.query("www.example.com")).rcode() == dns.rcode.SERVFAIL
    assert len(setup.upstream.queried_names) == 1
    setup.upstream.silent = False
    await setup.clock.advance(6)
    assert record_values(await setup.query("www.example.com")) == ["192.0.2.80"]


async def test_unreachable_upstream_server_is_tried_last(setup: Setup) -> None:
    for number in range(20):
        assert (await setup.query(f"{number}.example.com")).rcode() == dns.rcode.NXDOMAIN
    assert setup.forwarder.servers_for_question() == ["127.0.0.1", NOBODY]
    await setup.clock.advance(11)
    assert setup.forwarder.servers_for_question() == [NOBODY, "127.0.0.1"]


@pytest.mark.parametrize("search", ["", "_sip._tcp.abc_d.example.com."])
async def test_cluster_name_with_any_search_suffix_returns_nxdomain(setup: Setup, search: str) -> None:
    assert (await setup.query(f"web.default.{search}")).rcode() == dns.rcode.NXDOMAIN


async def test_external_name_service_cname_is_resolved(setup: Setup) -> None:
    answer = await setup.query("ext.default.svc.cluster.local")
    assert record_values(answer) == ["192.0.2.80", "www.example.com."]


async def test_cluster_zone_returns_servfail_before_first_sync(setup: Setup) -> None:
    setup.ready = False
    assert (await setup.query("web.default.svc.cluster.local")).rcode() == dns.rcode.SERVFAIL
    setup.ready = True
    assert (await setup.query("web.default.svc.cluster.local")).rcode() == dns.rcode.NOERROR


async def test_new_service_is_visible_to_next_dns_query(setup: Setup) -> None:
    assert (await setup.query("late.default.svc.cluster.local")).rcode() == dns.rcode.NXDOMAIN
    setup.services["late"] = {"metadata": {"name": "late"}, "spec": {"clusterIP": "10.96.0.9"}}
    setup.responder.invalidate_cluster_cache()
    assert record_values(await setup.query("late.default.svc.cluster.local")) == ["10.96.0.9"]


async def test_malformed_packets_get_formerr_or_are_dropped(setup: Setup) -> None:
    loop = asyncio.get_running_loop()
    received: asyncio.Queue[bytes] = asyncio.Queue()

    class Reader(asyncio.DatagramProtocol):
        def datagram_received(self, data: bytes, addr: Any) -> None:
            received.put_nowait(data)

    transport, _ = await loop.create_datagram_endpoint(Reader, remote_addr=("127.0.0.1", setup.port))
    transport.sendto(b"x")
    transport.sendto(b"\x12\x34\x01\x00\x00\x01" + bytes(6) + b"\xff\xff\xff")
    data = await asyncio.wait_for(received.get(), 2)
    assert data[:2] == b"\x12\x34" and data[3] & 15 == dns.rcode.FORMERR
    transport.close()


def test_dns_access_list_allows_only_configured_client_networks() -> None:
    access = AccessList([ipaddress.ip_network("10.244.0.0/16")])
    assert (
        access.is_address_allowed("10.244.3.4")
        and access.is_address_allowed("127.0.0.1")
        and access.is_address_allowed("::1")
    )
    assert not access.is_address_allowed("192.0.2.1")
    access.replace_networks([ipaddress.ip_network("192.0.2.1/32")])
    assert access.is_address_allowed("192.0.2.1") and not access.is_address_allowed("10.244.3.4")


async def test_dns_tcp_connections_are_limited_per_client(setup: Setup) -> None:
    count = limits.CLIENT_TCP_CONNECTIONS + 1
    source = ("127.0.0.2", 0)
    streams = [
        await asyncio.open_connection("127.0.0.1", setup.port, local_addr=source) for _ in range(count)
    ]
    try:
        assert await asyncio.wait_for(streams[-1][0].read(), 5) == b""
        assert (await setup.query("web.default.svc.cluster.local", tcp=True)).answer
    finally:
        for _, writer in streams:
            writer.close()
            await writer.wait_closed()


async def test_tcp_client_that_reads_nothing_is_disconnected(setup: Setup, monkeypatch) -> None:
    monkeypatch.setattr(limits, "TCP_IDLE_SECONDS", 0.2)
    query = dns.message.make_query("many.default.svc.cluster.local", "A").to_wire(prepend_length=True)
    loop = asyncio.get_running_loop()
    with socket.socket() as client:
        client.setblocking(False)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        await loop.sock_connect(client, ("127.0.0.1", setup.port))
        with pytest.raises(ConnectionError):
            async with asyncio.timeout(30):
                await loop.sock_sendall(client, query * 1_000_000)


async def test_large_response_is_built_while_other_queries_are_answered(setup: Setup) -> None:
    ports = [{"name": f"p{number}", "port": number} for number in range(1, 1001)]
    setup.services["web"]["spec"]["ports"] = ports
    query = dns.message.make_query("web.default.svc.cluster.local", "SRV").to_wire()
    large = asyncio.create_task(setup.responder.respond(query, tcp=True))
    await asyncio.sleep(0)
    assert not large.done()
    assert record_values(await setup.query("web.default.svc.cluster.local")) == ["10.96.0.7"]
    assert len(dns.message.from_wire(await large).answer[0]) == 1000
