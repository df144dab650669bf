"""The directly encoded and the cached responses equal those that dnspython encodes."""

import ipaddress
import random

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.services.cluster_dns import packets
from control_plane.services.cluster_dns.query_transport import MalformedResponse, parse
from control_plane.services.cluster_dns.zone import Record
from tests.unit.control_plane.services.cluster_dns.responders import SPECS, Upstream, responder

NAMES = [
    *(f"{name}.default.svc.cluster.local." for name in (*SPECS, "missing", "_http._tcp.web", "WeB")),
    *("cluster.local.", "svc.CLUSTER.local.", "1-2-3-4.default.pod.cluster.local."),
    "a\\.b.default.svc.cluster.local.",
    f"{'x' * 63}.{'y' * 63}.{'z' * 63}.{'w' * 40}.cluster.local.",
]


def normalized_message(wire):
    message = dns.message.from_wire(wire)
    sections = [
        sorted(line.lower() for rrset in part for line in rrset.to_text().splitlines())
        for part in message.sections
    ]
    return message.id, message.flags, message.edns, message.payload, str(message.question[0]), sections


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("payload", [None, 100, 1232, 4096])
async def test_fast_path_dns_responses_match_dnspython_encoding(monkeypatch, tcp, payload):
    edns = {"use_edns": 0, "payload": payload, "want_dnssec": True} if payload else {"flags": 0}
    queries = [
        dns.message.make_query(name, kind, **edns).to_wire() for name in NAMES for kind in ("A", "AAAA")
    ]
    server = responder()
    direct = {query: reply for query in queries if (reply := server.immediate_response(query, tcp=tcp))}
    assert len(direct) == len(queries) - 4  # the alias, and the name with an escaped dot
    monkeypatch.setattr(packets, "parse", lambda wire: None)
    for query, response in direct.items():
        expected = normalized_message(await responder().respond(query, tcp=tcp))
        assert (
            normalized_message(response)
            == normalized_message(server.cached_response(query, tcp=tcp))
            == expected
        )


def test_damaged_queries_parse_like_dnspython_or_fall_back_to_it():
    rng = random.Random(1)
    seeds = [dns.message.make_query(name, "A", use_edns=edns).to_wire() for name in NAMES for edns in (0, -1)]
    accepted = 0
    for _ in range(5000):
        wire = bytearray(rng.choice(seeds))
        offset = rng.randrange(len(wire))
        wire[offset : offset + rng.choice((0, 1, 1, 1, 500))] = rng.randbytes(rng.choice((0, 1, 1)))
        if query := packets.parse(bytes(wire)):
            accepted += 1
            message = dns.message.from_wire(bytes(wire))
            assert (query.name, query.edns) == (str(message.question[0].name).lower(), message.edns == 0)
            assert not message.flags & dns.flags.QR
    assert accepted > 100


def test_cached_headless_response_rotates_through_all_endpoints():
    server = responder()
    query = dns.message.make_query("headless-5.default.svc.cluster.local.", "A").to_wire()
    responses = (dns.message.from_wire(server.immediate_response(query, tcp=False)) for _ in range(300))
    assert len({response.answer[0][0] for response in responses}) == 5


async def test_cached_upstream_response_rotates_survives_service_changes_and_expires():
    clock = FakeClock()
    upstream = Upstream(("127.0.0.1",), clock)
    server = responder(upstream)
    query = dns.message.make_query("www.example.com.", "A", use_edns=0).to_wire()
    await server.respond(dns.message.make_query("www.example.com.", "A").to_wire(), tcp=False)
    await clock.advance(6)
    expected = normalized_message(await server.respond(query, tcp=False))
    server.invalidate_cluster_cache()
    cached = [server.cached_response(query, tcp=False) for _ in range(200)]
    assert all(normalized_message(response) == expected for response in cached)
    assert len({dns.message.from_wire(response).answer[1][0] for response in cached}) == 3
    await clock.advance(4)
    assert server.cached_response(query, tcp=False) is None
    await server.respond(query, tcp=False)
    assert upstream.query_count == 2


@pytest.mark.parametrize("edns", [False, 0])
async def test_a_relayed_response_equals_the_one_that_dnspython_encodes(edns):
    forwarder = Upstream(("127.0.0.1",), FakeClock())
    for name in ("www.example.com.", "WWW.Example.com."):
        query = dns.message.make_query(name, "A", use_edns=edns)
        relayed = await responder(forwarder).respond(query.to_wire(), tcp=False)
        assert normalized_message(relayed) == normalized_message((await forwarder.forward(query)).to_wire())
    assert forwarder.query_count == 1


async def test_truncated_or_forward_pointer_upstream_dns_response_is_rejected():
    query = dns.message.make_query("www.example.com.", "A")
    wire = (await Upstream(("127.0.0.1",), FakeClock()).forward(query)).to_wire()
    for damaged in (*(wire[:end] for end in range(len(wire))), wire.replace(b"\xc0\x0c", b"\xc0\x50")):
        with pytest.raises(MalformedResponse):
            parse(damaged, len(query.to_wire()) - 12)


async def test_service_change_invalidates_only_dependent_cached_responses():
    server = responder()
    names = ["web.default.svc", "_http._tcp.web.default.svc", "default.svc", "headless-5.default.svc"]
    for kind in ("A", "TXT"):
        queries = [dns.message.make_query(f"{name}.cluster.local.", kind).to_wire() for name in names]
        for query in queries:
            await server.respond(query, tcp=False)
        server.invalidate_services("default/web")
        assert [server.cached_response(query, tcp=False) is not None for query in queries] == [
            False,
            False,
            False,
            True,
        ]


@pytest.mark.parametrize(
    ("target", "rcode", "answer"),
    [
        ("alias", "NOERROR", ["CNAME", "CNAME", "A"]),
        ("outside", "NOERROR", [*["CNAME"] * 3, "A"]),
        ("first", "SERVFAIL", []),
    ],
)
async def test_external_name_chain_is_followed_to_an_address(monkeypatch, target, rcode, answer):
    for name, value in (("first", f"{target}.default.svc.cluster.local"), ("outside", "www.example.org")):
        monkeypatch.setitem(SPECS, name, {"type": "ExternalName", "externalName": value})
    query = dns.message.make_query("first.default.svc.cluster.local.", "A").to_wire()
    server = responder(Upstream(("127.0.0.1",), FakeClock()))
    response = dns.message.from_wire(await server.respond(query, tcp=False))
    assert (response.rcode().name, [records.rdtype.name for records in response.answer]) == (rcode, answer)


def test_response_with_one_address_equals_the_one_that_dnspython_encodes():
    rng, encoder = random.Random(1), packets.Encoder(Record("local.", "SOA", "a. b. 1 1 1 1 1"))
    for _ in range(100):
        kind, size = rng.choice((("A", 4), ("AAAA", 16)))
        name, address = f"s{rng.getrandbits(30)}.local.", str(ipaddress.ip_address(rng.randbytes(size)))
        record = Record(name, kind, address)
        query = dns.message.make_query(name, kind, use_edns=rng.choice((False, 0)))
        expected = dns.message.make_response(query, recursion_available=True)
        expected.flags |= dns.flags.AA
        expected.answer.append(dns.rrset.from_text(name, record.ttl, "IN", kind, address))
        response = encoder.encode_addresses(packets.parse(query.to_wire()), [record], packets.UDP_LIMIT)
        assert response.build_packet(query.to_wire()) == expected.to_wire()
        assert response.size_bytes == len(expected.to_wire()) - 2
