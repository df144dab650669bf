"""What one client can cost cluster DNS, and which name servers it forwards to."""

import struct
import tracemalloc
from pathlib import Path
from typing import Any

import dns.edns
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest

from control_plane.lib.clock import FakeClock
from control_plane.services.cluster_dns import __main__ as program
from control_plane.services.cluster_dns import limits
from control_plane.services.cluster_dns.forward import Forwarder
from control_plane.services.cluster_dns.query_transport import Reply, parse
from control_plane.services.cluster_dns.responder import Responder
from control_plane.services.cluster_dns.zone import Sources, Zone

NAME = "web.default.svc.cluster.local."


def responder(cluster_ip: str = "10.96.0.7", *slices: dict[str, Any]) -> Responder:
    service = {"metadata": {"name": "web", "namespace": "default"}, "spec": {"clusterIP": cluster_ip}}
    sources = Sources(
        service=lambda namespace, name: service,
        services_by_ip=lambda ip: [],
        slices=lambda namespace, name: slices,
        slices_by_ip=lambda ip: [],
        namespace_exists=lambda name: True,
    )
    return Responder(Zone("cluster.local", sources), Forwarder((), FakeClock()).forward, ready=lambda: True)


async def send_query(server: Responder, wire: bytes, *, tcp: bool = True) -> dns.message.Message:
    return dns.message.from_wire(await server.respond(wire, tcp=tcp) or b"")


def padded_query(size: int) -> bytes:
    padding = dns.edns.GenericOption(dns.edns.OptionType.PADDING, bytes(size))
    return dns.message.make_query(NAME, "A", use_edns=0, options=[padding]).to_wire(max_size=65535)


@pytest.mark.parametrize("count", [2, 10_000])
async def test_dns_query_with_multiple_questions_gets_formerr_without_parsing(count: int) -> None:
    wire = struct.pack("!6H", 1, 0, count, 0, 0, 0) + b"\0\0\1\0\1" * count
    response = await send_query(responder(), wire)
    assert (response.rcode(), response.question) == (dns.rcode.FORMERR, [])


async def test_padded_queries_are_answered_but_not_cached() -> None:
    server = responder()
    for size in (100, 1400):
        assert (await send_query(server, padded_query(size))).answer
        assert server.cached_response(padded_query(size), tcp=True) is None
    assert (await send_query(server, padded_query(60_000))).rcode() == dns.rcode.FORMERR


async def test_the_cache_of_cluster_names_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DNS_CACHE_BYTES", 2000)
    server = responder()
    wires = [dns.message.make_query(f"s{n}.default.svc.cluster.local.", "A").to_wire() for n in range(100)]
    for wire in wires:
        await send_query(server, wire)
    assert 0 < sum(server.cached_response(wire, tcp=True) is not None for wire in wires) < 20


async def test_the_cache_of_forwarded_names_is_bounded_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DNS_CACHE_BYTES", 2000)
    queried = []

    class LargeAnswers(Forwarder):
        async def _exchange(self, question: bytes, server: str) -> Reply:
            query = dns.message.from_wire(b"\0\0\0\0\0\1" + bytes(6) + question)
            queried.append(name := query.question[0].name)
            response = dns.message.make_response(query)
            response.answer.append(dns.rrset.from_text(name, 30, "IN", "TXT", f"{'x' * 200} " * 4))
            return parse(response.to_wire(), len(question))

    forwarder = LargeAnswers(("127.0.0.1",), FakeClock())
    for name in "abcca":
        await forwarder.forward(dns.message.make_query(f"{name}.example.", "TXT"))
    assert "".join(str(name)[0] for name in queried) == "abca"


async def test_headless_srv_response_memory_is_bounded_for_many_ports() -> None:
    item = {
        "ports": [{"name": f"p{n}", "port": n + 1} for n in range(1000)],
        "endpoints": [{"addresses": [f"10.244.{n // 250}.{n % 250}"]} for n in range(1000)],
    }
    wire = dns.message.make_query(NAME, "SRV").to_wire()
    tracemalloc.start()
    try:
        response = await send_query(responder("None", item), wire, tcp=False)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert response.flags & dns.flags.TC
    assert peak < 8 << 20


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        (["--bind-address=192.0.2.1"], ("127.0.0.1",)),
        (["--bind-address=127.0.0.1"], ("192.0.2.1",)),
        (["--bind-address=127.0.0.1", "--port=1053"], ("127.0.0.1", "192.0.2.1")),
        (["--bind-address=0.0.0.0,192.0.2.1"], ()),
    ],
)
def test_upstream_servers_exclude_only_addresses_of_cluster_dns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, flags: list[str], expected: tuple[str, ...]
) -> None:
    path = tmp_path / "resolv.conf"
    path.write_text("nameserver 127.0.0.1\nnameserver 192.0.2.1\nnameserver 10.96.0.10\n")
    values = program.FLAG_SET.parse([*flags, f"--resolv-conf={path}", "--cluster-dns=10.96.0.10"])
    assert program.upstream_servers(values) == expected
    assert ("external names will not resolve" in caplog.text) == (not expected)
