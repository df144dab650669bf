"""Reads the journal of the cluster's systemd units through journalctl.

Source: journalctl(1), ``--output=json``; systemd.journal-fields(7).
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from control_plane.lib.clock import Clock
from control_plane.node.log_shipper import records

log = logging.getLogger(__name__)

_MAX_BUFFERED_BYTES: Final = 1 << 20
"""Characters of messages that are read ahead."""
_MAX_ENTRY_BYTES: Final = 4 << 20
_PAUSE: Final = 5.0


def parse_entry(line: bytes) -> tuple[records.Record, str] | None:
    """Parses an entry into a record and its cursor, or returns None if it is invalid."""
    try:
        fields: dict[str, Any] = msgspec.json.decode(line)
        message, cursor = fields.get("MESSAGE"), str(fields["__CURSOR"])
        timestamp_ns = int(fields["__REALTIME_TIMESTAMP"]) * 1000
    except msgspec.DecodeError, KeyError, ValueError, TypeError:
        return None
    if isinstance(message, list):  # Non-printable messages are arrays of bytes.
        message = bytes(byte for byte in message if isinstance(byte, int)).decode(errors="replace")
    # systemd's own messages about a unit come from init.scope and name the unit in UNIT.
    unit = str(fields.get("UNIT") or fields.get("_SYSTEMD_UNIT") or "").removesuffix(".service")
    return records.Record(timestamp_ns, "", str(message or ""), records.Source(unit=unit), cursor), cursor


class Journal:
    """Follows ``units`` from ``cursor`` on, or from the machine's start."""

    def __init__(self, units: Sequence[str], cursor: str, clock: Clock) -> None:
        self.cursor = cursor
        self._read_cursor = cursor
        self._units = units
        self._clock = clock
        self._buffered_records: deque[tuple[records.Record, str]] = deque()
        self._buffered_size = 0
        self._buffer_space_event = asyncio.Event()
        self._buffer_space_event.set()
        self._source_by_unit: dict[str, records.Source] = {}

    def read_batch(self, limit: int) -> tuple[list[records.Record], str]:
        """Returns about ``limit`` characters of messages, and the cursor to save after delivery."""
        batch: list[records.Record] = []
        cursor = self.cursor
        while self._buffered_records and limit > 0:
            record, cursor = self._buffered_records.popleft()
            self._buffered_size -= len(record.text)
            limit -= len(record.text) + 1
            batch.append(record)
        if self._buffered_size < _MAX_BUFFERED_BYTES:
            self._buffer_space_event.set()
        return batch, cursor

    def lag_seconds(self) -> float:
        """Returns the age in seconds of the oldest waiting entry, or 0 if there is none."""
        return (
            self._clock.now().timestamp() - self._buffered_records[0][0].time / 1e9
            if self._buffered_records
            else 0.0
        )

    async def run(self) -> None:
        while True:
            await self._follow_journalctl()
            await self._clock.sleep(_PAUSE)

    async def _follow_journalctl(self) -> None:
        start_args = [f"--after-cursor={self._read_cursor}"] if self._read_cursor else ["--boot"]
        units = [f"--unit={unit}" for unit in self._units]
        process = await asyncio.create_subprocess_exec(
            "journalctl",
            "--output=json",
            "--output-fields=MESSAGE,_SYSTEMD_UNIT,UNIT",
            "--all",  # Otherwise a message of more than 4,096 bytes is null.
            "--follow",
            "--no-tail",
            "--quiet",
            *start_args,
            *units,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            limit=_MAX_ENTRY_BYTES,
        )
        assert process.stdout is not None
        try:
            while not process.stdout.at_eof():
                try:
                    line = await process.stdout.readline()
                except ValueError:  # The rest of the entry is not valid JSON, so it is skipped too.
                    log.warning("skipped a journal entry of more than %d bytes", _MAX_ENTRY_BYTES)
                    continue
                if parsed_entry := parse_entry(line):
                    self._buffer_record(*parsed_entry)
                await self._buffer_space_event.wait()
            log.warning("journalctl exited with code %s", await process.wait())
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()  # ``wait`` never returns while unread output keeps the pipe open.

    def _buffer_record(self, record: records.Record, cursor: str) -> None:
        source = self._source_by_unit.setdefault(record.source.unit, record.source)
        self._buffered_records.append((record._replace(source=source), cursor))
        self._read_cursor = cursor
        self._buffered_size += len(record.text)
        if self._buffered_size >= _MAX_BUFFERED_BYTES:
            self._buffer_space_event.clear()
