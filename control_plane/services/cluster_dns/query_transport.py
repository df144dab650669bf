"""Sends one question to an upstream name server and finds the records in its response.

The records stay encoded. Their compression pointers are valid behind any header and the same question, so
they can be relayed without being decoded.

Source: RFC 1035 section 4, RFC 5452 section 9 (random ports and IDs), RFC 6891 section 7, RFC 7766.
"""

import asyncio
import os
import socket
import struct
import weakref
from typing import Final

import msgspec

_HEADER_BYTES: Final = 12
#: Recursion desired and one question, without and with an additional record.
_PLAIN_HEADER: Final = b"\1\0\0\1\0\0\0\0\0\0"
_EDNS_HEADER: Final = b"\1\0\0\1\0\0\0\0\0\1"
#: EDNS version 0 with a UDP payload size of 1,232 bytes.
_OPT: Final = b"\0\0\x29\x04\xd0\0\0\0\0\0\0"
#: FORMERR and NOTIMP, which servers return if they do not support EDNS.
_WITHOUT_EDNS: Final = (1, 4)
#: Those, SERVFAIL and REFUSED. Such a response may omit the question.
_ERRORS: Final = (1, 2, 4, 5)
#: The type and data length of A and AAAA records.
_ADDRESSES: Final = ((1, 4), (28, 16))
_COUNTS: Final = struct.Struct("!3H")
_RECORD: Final = struct.Struct("!HHiH")
_POINTER: Final = 0xC0
#: A new socket costs as much as the rest of a query, so sockets are reused. After this many seconds or
#: queries one is replaced, which keeps its source port hard to guess.
_SOCKET_SECONDS: Final = 1.0
_SOCKET_QUERIES: Final = 32

#: The sockets that can be reused, by server.
type IdleSockets = dict[tuple[str, int], set["_Socket"]]


class MalformedResponse(OSError):
    """The response is cut short or is not DNS."""


class Reply(msgspec.Struct, frozen=True):
    """The answer and authority sections: ``before``, then ``addresses`` in any order, then ``after``.

    ``ttl`` is the lowest one in the answer section, in seconds.
    """

    rcode: int
    answers: int = 0
    authorities: int = 0
    ttl: int = 0
    before: bytes = b""
    addresses: tuple[bytes, ...] = ()
    after: bytes = b""
    size: int = 0


async def query_server(
    question: bytes, server: tuple[str, int], timeout: float, sockets: IdleSockets
) -> Reply:
    """Sends an encoded question section. Raises: OSError if there is no valid response in time."""
    idle_sockets = sockets.setdefault(server, set())
    query = os.urandom(2) + _EDNS_HEADER + question + _OPT
    wire_bytes = await (idle_sockets.pop() if idle_sockets else _Socket(server, idle_sockets)).send_query(
        query, question, timeout
    )
    if wire_bytes[3] & 15 in _WITHOUT_EDNS:
        query = os.urandom(2) + _PLAIN_HEADER + question
        wire_bytes = await (idle_sockets.pop() if idle_sockets else _Socket(server, idle_sockets)).send_query(
            query, question, timeout
        )
    if wire_bytes[2] & 2:  # truncated
        async with asyncio.timeout(timeout):
            wire_bytes = await _query_over_tcp(query, server)
        if not _is_response_to_query(wire_bytes, query, question):
            raise MalformedResponse("the response belongs to another query")
    return parse(wire_bytes, len(question))


def lowercase_question(question: bytes) -> bytes:
    """Returns the question with its name in lower case."""
    return question[:-4].lower() + question[-4:]


def parse(wire: bytes, question_bytes: int) -> Reply:
    """Locates the records in a response without decoding them.

    Raises: MalformedResponse.
    """
    records_start = position = run_start = run_end = _HEADER_BYTES + question_bytes
    addresses: list[bytes] = []
    ttls = []
    try:
        question_count, answer_count, authority_count = _COUNTS.unpack_from(wire, 4)
        if not question_count:
            return Reply(wire[3] & 15)
        for index in range(answer_count + authority_count):
            start, fields = position, _skip_name(wire, position)
            record_type, _, ttl, length = _RECORD.unpack_from(wire, fields)
            position = fields + _RECORD.size + length
            if index >= answer_count:
                continue
            ttls.append(ttl)
            # Only records whose names are pointers can move, because no other name points into them.
            if wire[start] >= _POINTER and (record_type, length) in _ADDRESSES:
                if not addresses or start != run_end or not wire.startswith(addresses[0][:6], start):
                    addresses, run_start = [], start
                addresses.append(wire[start:position])
                run_end = position
    except (IndexError, struct.error) as error:
        raise MalformedResponse("the response ends inside a record") from error
    if position > len(wire):
        raise MalformedResponse("the response ends inside a record")
    leading_bytes, trailing_bytes = wire[records_start:run_start], wire[run_end:position]
    ttl = min(ttls) if ttls else 0
    return Reply(
        wire[3] & 15,
        answer_count,
        authority_count,
        ttl,
        leading_bytes,
        tuple(addresses),
        trailing_bytes,
        position - records_start,
    )


