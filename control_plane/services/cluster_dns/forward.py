"""Forwards queries for external names to the machine's name servers, and caches the replies.

Search domains turn many lookups of cluster names into external ones, so a server that is down is tried last
instead of costing each of them a timeout. Otherwise the order is that of glibc, and not CoreDNS's random one,
because often only the first server knows the local names.

Source: CoreDNS' plugins forward and cache (success up to 30 s, as kubeadm configures).
"""

import contextlib
import functools
import ipaddress
import logging
import math
import os
import socket
import struct
from collections import OrderedDict
from collections.abc import Callable

import dns.exception
import dns.inet
import dns.message
import dns.rcode

from control_plane.api import name_servers
from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import Clock
from control_plane.services.cluster_dns import limits, query_transport
from control_plane.services.cluster_dns.overrides import Overrides

log = logging.getLogger(__name__)

_MAX_TTL = 30
_DENIAL_TTL = 5
#: Seconds for which a failed lookup is cached.
_FAILURE_TTL = 5
#: Seconds for which a server that did not answer is asked last.
_SERVER_DOWN_SECONDS = 10
_RESOLV_CONF_SECONDS = 1.0
#: These say nothing about the name, so the next server is asked.
_SERVER_ERRORS = (dns.rcode.SERVFAIL, dns.rcode.NOTIMP, dns.rcode.REFUSED)
_FAILURE = query_transport.Reply(dns.rcode.SERVFAIL)


def read_resolv_conf(path: str, own_addresses: frozenset[str]) -> tuple[str, ...]:
    """Name servers of a resolv.conf, without this server itself (which would make a loop).

    Args:
        own_addresses: where port 53 leads to this server. 0.0.0.0 and :: stand for every local address.

    Raises:
        UsageError: the file cannot be read.
    """
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            lines = file.read().splitlines()
    except OSError as error:
        raise UsageError(f"cannot read {path} (--resolv-conf): {error.strerror}") from error
    fields = [line.split() for line in lines]
    servers = [line[1] for line in fields if len(line) >= 2 and line[0] == "nameserver"]
    usable_servers = tuple(server for server in servers if _is_other_server(server, own_addresses))
    if not usable_servers:
        log.warning(
            "%s has no name server other than cluster DNS itself, so external names will not resolve; "
            "add one there, or pass another file as --resolv-conf",
            path,
        )
    return usable_servers


class ResolvConf:
    """The name servers of a file that DHCP and VPN clients rewrite. Raises: UsageError if it is unreadable.

    It is looked at only when servers are needed, so an idle service does not wake up for it.
    """

    def __init__(self, path: str, own_addresses: frozenset[str], clock: Clock) -> None:
        self._path, self._own_addresses, self._clock = path, own_addresses, clock
        self._version, self._checked_at = self._file_version(), clock.monotonic()
        self._servers = read_resolv_conf(path, own_addresses)

    def _file_version(self) -> tuple[int, ...]:
        try:
            status = os.stat(self._path)
        except OSError:
            return ()
        return status.st_dev, status.st_ino, status.st_ctime_ns, status.st_size

    def servers(self) -> tuple[str, ...]:
        """While the file is missing or has no server, as during a rewrite, the previous ones stay."""
        if (now := self._clock.monotonic()) < self._checked_at + _RESOLV_CONF_SECONDS:
            return self._servers
        self._checked_at = now
        if (version := self._file_version()) != self._version:
            self._version = version
            try:
                servers = read_resolv_conf(self._path, self._own_addresses) or self._servers
            except UsageError as error:
                log.warning("%s; keeping the previous name servers", error)
                return self._servers
            if servers != self._servers:
                log.info("%s has changed; forwarding to %s", self._path, ", ".join(servers))
                self._servers = servers
        return self._servers


def _is_other_server(server: str, own_addresses: frozenset[str]) -> bool:
    try:
        address = ipaddress.ip_address(server)
    except ValueError:
        log.warning("ignoring the name server %r, which is not an IP address", server)
        return False
    for text in own_addresses:
        with contextlib.suppress(ValueError):  # --bind-address also accepts a host name
            listen_ip = ipaddress.ip_address(text)
            if listen_ip == address or (
                listen_ip.is_unspecified
                and listen_ip.version == address.version
                and _is_local_address(server)
            ):
                return False
    return True


