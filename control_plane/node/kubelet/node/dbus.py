"""A D-Bus connection to the system bus or directly to systemd. jeepney encodes and decodes the messages.

jeepney's own asyncio connection is not used: it cannot receive file descriptors, which logind's inhibitor
locks are, and it always sends Hello, which systemd's private socket does not support.

Source: D-Bus specification (EXTERNAL authentication, passing of file descriptors).
"""

import asyncio
import contextlib
import os
import socket
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Final

import msgspec
from jeepney import auth, bus, low_level
from jeepney.low_level import Endianness, HeaderFields

_SYSTEM_BUS: Final = "unix:path=/run/dbus/system_bus_socket"
TIMEOUT: Final = 10.0
CALL, RETURN, ERROR, SIGNAL = 1, 2, 3, 4
_FIXED_HEADER: Final = 16


class DBusError(OSError):
    """A call was rejected or timed out, or the connection is gone. ``name`` is the peer's error name."""

    name = ""


class Object(msgspec.Struct, frozen=True):
    """The target of a call."""

    destination: str
    path: str
    interface: str


BUS: Final = Object("org.freedesktop.DBus", "/org/freedesktop/DBus", "org.freedesktop.DBus")


class Message(msgspec.Struct, frozen=True):
    """A decoded message with its arguments (``values``). ``reply_to`` is the serial of the call."""

    kind: int
    member: str
    reply_to: int
    values: tuple[Any, ...]
    error: str = ""
    broadcast: bool = True

    @property
    def first_string(self) -> str:
        """The first argument, if it is a string."""
        return self.values[0] if self.values and isinstance(self.values[0], str) else ""


def encode_arguments(signature: str, *values: object) -> bytes:
    """The body of a call."""
    return bytes(low_level.parse_signature(list(f"({signature})")).serialise(values, 0, Endianness.little))


def encode_strings(*strings: str) -> bytes:
    """The body of a call whose arguments are strings."""
    return encode_arguments("s" * len(strings), *strings)


def encode(kind: int, serial: int, fields: tuple[tuple[int, str, str | int], ...], body: bytes) -> bytes:
    """A complete message. ``fields`` of its header are given as code, type and value."""
    header_fields = {HeaderFields(code): value for code, _, value in fields}
    header_bytes = bytes(
        low_level.Header(Endianness.little, kind, 0, 1, len(body), serial, header_fields).serialise()
    )
    return header_bytes + bytes(low_level.padding(len(header_bytes), 8)) + body


def encode_call(serial: int, target: Object, member: str, signature: str, body: bytes) -> bytes:
    fields = (
        (HeaderFields.path, "o", target.path),
        (HeaderFields.interface, "s", target.interface),
        (HeaderFields.member, "s", member),
        (HeaderFields.destination, "s", target.destination),
        *([(HeaderFields.signature, "g", signature)] if signature else []),
    )
    return encode(CALL, serial, fields, body)


def decode(data: bytes) -> tuple[Message, int] | None:
    """The first message and its length; None while it is incomplete. Descriptors are left as indexes."""
    if len(data) < _FIXED_HEADER or len(data) < (length := low_level.calc_msg_size(data[:_FIXED_HEADER])):
        return None
    parsed_message = low_level.Message.from_buffer(data[:length], fds=range(256))
    fields = parsed_message.header.fields
    message = Message(
        kind=parsed_message.header.message_type.value,
        member=fields.get(HeaderFields.member, ""),
        reply_to=fields.get(HeaderFields.reply_serial, 0),
        values=parsed_message.body,
        error=fields.get(HeaderFields.error_name, ""),
        broadcast=HeaderFields.destination not in fields,
    )
    return message, length


def _system_bus_address() -> str:
    """Returns the address of the system bus socket.

    Raises: DBusError.
    """
    address = os.environ.get("DBUS_SYSTEM_BUS_ADDRESS") or _SYSTEM_BUS
    try:
        return str(bus.get_bus(address))
    except (RuntimeError, ValueError) as error:
        raise DBusError(f"DBUS_SYSTEM_BUS_ADDRESS: {address!r} is not a unix: address") from error


