"""From a query packet to a response packet: the zone's answer, or a forwarded one.

Responses are cached as bytes: the zone's until their Service changes, and forwarded ones until the
forwarder's answer expires. Ordinary address lookups bypass dnspython, so a miss is cheap too.
"""

import asyncio
import functools
import logging
import random
import struct
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.rrset

from control_plane.services.cluster_dns import limits, packets
from control_plane.services.cluster_dns.cache import ResponseCache
from control_plane.services.cluster_dns.forward import Forwarder
from control_plane.services.cluster_dns.query_metrics import QueryMetrics
from control_plane.services.cluster_dns.zone import Answer, Record, Zone

log = logging.getLogger(__name__)

UDP_LIMIT = packets.UDP_LIMIT
#: More records than fit into a UDP response, so the client gets the TC flag without the rest being encoded.
_UDP_RECORDS = 100
#: More addresses may not fit into a TCP response, and dnspython then sends as many as fit.
_TCP_ADDRESSES = 2000
_HEADER = struct.Struct("!6H")

type Forward = Callable[[dns.message.Message], Awaitable[dns.message.Message | None]]
#: dnspython needs about 0.1 ms for a record.
_INLINE_RECORDS = 256
_LARGE_RESPONSES = ThreadPoolExecutor(1, "large-responses")


