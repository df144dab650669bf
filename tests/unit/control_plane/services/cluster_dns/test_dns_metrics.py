"""cluster-dns has the metrics that CoreDNS's dashboards query."""

import dns.message
from prometheus_client import CollectorRegistry

from control_plane.lib.clock import FakeClock
from tests.unit.control_plane.services.cluster_dns.responders import Upstream, responder


def query(name, kind="A"):
    return dns.message.make_query(name, kind).to_wire()


def metric_reader(server):
    registry = CollectorRegistry()
    registry.register(server.metrics)
    common = {"server": "dns://:53", "zone": "."}
    return lambda name, **labels: registry.get_sample_value(f"coredns_{name}", common | labels)


async def test_queries_are_counted_by_protocol_type_rcode_and_cache_result():
    server = responder(Upstream(("192.0.2.53",), FakeClock()))
    web, missing = query("web.default.svc.cluster.local."), query("no.default.svc.cluster.local.", "AAAA")
    responses = [server.immediate_response(wire, tcp=False) for wire in (web, web, web, missing, missing)]
    responses.append(await server.respond(query("example.org."), tcp=False))
    await server.respond(query("web.default.svc.cluster.local.", "TYPE4711"), tcp=True)
    value = metric_reader(server)

    assert value("dns_requests_total", proto="udp", type="A") == 4
    assert value("dns_requests_total", proto="udp", type="AAAA") == 2
    assert value("dns_requests_total", proto="tcp", type="other") == 1
    assert [value("dns_responses_total", rcode=rcode) for rcode in ("NOERROR", "NXDOMAIN")] == [5, 2]
    assert [value("cache_hits_total", type=kind) for kind in ("success", "denial")] == [2, 1]
    assert (value("cache_misses_total"), value("cache_requests_total")) == (4, 7)
    assert [value("cache_entries", type=kind) for kind in ("success", "denial")] == [2, 2]
    assert value("dns_request_size_bytes_bucket", proto="udp", le="100") == 6
    assert value("dns_response_size_bytes_sum", proto="udp") == sum(map(len, responses))
    assert value("dns_request_duration_seconds_count") == 7
    assert value("dns_request_duration_seconds_bucket", le="0.00025") >= 5


async def test_invalid_query_is_counted_only_if_it_gets_a_response():
    server = responder()
    assert await server.respond(b"\0\1\0\0\0\1" + bytes(6) + b"\x3fcut", tcp=False)
    assert await server.respond(b"short", tcp=False) is None
    value = metric_reader(server)
    assert value("dns_responses_total", rcode="FORMERR") == value("dns_request_duration_seconds_count") == 1


async def test_only_queries_with_the_dnssec_ok_bit_are_counted_as_such():
    server = responder()
    for options in ({}, {"use_edns": 0}, {"want_dnssec": True}):
        message = dns.message.make_query("web.default.svc.cluster.local.", "A", **options)
        assert await server.respond(message.to_wire(), tcp=False)
    assert metric_reader(server)("dns_do_requests_total") == 1