def _skip_name(wire_bytes: bytes, position: int) -> int:
    while 0 < (length := wire_bytes[position]) < 64:
        position += 1 + length
    if not length:
        return position + 1
    if not _HEADER_BYTES <= (length - _POINTER << 8) + wire_bytes[position + 1] < position:
        raise MalformedResponse("the response has an invalid name")
    return position + 2


def _is_response_to_query(wire_bytes: bytes, query: bytes, question: bytes) -> bool:
    if len(wire_bytes) < _HEADER_BYTES or wire_bytes[:2] != query[:2] or wire_bytes[2] & 0xF8 != 0x80:
        return False
    if wire_bytes[4:6] != b"\0\1":
        return wire_bytes[4:6] == b"\0\0" and wire_bytes[3] & 15 in _ERRORS
    echoed_question = wire_bytes[_HEADER_BYTES : _HEADER_BYTES + len(question)]
    return echoed_question == question or lowercase_question(echoed_question) == lowercase_question(question)


class _Socket:
    """A connected UDP socket for one query at a time. Between queries, it is in ``idle``."""

    def __init__(self, server: tuple[str, int], idle: set[_Socket]) -> None:
        self._idle_sockets, self._loop = idle, asyncio.get_running_loop()
        self._queries_left = _SOCKET_QUERIES
        self._pending_query: tuple[asyncio.Future[bytes], bytes, bytes] | None = None
        self._socket = socket.socket(
            socket.AF_INET6 if ":" in server[0] else socket.AF_INET, socket.SOCK_DGRAM
        )
        self._socket_finalizer = weakref.finalize(
            self, self._socket.close
        )  # The loop may stop before the timer fires.
        self._socket.setblocking(False)
        # A connected socket receives only from the server, and reports when nothing listens there.
        # Only getaddrinfo keeps the interface of a link-local address.
        self._socket.connect(socket.getaddrinfo(*server)[0][4] if "%" in server[0] else server)
        self._loop.add_reader(self._socket.fileno(), self._receive_response)
        self._expiry_timer = self._loop.call_later(_SOCKET_SECONDS, self._close_when_idle)

    async def send_query(self, query: bytes, question: bytes, timeout: float) -> bytes:
        response: asyncio.Future[bytes] = self._loop.create_future()
        self._pending_query = response, query, question
        self._queries_left -= 1
        timer = self._loop.call_later(timeout, self._fail_pending_query, TimeoutError)
        try:
            self._socket.send(query)
            return await response
        except BaseException:
            self._queries_left = 0
            raise
        finally:
            timer.cancel()
            self._pending_query = None
            if self._queries_left:
                self._idle_sockets.add(self)
            else:
                self._close_when_idle()

    def _receive_response(self) -> None:
        try:
            wire_bytes = self._socket.recv(65535)
        except BlockingIOError:
            return
        except OSError as error:
            self._fail_pending_query(error)
            return
        if self._pending_query is not None:
            response, query, question = self._pending_query
            if not response.done() and _is_response_to_query(wire_bytes, query, question):
                response.set_result(wire_bytes)
                return
        self._close_when_idle()  # Somebody else may know this port.

    def _fail_pending_query(self, error: type[OSError] | OSError) -> None:
        if self._pending_query is not None and not self._pending_query[0].done():
            self._pending_query[0].set_exception(error)
        self._close_when_idle()

    def _close_when_idle(self) -> None:
        """Closes the socket as soon as no query is using it."""
        self._queries_left = 0
        if self._pending_query is None and self._socket_finalizer.alive:
            self._idle_sockets.discard(self)
            self._expiry_timer.cancel()
            self._loop.remove_reader(self._socket.fileno())
            self._socket_finalizer()


async def _query_over_tcp(query: bytes, server: tuple[str, int]) -> bytes:
    reader, writer = await asyncio.open_connection(*server)
    try:
        writer.write(len(query).to_bytes(2) + query)
        return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    except asyncio.IncompleteReadError as error:
        raise MalformedResponse("the connection closed before the response was complete") from error
    finally:
        writer.close()
