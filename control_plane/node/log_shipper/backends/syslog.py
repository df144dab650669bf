"""Sends logs to a syslog server over TCP, optionally with TLS.

Syslog has no acknowledgements, so data counts as delivered once TCP has acknowledged it.

Source: RFC 5424 (messages), RFC 6587 section 3.4.1 and RFC 5425 (octet counting), tcp(7) (SIOCOUTQ).
"""

import asyncio
import contextlib
import fcntl
import re
import socket
import struct
import termios
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import interface, web

_TIMEOUT: Final = 30.0
_POLL: Final = 0.02
_FACILITY: Final = 3
"""System daemons."""
_SEVERITY: Final = {"stderr": 3}
_INFORMATIONAL: Final = 6
_ENTERPRISE: Final = "32473"
"""The enterprise number reserved for examples, as we have none registered.

Source: RFC 5612.
"""
_NOT_PRINTABLE: Final = re.compile(r"[^!-~]")
_INVALID_NAME_CHARS: Final = re.compile(r"[^!#-<>-\\^-~]")


def _sanitize_header_field(text: str, length: int) -> str:
    return _NOT_PRINTABLE.sub("_", text)[:length] or "-"


def _escape_param_value(text: str) -> str:
    return re.sub(r'(["\\\]])', r"\\\1", text)


class Syslog:
    """Writes RFC 5424 messages to a persistent connection."""

    def __init__(self, settings: interface.Settings, node: str) -> None:
        address = urlsplit(settings.url)
        self._tls_context = web.tls_context(settings.ca) if address.scheme == "tls" else None
        self._address = (address.hostname or "", address.port or (6514 if self._tls_context else 601))
        self._node_name = node
        self._static_labels: Mapping[str, str] = settings.labels
        self._writer: asyncio.StreamWriter | None = None
        self._reader: asyncio.StreamReader | None = None

    def encode_message(self, record: records.Record) -> bytes:
        """Encodes a message with its length prefix."""
        source = record.source
        priority = _FACILITY * 8 + _SEVERITY.get(record.stream, _INFORMATIONAL)
        fields = {**self._static_labels, **source.labels, **source.identifying_fields}
        data = " ".join(
            f'{_INVALID_NAME_CHARS.sub("_", name)[:32]}="{_escape_param_value(value)}"'
            for name, value in fields.items()
        )
        header = (
            f"<{priority}>1 {records.format_rfc3339(record.time)} "
            f"{_sanitize_header_field(self._node_name, 255)} "
            f"{_sanitize_header_field(source.container or source.unit, 48)} "
            f"- - [kubernetes@{_ENTERPRISE} {data}] "
        )
        text = header.encode() + record.text.encode()
        return b"%d %s" % (len(text), text)

    async def send(self, batch: Sequence[records.Record]) -> None:
        """Sends a batch and waits for TCP to acknowledge it.

        Raises: interface.Unavailable.
        """
        try:
            async with asyncio.timeout(_TIMEOUT):
                writer, reader = await self._ensure_connected()
                for record in batch:
                    writer.write(self.encode_message(record))
                    await writer.drain()
                await self._wait_for_acknowledgement(writer, reader)
        except TimeoutError as error:
            await self.close()
            raise interface.Unavailable(f"it accepted nothing for {_TIMEOUT:.0f} s") from error
        except OSError as error:
            await self.close()
            raise interface.Unavailable(str(error) or type(error).__name__) from error

    async def _ensure_connected(self) -> tuple[asyncio.StreamWriter, asyncio.StreamReader]:
        if self._writer is not None and self._reader is not None and not self._reader.at_eof():
            return self._writer, self._reader
        await self.close()
        reader, writer = await asyncio.open_connection(*self._address, ssl=self._tls_context)
        self._reader, self._writer = reader, writer
        return writer, reader

    async def _wait_for_acknowledgement(
        self, writer: asyncio.StreamWriter, reader: asyncio.StreamReader
    ) -> None:
        """Waits until no data is buffered or unacknowledged."""
        sock: socket.socket = writer.get_extra_info("socket")
        # There is no event for an empty kernel send queue, so poll.
        while writer.transport.get_write_buffer_size() or _unacknowledged_bytes(sock):  # noqa: ASYNC110 - see above
            await asyncio.sleep(_POLL)
        if reader.at_eof() or writer.is_closing():
            raise ConnectionResetError("it closed the connection")

    async def close(self) -> None:
        writer, self._writer, self._reader = self._writer, None, None
        if writer is not None:
            writer.close()
            with contextlib.suppress(OSError, TimeoutError):
                async with asyncio.timeout(1):
                    await writer.wait_closed()


def _unacknowledged_bytes(connection: socket.socket) -> int:
    """Bytes that the other side has not confirmed."""
    size: int = struct.unpack("i", fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)))[0]
    return size
