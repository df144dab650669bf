"""How many questions cluster-dns answers per second, and how long one takes.

    python benchmarks/cluster_dns.py [--server 10.96.0.10] [--port 53] [--seconds 3] [--clients 32]

Asks for names of every cluster: ``kubernetes.default`` (a hit), a name of the search path that does not
exist, and with ``--external NAME`` one that is forwarded. Packets are made once; the figures are of the
server, as far as this script does not share its processor.
"""

import argparse
import asyncio
import time
from typing import Any

import dns.message
import uvloop


class QueryClient(asyncio.DatagramProtocol):
    """Sends the next DNS query as soon as the previous one is answered."""

    def __init__(self, wire: bytes, deadline: float) -> None:
        self.query_bytes, self.deadline = wire, deadline
        self.latencies: list[float] = []
        self.done_future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._transport: Any = None
        self._sent_at = 0.0
        self._query_id = 0

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._send_query()

    def _send_query(self) -> None:
        self._query_id = (self._query_id + 1) & 0xFFFF
        self._sent_at = time.perf_counter()
        self._transport.sendto(self._query_id.to_bytes(2, "big") + self.query_bytes[2:])

    def datagram_received(self, data: bytes, addr: Any) -> None:
        now = time.perf_counter()
        if int.from_bytes(data[:2], "big") != self._query_id:
            return
        self.latencies.append(now - self._sent_at)
        if now < self.deadline:
            self._send_query()
        elif not self.done_future.done():
            self.done_future.set_result(None)


async def measure_query_rate(options: argparse.Namespace, label: str, name: str, kind: str) -> None:
    wire = dns.message.make_query(name, kind).to_wire()
    loop = asyncio.get_running_loop()
    start = time.perf_counter()
    deadline = start + options.seconds
    clients = []
    for _ in range(options.clients):
        _, client = await loop.create_datagram_endpoint(
            lambda: QueryClient(wire, deadline), remote_addr=(options.server, options.port)
        )
        clients.append(client)
    async with asyncio.timeout(options.seconds + 5):
        await asyncio.gather(*(client.done_future for client in clients))
    seconds = time.perf_counter() - start
    latencies = sorted(item for client in clients for item in client.latencies)
    count = len(latencies)
    print(
        f"{label:<12} {kind:<5} {count / seconds:>9.0f} answers/s   "
        f"p50 {1000 * latencies[count // 2]:.2f} ms   p99 {1000 * latencies[count * 99 // 100]:.2f} ms"
    )


async def run(options: argparse.Namespace) -> None:
    domain = options.domain
    await measure_query_rate(options, "service", f"kubernetes.default.svc.{domain}", "A")
    await measure_query_rate(options, "no such type", f"kubernetes.default.svc.{domain}", "AAAA")
    await measure_query_rate(options, "no such name", f"www.example.com.default.svc.{domain}", "A")
    if options.external:
        await measure_query_rate(options, "forwarded", options.external, "A")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--server", default="10.96.0.10")
    parser.add_argument("--port", type=int, default=53)
    parser.add_argument("--domain", default="cluster.local")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--clients", type=int, default=32)
    parser.add_argument("--external", default="")
    uvloop.run(run(parser.parse_args()))


if __name__ == "__main__":
    main()