def _is_local_address(address: str) -> bool:
    try:
        with socket.socket(dns.inet.af_for_address(address), socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


class Forwarder:
    """Asks the servers in order; the answer is remembered for its TTL, at most 30 s.

    Args:
        timeout: seconds for one server.
        on_resolved: gets each encoded question that an upstream server has answered with addresses.
    """

    def __init__(
        self,
        servers: tuple[str, ...] | ResolvConf,
        clock: Clock,
        *,
        port: int = 53,
        timeout: float = 2.0,
        overrides: Overrides | None = None,
        on_resolved: Callable[[bytes], None] = lambda question: None,
    ) -> None:
        self._on_resolved = on_resolved
        self._upstream_servers = servers.servers if isinstance(servers, ResolvConf) else lambda: servers
        self._dns_overrides = overrides or Overrides()
        self._clock = clock
        self._port = port
        self._timeout_seconds = timeout
        self._server_down_until: dict[str, float] = {}
        self._idle_sockets: query_transport.IdleSockets = {}
        self._cache_bytes = 0
        self._reply_cache: OrderedDict[bytes, tuple[float, query_transport.Reply]] = OrderedDict()

    def servers_for_question(self, question: bytes = b"") -> list[str]:
        """The servers of the question's stub domain, or else the upstream servers, in the order to try."""
        servers = list(self._dns_overrides.stub_domain_servers(question) or self._upstream_servers())
        if not self._server_down_until:
            return servers
        now = self._clock.monotonic()
        return sorted(servers, key=lambda server: self._server_down_until.get(server, 0.0) > now)

    def now(self) -> float:
        """The time on the clock that ``cache_expiry`` uses."""
        return self._clock.monotonic()

    def cache_expiry(self, query: dns.message.Message) -> float:
        """When the cached answer to this query expires. Without one, that time has passed."""
        return self._reply_cache.get(
            query_transport.lowercase_question(_encode_question(query)), (-math.inf, None)
        )[0]

    async def forward(self, query: dns.message.Message) -> dns.message.Message | None:
        """Returns the decoded response to any query, or None if no server sent a valid one."""
        question = _encode_question(query)
        _, reply = await self.resolve(question)
        if reply is _FAILURE:
            return None
        header = struct.pack("!6H", 0, 0x8000, 1, reply.answers, reply.authorities, 0)
        wire_bytes = b"".join((header, question, reply.before, *reply.addresses, reply.after))
        try:
            decoded_message = dns.message.from_wire(wire_bytes)
        except dns.exception.DNSException as error:
            log.info("invalid response for %s: %s", query.question[0].name, error)
            return None
        response = dns.message.make_response(query, recursion_available=True)
        response.set_rcode(dns.rcode.Rcode.make(reply.rcode))
        response.answer, response.authority = decoded_message.answer, decoded_message.authority
        return response

    async def resolve(self, question: bytes) -> tuple[float, query_transport.Reply]:
        """Returns the expiry time and the reply for an encoded question. Without a reply, it is SERVFAIL."""
        key = query_transport.lowercase_question(question)
        cached_entry = self._reply_cache.get(key)
        if cached_entry is not None and cached_entry[0] > self._clock.monotonic():
            return cached_entry
        reply = self._dns_overrides.static_host_reply(question) or await self._query_upstreams(question)
        ttl = _FAILURE_TTL
        if reply.rcode in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN):
            ttl = min(_MAX_TTL, reply.ttl) if reply.answers else _DENIAL_TTL
        if replaced_entry := self._reply_cache.pop(key, None):
            self._cache_bytes -= len(key) + replaced_entry[1].size
        entry = self._reply_cache[key] = (self._clock.monotonic() + ttl, reply)
        self._cache_bytes += len(key) + reply.size
        while len(self._reply_cache) > limits.DNS_CACHE_ENTRIES or self._cache_bytes > limits.DNS_CACHE_BYTES:
            key, (_, oldest_entry) = self._reply_cache.popitem(last=False)
            self._cache_bytes -= len(key) + oldest_entry.size
        return entry

    async def _query_upstreams(self, question: bytes) -> query_transport.Reply:
        reply = _FAILURE
        for server in self.servers_for_question(question):
            try:
                reply = await self._exchange(question, server)
            except OSError as error:
                log.info("name server %s: %s", server, str(error) or type(error).__name__)
                self._server_down_until[server] = self._clock.monotonic() + _SERVER_DOWN_SECONDS
                continue
            self._server_down_until.pop(server, None)
            if reply.addresses and not self._dns_overrides.stub_domain_servers(question):
                self._on_resolved(question)
            if reply.rcode not in _SERVER_ERRORS:
                break
        return reply

    async def _exchange(self, question: bytes, server: str) -> query_transport.Reply:
        return await query_transport.query_server(
            question, _server_host_port(server, self._port), self._timeout_seconds, self._idle_sockets
        )


@functools.cache
def _server_host_port(server: str, default_port: int) -> tuple[str, int]:
    """Returns a server's host and port. Link-local servers come from resolv.conf, which has no ports."""
    return (server, default_port) if "%" in server else name_servers.parse_server(server, default_port)


def _encode_question(query: dns.message.Message) -> bytes:
    question = query.question[0]
    return (question.name.to_wire() or b"") + struct.pack("!HH", question.rdtype, question.rdclass)