class Responder:
    """Answers queries. With ``forwarder``, the owner of ``forward``, forwarded responses are cached too."""

    def __init__(
        self, zone: Zone, forward: Forward, *, ready: Callable[[], bool], forwarder: Forwarder | None = None
    ) -> None:
        self._zone = zone
        self._forward_query = forward
        self._forwarder = forwarder
        self._is_ready = ready
        self._response_encoder = packets.Encoder(zone.soa_record())
        self._cluster_cache = ResponseCache()
        self._forwarded_cache = ResponseCache()
        self.metrics = QueryMetrics(self._cache_entry_counts)

    def _cache_entry_counts(self) -> dict[str, int]:
        responses = [*self._cluster_cache.responses(), *self._forwarded_cache.responses()]
        success_count = sum(response.has_answers for response in responses)
        return {"success": success_count, "denial": len(responses) - success_count}

    def invalidate_cluster_cache(self) -> None:
        """Drops the cached responses for cluster names."""
        self._cluster_cache.clear()

    def invalidate_services(self, *services: str) -> None:
        """Drops the responses for these Services (``namespace/name``) and those without a Service."""
        for group in ("", *services):
            self._cluster_cache.invalidate_group(group)

    async def respond(self, wire: bytes, *, tcp: bool) -> bytes | None:
        """The response, or None for a packet that gets none."""
        start_time = time.monotonic()
        response = await self._build_uncached_response(wire, tcp)
        if response is not None:
            self.metrics.observe_duration(time.monotonic() - start_time)
        return response

    async def _build_uncached_response(self, wire_bytes: bytes, tcp: bool) -> bytes | None:
        parsed_query = packets.parse(wire_bytes)
        if (
            parsed_query is not None
            and self._forwarder is not None
            and not self._zone.contains_name(parsed_query.name)
        ):
            expires, reply = await self._forwarder.resolve(parsed_query.question)
            relayed_response = packets.encode_forwarded_reply(
                parsed_query, reply, packets.MAX_TCP if tcp else parsed_query.udp_limit
            )
            self._forwarded_cache.put(wire_bytes, tcp, relayed_response, expires=expires)
            return self.metrics.count_response(
                wire_bytes, relayed_response.build_packet(wire_bytes), relayed_response.rcode, tcp
            )
        cached_response = self.immediate_response(wire_bytes, tcp=tcp)
        if cached_response is not None:
            return cached_response
        if not _is_within_limits(wire_bytes):
            return self._reject_malformed_query(wire_bytes, tcp)
        try:
            query = dns.message.from_wire(wire_bytes)
        except dns.exception.DNSException:
            return self._reject_malformed_query(wire_bytes, tcp)
        if query.flags & dns.flags.QR:
            return None
        response, is_cacheable = await self._resolve_query(
            query, limits.RESPONSE_RECORDS if tcp else _UDP_RECORDS
        )
        rcode = dns.rcode.to_text(response.rcode())
        count = sum(map(len, (*response.answer, *response.additional)))
        encoded = await _run_sized(count, lambda: encode(query, response, tcp=tcp))
        data = self.metrics.count_response(wire_bytes, encoded, rcode, tcp)
        # Padding and cookies make each query unique, so such entries would only displace useful ones.
        if query.options:
            return data
        if is_cacheable:
            service = self._zone.service_key_for_name(query.question[0].name.to_text().lower())
            self._cluster_cache.put(
                wire_bytes, tcp, packets.split_at_address_records(response, data, rcode), group=service
            )
        elif self._forwarder is not None and self._is_external_query(query):
            expires = self._forwarder.cache_expiry(query)
            self._forwarded_cache.put(
                wire_bytes, tcp, packets.split_at_address_records(response, data, rcode), expires=expires
            )
        return data

    def _reject_malformed_query(self, wire_bytes: bytes, tcp: bool) -> bytes | None:
        response = _formerr_response(wire_bytes)
        return None if response is None else self.metrics.count_response(wire_bytes, response, "FORMERR", tcp)

    def cached_response(self, wire: bytes, *, tcp: bool) -> bytes | None:
        """The cached response, if there is one."""
        cached_response = self._cluster_cache.get(wire, tcp)
        if cached_response is None:
            cached_response = self._forwarded_cache.get(wire, tcp)
            if (
                cached_response is None
                or self._forwarder is None
                or cached_response[1] <= self._forwarder.now()
            ):
                return None
        response = cached_response[0]
        return self.metrics.count_response(
            wire, response.build_packet(wire), response.rcode, tcp, cached=True
        )

    def immediate_response(self, wire: bytes, *, tcp: bool) -> bytes | None:
        """The response if it is cached, or if this is an ordinary address lookup in the zone."""
        if (cached_response := self.cached_response(wire, tcp=tcp)) is not None:
            return cached_response
        query = packets.parse(wire)
        if query is None or not self._zone.contains_name(query.name) or not self._is_ready():
            return None
        zone_answer = self._zone.lookup(query.name, query.kind)
        limit = packets.MAX_TCP if tcp else query.udp_limit
        if not zone_answer.records:
            response = self._response_encoder.encode_negative_response(query, exists=zone_answer.exists)
        elif zone_answer.records[0].type != query.kind or (tcp and len(zone_answer.records) > _TCP_ADDRESSES):
            return None
        else:
            try:
                response = self._response_encoder.encode_addresses(query, zone_answer.records, limit)
            except OSError:  # an address in an unusual notation
                return None
        if response.size_bytes + 2 > limit:
            return None
        self._cluster_cache.put(wire, tcp, response, group=self._zone.service_key_for_name(query.name))
        return self.metrics.count_response(wire, response.build_packet(wire), response.rcode, tcp)

    def _is_external_query(self, query: dns.message.Message) -> bool:
        """Whether the query is always forwarded. A reverse lookup can become the cluster's at any time."""
        if query.opcode() != dns.opcode.QUERY or len(query.question) != 1:
            return False
        question = query.question[0]
        return question.rdtype != dns.rdatatype.PTR and not self._zone.contains_name(
            question.name.to_text().lower()
        )

    async def _resolve_query(
        self, query: dns.message.Message, max_records: int
    ) -> tuple[dns.message.Message, bool]:
        """Returns the response and whether it may be memoised.

        ``max_records`` limits the number of records in a section.
        """
        if query.opcode() != dns.opcode.QUERY or len(query.question) != 1:
            return _response_with_rcode(query, dns.rcode.NOTIMP), False
        question = query.question[0]
        if question.rdclass != dns.rdataclass.IN:
            return _response_with_rcode(query, dns.rcode.REFUSED), False
        name = question.name.to_text().lower()
        record_type = dns.rdatatype.to_text(question.rdtype)
        if self._zone.contains_name(name):
            if not self._is_ready():
                return _response_with_rcode(query, dns.rcode.SERVFAIL), False
            zone_answer = self._zone.lookup(name, record_type)
            if any(record.type == "CNAME" for record in zone_answer.records) and record_type in ("A", "AAAA"):
                return await self._follow_external_name(query, zone_answer, record_type, max_records), False
            has_multiple_records = len(zone_answer.records) > 1
            answer = _limit_records(zone_answer, max_records)
            count = len(answer.records) + len(answer.additional)
            response = await _run_sized(count, lambda: self._authoritative_response(query, answer))
            return response, not has_multiple_records
        if record_type == "PTR" and self._is_ready():
            ptr_answer = self._zone.lookup_ptr(name)
            if ptr_answer is not None:
                return self._authoritative_response(query, _limit_records(ptr_answer, max_records)), True
        forwarded_response = await self._forward_query(query)
        if forwarded_response is None:
            return _response_with_rcode(query, dns.rcode.SERVFAIL), False
        forwarded_response.id = query.id
        forwarded_response.flags |= dns.flags.RA
        return forwarded_response, False

    def _authoritative_response(self, query: dns.message.Message, zone_answer: Answer) -> dns.message.Message:
        response = _response_with_rcode(
            query, dns.rcode.NOERROR if zone_answer.exists else dns.rcode.NXDOMAIN
        )
        response.flags |= dns.flags.AA
        query_name = query.question[0].name
        records = list(zone_answer.records)
        # Clients take the first address: shuffled, all endpoints of a headless Service get their share.
        random.shuffle(records)
        _add_record_sets(response.answer, records, query_name)
        _add_record_sets(response.additional, zone_answer.additional, None)
        if not zone_answer.records:
            _add_record_sets(response.authority, [self._zone.soa_record()], None)
        return response

    async def _follow_external_name(
        self, query: dns.message.Message, zone_answer: Answer, record_type: str, max_records: int
    ) -> dns.message.Message:
        """Answers for an ExternalName Service with the CNAME and its target's records."""
        response = self._authoritative_response(query, zone_answer)
        target = next(record.value for record in zone_answer.records if record.type == "CNAME")
        visited = {query.question[0].name.to_text().lower()}
        while self._zone.contains_name(target.lower()):
            if target.lower() in visited or len(visited) > limits.CNAME_CHAIN:
                return _response_with_rcode(query, dns.rcode.SERVFAIL)
            visited.add(target.lower())
            records = _limit_records(self._zone.lookup(target.lower(), record_type), max_records).records
            await _run_sized(
                len(records), functools.partial(_add_record_sets, response.answer, records, None)
            )
            target = next((record.value for record in records if record.type == "CNAME"), "")
            if not target:
                return response
        forwarded_response = await self._forward_query(dns.message.make_query(target, record_type))
        if forwarded_response is not None:
            response.answer.extend(forwarded_response.answer)
        return response


