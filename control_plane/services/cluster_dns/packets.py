"""Reads and writes the packets of ordinary address lookups directly.

Nearly every query asks for A or AAAA records of a plain name, and parsing and encoding it with dnspython
costs many times more than finding the answer. All other packets are left to dnspython.

Source: RFC 1035 section 4.1, RFC 6891 section 6.1.
"""

import random
import re
import socket
import struct
from collections.abc import Sequence
from typing import Final

import dns.message
import dns.rcode
import dns.rdata
import dns.rdatatype
import msgspec

from control_plane.services.cluster_dns.query_transport import Reply
from control_plane.services.cluster_dns.zone import Record

UDP_LIMIT: Final = 512
MAX_UDP: Final = 1232
MAX_TCP: Final = 65535

_HEADER_BYTES: Final = 12
_MAX_NAME_BYTES: Final = 255
_MAX_LABEL_BYTES: Final = 63
#: One question, without and with an additional record.
_COUNTS: Final = {b"\0\1\0\0\0\0\0\0": False, b"\0\1\0\0\0\0\0\1": True}
#: The end of the name, the type, and the class IN.
_KINDS: Final = {b"\0\0\x01\0\1": "A", b"\0\0\x1c\0\1": "AAAA"}
_FAMILIES: Final = {"A": (1, socket.AF_INET), "AAAA": (28, socket.AF_INET6)}
_LABEL: Final = re.compile(rb"[\w-]+")
#: An OPT record of EDNS version 0 without options. The group is the UDP payload size.
_QUERY_OPT: Final = re.compile(rb"\0\0\x29(..)\0\0..\0\0", re.DOTALL)
_RESPONSE_OPT: Final = b"\0\0\x29\x20\0\0\0\0\0\0\0"
_RECORD: Final = struct.Struct("!HHHIH")
_FLAGS_AND_COUNTS: Final = struct.Struct("!5H")
_POINTER: Final = 0xC000
#: QR, AA and RA.
_AUTHORITATIVE: Final = 0x8480
#: QR and RA.
_RECURSIVE: Final = 0x8080
_RCODES: Final = tuple(dns.rcode.to_text(dns.rcode.Rcode.make(code)) for code in range(16))
_TRUNCATED: Final = 0x0200
_NXDOMAIN: Final = 3


class AddressQuery(msgspec.Struct, frozen=True):
    """A parsed A or AAAA query. ``name`` is absolute and lower-case; ``question`` is the raw section."""

    name: str
    kind: str
    question: bytes
    recursion_desired: bool
    edns: bool
    udp_limit: int


class Response(msgspec.Struct, frozen=True):
    """An encoded response without its ID. ``addresses`` are the records between ``head`` and ``tail``."""

    rcode: str
    head: bytes
    addresses: Sequence[bytes] = ()
    tail: bytes = b""

    @property
    def size_bytes(self) -> int:
        size = len(self.head) + len(self.tail)
        return size + sum(map(len, self.addresses)) if self.addresses else size

    @property
    def has_answers(self) -> bool:
        return self.head[4:6] != b"\0\0"

    def build_packet(self, query: bytes) -> bytes:
        """Builds the packet. The addresses are rotated randomly because clients use the first."""
        if not self.addresses:
            return query[:2] + self.head + self.tail
        first_index = int(random.random() * len(self.addresses))
        return b"".join(
            (query[:2], self.head, *self.addresses[first_index:], *self.addresses[:first_index], self.tail)
        )


def parse(wire: bytes) -> AddressQuery | None:
    """Returns None for every packet that is not an ordinary A or AAAA query."""
    edns = _COUNTS.get(wire[4:_HEADER_BYTES])
    if edns is None or wire[2] & 0xF8:  # a response, or another opcode
        return None
    end = wire.find(0, _HEADER_BYTES, _HEADER_BYTES + _MAX_NAME_BYTES)
    if end <= _HEADER_BYTES or (kind := _KINDS.get(wire[end : end + 5])) is None:
        return None
    labels = []
    position = _HEADER_BYTES
    while position < end:
        if wire[position] > _MAX_LABEL_BYTES:
            return None
        start, position = position + 1, position + 1 + wire[position]
        labels.append(wire[start:position])
    if position != end or not _LABEL.fullmatch(b"".join(labels)):
        return None
    end += 5
    limit = UDP_LIMIT
    if edns:
        if (option := _QUERY_OPT.fullmatch(wire, end)) is None:
            return None
        limit = min(max(int.from_bytes(option[1]), UDP_LIMIT), MAX_UDP)
    elif len(wire) != end:
        return None
    name = b".".join(labels).lower().decode() + "."
    return AddressQuery(name, kind, wire[_HEADER_BYTES:end], bool(wire[2] & 1), edns, limit)


