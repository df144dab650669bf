"""Serves DNS over UDP and TCP, only to the allowed networks so that it is not an open resolver.

Source: RFC 1035, RFC 7766 (DNS over TCP).
"""

import asyncio
import contextlib
import ipaddress
import logging
import struct
from collections.abc import Sequence
from typing import cast

from control_plane.component_base.flags import UsageError
from control_plane.lib import tasks
from control_plane.services.cluster_dns import limits
from control_plane.services.cluster_dns.responder import Responder

log = logging.getLogger(__name__)

type Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class AccessList:
    """Decides which source addresses may send queries, and caches the decisions."""

    def __init__(self, networks: Sequence[Network]) -> None:
        self._allowed_networks = tuple(networks)
        self._allowed_by_address: dict[str, bool] = {}

    def is_address_allowed(self, address: str) -> bool:
        is_allowed = self._allowed_by_address.get(address)
        if is_allowed is None:
            ip = ipaddress.ip_address(address.partition("%")[0])
            is_allowed = ip.is_loopback or any(ip in network for network in self._allowed_networks)
            if len(self._allowed_by_address) > 10_000:
                self._allowed_by_address.clear()
            self._allowed_by_address[address] = is_allowed
        return is_allowed

    def replace_networks(self, networks: Sequence[Network]) -> None:
        self._allowed_networks = tuple(networks)
        self._allowed_by_address.clear()


class _ConcurrencyLimiter:
    """Counts work in progress, in total and by client, so that one pod cannot take all of it."""

    def __init__(self, total: int, per_client: int) -> None:
        self._free_slots = total
        self._per_client_limit = per_client
        self._used_slots_by_client: dict[str, int] = {}

    def acquire(self, client: str) -> bool:
        used_slots = self._used_slots_by_client.get(client, 0)
        if not self._free_slots or used_slots >= self._per_client_limit:
            return False
        self._free_slots -= 1
        self._used_slots_by_client[client] = used_slots + 1
        return True

    def release(self, client: str) -> None:
        self._free_slots += 1
        if used_slots := self._used_slots_by_client.pop(client) - 1:
            self._used_slots_by_client[client] = used_slots


def _send_datagram(transport: asyncio.DatagramTransport, data: bytes, address: tuple[str, int]) -> None:
    """Drops the response while the link is congested, as the kernel would. The client asks again."""
    if cast(asyncio.WriteTransport, transport).get_write_buffer_size() < limits.UDP_UNSENT_BYTES:
        transport.sendto(data, address)


class _Udp(asyncio.DatagramProtocol):
    def __init__(self, server: DnsServer) -> None:
        self._server = server
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's datagram transport has asyncio's interface but does not inherit from it.
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if self._transport is None or not self._server.access_list.is_address_allowed(addr[0]):
            return
        cached_response = self._server.immediate_response(data)
        if cached_response is not None:
            _send_datagram(self._transport, cached_response, addr)
        else:
            self._server.start_udp_query_task(self._transport, data, addr)


class DnsServer:
    """Listens for queries and limits concurrent work, both in total and per client."""

    def __init__(self, responder: Responder, access: AccessList) -> None:
        self._responder = responder
        self.access_list = access
        self._query_tasks: set[asyncio.Task[None]] = set()
        self._udp_transports: list[asyncio.BaseTransport] = []
        self._tcp_servers: list[asyncio.Server] = []
        self._query_limiter = _ConcurrencyLimiter(limits.PENDING_QUERIES, limits.CLIENT_PENDING_QUERIES)
        self._connection_limiter = _ConcurrencyLimiter(limits.TCP_CONNECTIONS, limits.CLIENT_TCP_CONNECTIONS)

    async def start(self, address: str, port: int) -> None:
        """Starts listening on UDP and TCP. Raises: UsageError if the address cannot be bound."""
        loop = asyncio.get_running_loop()
        try:
            transport, _ = await loop.create_datagram_endpoint(lambda: _Udp(self), local_addr=(address, port))
            self._udp_transports.append(transport)
            self._tcp_servers.append(await asyncio.start_server(self._serve_tcp, address, port))
        except OSError as error:
            await self.stop()
            raise UsageError(f"cannot listen on {address}:{port}: {error.strerror or error}") from error

    async def stop(self) -> None:
        for transport in self._udp_transports:
            transport.close()
        for server in self._tcp_servers:
            server.close()
        for task in list(self._query_tasks):
            task.cancel()
        await asyncio.gather(*self._query_tasks, return_exceptions=True)

    def immediate_response(self, data: bytes) -> bytes | None:
        """The response to a UDP query, if it needs no waiting."""
        try:
            return self._responder.immediate_response(data, tcp=False)
        except Exception:  # An uncaught exception would close the socket.
            log.exception("a query could not be answered")
            return None

    def start_udp_query_task(
        self, transport: asyncio.DatagramTransport, data: bytes, addr: tuple[str, int]
    ) -> None:
        if not self._query_limiter.acquire(addr[0]):
            return
        task = tasks.start_job("query", self._answer_udp(transport, data, addr))
        self._query_tasks.add(task)
        task.add_done_callback(self._query_tasks.discard)

    async def _answer_udp(
        self, transport: asyncio.DatagramTransport, data: bytes, addr: tuple[str, int]
    ) -> None:
        try:
            response = await self._respond(data, tcp=False)
        finally:
            self._query_limiter.release(addr[0])
        if response is not None and not transport.is_closing():
            _send_datagram(transport, response, addr)

    async def _respond(self, data: bytes, *, tcp: bool) -> bytes | None:
        try:
            return await self._responder.respond(data, tcp=tcp)
        except Exception:
            log.exception("a query could not be answered")
            return None

    async def _serve_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        peer = writer.get_extra_info("peername")
        try:
            if (
                not peer
                or not self.access_list.is_address_allowed(peer[0])
                or not self._connection_limiter.acquire(peer[0])
            ):
                return
            try:
                await self._serve_tcp_queries(reader, writer)
            finally:
                self._connection_limiter.release(peer[0])
        finally:
            if writer.transport.get_write_buffer_size():
                # Closing would wait for ever for a client that reads nothing.
                writer.transport.abort()
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    async def _serve_tcp_queries(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.set_write_buffer_limits(high=0)
        with contextlib.suppress(TimeoutError, asyncio.IncompleteReadError, OSError):
            while True:
                async with asyncio.timeout(limits.TCP_IDLE_SECONDS):
                    (length,) = struct.unpack("!H", await reader.readexactly(2))
                    data = await reader.readexactly(length)
                response = await self._respond(data, tcp=True)
                if response is None:
                    return
                writer.write(struct.pack("!H", len(response)) + response)
                async with asyncio.timeout(limits.TCP_IDLE_SECONDS):
                    await writer.drain()
                # Nothing above suspends while pipelined queries are buffered.
                await asyncio.sleep(0)