class Bus:
    """One connection, for one task. Without a ``path`` it is to the system bus.

    ``direct``: the peer is a service and not a bus. Every method raises OSError.
    """

    def __init__(self, path: str = "", *, direct: bool = False) -> None:
        self._path, self._is_direct = path, direct
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.setblocking(False)
        self._receive_buffer = b""
        self._descriptors: list[int] = []
        self._queued_signals: deque[Message] = deque()
        self._serial = 0

    async def open(self) -> None:
        loop = asyncio.get_running_loop()
        self._path = self._path or _system_bus_address()
        async with self._with_timeout("authentication"):
            try:
                await loop.sock_connect(self._socket, self._path)
            except OSError as error:
                hint = "is systemd running?" if self._is_direct else "start D-Bus on this machine"
                raise DBusError(f"{self._path}: {error.strerror}; {hint}") from error
            # BEGIN goes out before the response is awaited, as in systemd's own client. If systemd reads it
            # together with a short first call, that call stays in its buffer until more bytes arrive.
            negotiate_fds = b"" if self._is_direct else auth.NEGOTIATE_UNIX_FD
            await loop.sock_sendall(
                self._socket, b"\0" + auth.make_auth_external() + negotiate_fds + auth.BEGIN
            )
            await self._expect_auth_reply(b"OK")
            if not self._is_direct:
                await self._expect_auth_reply(b"AGREE_UNIX_FD")
        if not self._is_direct:
            await self.call(BUS, "Hello")

    @contextlib.asynccontextmanager
    async def _with_timeout(self, operation: str) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(TIMEOUT):
                yield
        except TimeoutError as error:
            raise DBusError(f"{operation}: no response from {self._path} within {TIMEOUT:g} s") from error
        except ConnectionError as error:
            raise DBusError(f"{operation}: {self._path} closed the connection") from error

    async def _expect_auth_reply(self, expected_prefix: bytes) -> None:
        while b"\r\n" not in self._receive_buffer:
            await self._receive()
        line, _, self._receive_buffer = self._receive_buffer.partition(b"\r\n")
        if not line.startswith(expected_prefix):
            raise DBusError(f"{self._path} refused the connection: {line.decode(errors='replace')}")

    async def call(self, target: Object, member: str, signature: str = "", body: bytes = b"") -> Message:
        """Calls a method and returns the reply.

        Signals that arrive meanwhile are queued for ``iter_signals``.
        """
        self._serial += 1
        request = encode_call(self._serial, target, member, signature, body)
        async with self._with_timeout(member):
            await asyncio.get_running_loop().sock_sendall(self._socket, request)
            while (parsed_message := await self._next_message()).reply_to != self._serial:
                continue
        if parsed_message.kind == ERROR:
            error = DBusError(f"{member}: {parsed_message.first_string or parsed_message.error}")
            error.name = parsed_message.error
            raise error
        return parsed_message

    def take_file_descriptor(self) -> int:
        """The file descriptor that came with the last reply. The caller closes it."""
        if not self._descriptors:
            raise DBusError("the reply came without its file descriptor")
        return self._descriptors.pop()

    async def iter_signals(self) -> AsyncIterator[Message]:
        """The broadcasts that were subscribed to."""
        while True:
            while self._queued_signals:
                yield self._queued_signals.popleft()
            await self._next_message()

    async def _next_message(self) -> Message:
        while (decoded_message := decode(self._receive_buffer)) is None:
            await self._receive()
        message, length = decoded_message
        self._receive_buffer = self._receive_buffer[length:]
        # Any local user can address a signal to us, and the bus does not check it against our match rules.
        if message.kind == SIGNAL and message.broadcast:
            self._queued_signals.append(message)
        return message

    async def _receive(self) -> None:
        loop = asyncio.get_running_loop()
        readable_event = asyncio.Event()
        loop.add_reader(self._socket, readable_event.set)
        try:
            await readable_event.wait()
        finally:
            loop.remove_reader(self._socket)
        data, descriptors, _, _ = socket.recv_fds(self._socket, 65536, 4)
        for descriptor in descriptors:
            # A child process that inherited an inhibitor lock would keep holding it.
            os.set_inheritable(descriptor, False)
        self._descriptors += descriptors
        if not data:
            raise DBusError(f"{self._path} closed the connection")
        self._receive_buffer += data

    def close(self) -> None:
        self._socket.close()
        while self._descriptors:
            os.close(self._descriptors.pop())