async def _run_sized[T](record_count: int, work: Callable[[], T]) -> T:
    """Runs work on many records in one thread for all clients, so that it does not hold up other queries."""
    if record_count <= _INLINE_RECORDS:
        return work()
    return await asyncio.get_running_loop().run_in_executor(_LARGE_RESPONSES, work)


def _is_within_limits(wire_bytes: bytes) -> bool:
    """Checks the size and the counts in the header, before anything is parsed. Source: RFC 9619."""
    if not _HEADER.size <= len(wire_bytes) <= limits.QUERY_BYTES:
        return False
    _, _, question_count, *records = _HEADER.unpack_from(wire_bytes)
    return bool(question_count <= 1 and sum(records) <= limits.QUERY_RECORDS)


def _limit_records(zone_answer: Answer, max_records: int) -> Answer:
    if len(zone_answer.records) <= max_records and len(zone_answer.additional) <= max_records:
        return zone_answer
    records = random.sample(zone_answer.records, min(max_records, len(zone_answer.records)))
    return Answer(zone_answer.exists, tuple(records), zone_answer.additional[:max_records])


def _response_with_rcode(query: dns.message.Message, rcode: dns.rcode.Rcode) -> dns.message.Message:
    response = dns.message.make_response(query, recursion_available=True)
    response.set_rcode(rcode)
    return response


def _add_record_sets(
    section: list[dns.rrset.RRset], records: list[Record] | tuple[Record, ...], name: dns.name.Name | None
) -> None:
    """Adds records as sets of one name and type, in the case in which the client asked."""
    groups: dict[tuple[str, str], list[Record]] = {}
    for record in records:
        groups.setdefault((record.name, record.type), []).append(record)
    for (owner, record_type), items in groups.items():
        owner_name = (
            name if name is not None and name.to_text().lower() == owner else dns.name.from_text(owner)
        )
        section.append(
            dns.rrset.from_text_list(owner_name, items[0].ttl, "IN", record_type, [i.value for i in items])
        )


def encode(query: dns.message.Message, response: dns.message.Message, *, tcp: bool) -> bytes:
    """Encodes the response. Over UDP, it is truncated to the client's payload size."""
    if tcp:
        return response.to_wire(max_size=packets.MAX_TCP, prefer_truncation=True)
    limit = min(max(query.payload, UDP_LIMIT), packets.MAX_UDP) if query.edns >= 0 else UDP_LIMIT
    try:
        return response.to_wire(max_size=limit)
    except dns.exception.TooBig:
        truncated_response = _response_with_rcode(query, response.rcode())
        truncated_response.flags |= dns.flags.TC | (response.flags & dns.flags.AA)
        return truncated_response.to_wire(max_size=limit)


def _formerr_response(wire_bytes: bytes) -> bytes | None:
    """Returns FORMERR, or None if the packet is a response or shorter than a header."""
    if len(wire_bytes) < _HEADER.size or wire_bytes[2] & 0x80:
        return None
    return wire_bytes[:2] + bytes((0x80 | (wire_bytes[2] & 0x79), 0x81)) + bytes(8)