class Encoder:
    """Encodes the authoritative responses of the zone that has this SOA record."""

    def __init__(self, soa: Record) -> None:
        self._soa_record = soa
        self._soa_data = dns.rdata.from_text("IN", "SOA", soa.value).to_digestable()

    def encode_addresses(self, query: AddressQuery, records: Sequence[Record], limit: int) -> Response:
        """Encodes address records. Above ``limit`` bytes, the response is empty and has the TC flag."""
        record_type, family = _FAMILIES[query.kind]
        length = 4 if family == socket.AF_INET else 16
        opt_record = _RESPONSE_OPT if query.edns else b""
        if (
            _HEADER_BYTES + len(query.question) + len(records) * (_RECORD.size + length) + len(opt_record)
            > limit
        ):
            return Response("NOERROR", _encode_header_and_question(query, _TRUNCATED, 0, 0), (), opt_record)
        if len(records) == 1:  # A ClusterIP needs no rotation, so its response is kept in one piece.
            fields = _RECORD.pack(_POINTER | _HEADER_BYTES, record_type, 1, records[0].ttl, length)
            answer = fields + socket.inet_pton(family, records[0].value)
            return Response("NOERROR", _encode_header_and_question(query, 0, 1, 0) + answer + opt_record)
        encoded_records = [
            _RECORD.pack(_POINTER | _HEADER_BYTES, record_type, 1, record.ttl, length)
            + socket.inet_pton(family, record.value)
            for record in records
        ]
        random.shuffle(encoded_records)
        return Response(
            "NOERROR", _encode_header_and_question(query, 0, len(records), 0), encoded_records, opt_record
        )

    def encode_negative_response(self, query: AddressQuery, *, exists: bool) -> Response:
        """Encodes a NODATA response if the name exists, and NXDOMAIN otherwise."""
        zone_offset = _HEADER_BYTES + len(query.name) - len(self._soa_record.name)
        soa = (
            _RECORD.pack(_POINTER | zone_offset, 6, 1, self._soa_record.ttl, len(self._soa_data))
            + self._soa_data
        )
        header_bytes = _encode_header_and_question(query, 0 if exists else _NXDOMAIN, 0, 1) + soa
        return Response(
            "NOERROR" if exists else "NXDOMAIN", header_bytes, (), _RESPONSE_OPT if query.edns else b""
        )


def encode_forwarded_reply(query: AddressQuery, reply: Reply, limit: int) -> Response:
    """Encodes an upstream server's reply. Above ``limit`` bytes, it has no records and the TC flag."""
    flags = _RECURSIVE | query.recursion_desired << 8 | reply.rcode
    opt_record = _RESPONSE_OPT if query.edns else b""
    if _HEADER_BYTES + len(query.question) + reply.size + len(opt_record) > limit:
        flags, reply = flags | _TRUNCATED, Reply(reply.rcode)
    header_bytes = (
        _FLAGS_AND_COUNTS.pack(flags, 1, reply.answers, reply.authorities, query.edns) + query.question
    )
    return Response(
        _RCODES[reply.rcode], header_bytes + reply.before, reply.addresses, reply.after + opt_record
    )


def _encode_header_and_question(
    query: AddressQuery, flags: int, answer_count: int, authority_count: int
) -> bytes:
    flags |= _AUTHORITATIVE | query.recursion_desired << 8
    return _FLAGS_AND_COUNTS.pack(flags, 1, answer_count, authority_count, query.edns) + query.question


def split_at_address_records(message: dns.message.Message, wire: bytes, rcode: str) -> Response:
    """Finds the address records in ``wire``, which dnspython encoded, so that their order can change."""
    unsplit_response = Response(rcode, wire[2:])
    records = message.answer[-1] if message.answer else None
    if records is None or len(records) < 2 or records.rdtype not in (dns.rdatatype.A, dns.rdatatype.AAAA):
        return unsplit_response
    data = {item.to_digestable() for item in records}
    length = len(next(iter(data)))
    fields = _RECORD.pack(0, records.rdtype, records.rdclass, records.ttl, length)[2:]
    start, size = wire.find(fields, _HEADER_BYTES) - 2, _RECORD.size + length
    end = start + len(data) * size
    address_records = [wire[offset : offset + size] for offset in range(start, end, size)]
    if start < 0 or {item[2:] for item in address_records} != {fields + item for item in data}:
        return unsplit_response
    # Only records whose names are pointers can move, because no other name points into them.
    if any(item[0] < _POINTER >> 8 for item in address_records):
        return unsplit_response
    return Response(rcode, wire[2:start], address_records, wire[end:])
