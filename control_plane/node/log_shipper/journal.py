"""Reads the journal of the cluster's systemd units through journalctl.

Source: journalctl(1), ``--output=json``; systemd.journal-fields(7).
"""

from __future__ import annotations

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

_WAITING: Final = 1 << 20
"""Characters of messages that are read ahead."""
_MAX_ENTRY_BYTES: Final = 4 << 20
_PAUSE: Final = 5.0


def entry(line: bytes) -> tuple[records.Record, str] | None:
    """Parses an entry into a record and its cursor, or returns None if it is invalid."""
    try:
        found: dict[str, Any] = msgspec.json.decode(line)
        message, cursor = found.get("MESSAGE"), str(found["__CURSOR"])
        time = int(found["__REALTIME_TIMESTAMP"]) * 1000
    except (msgspec.DecodeError, KeyError, ValueError, TypeError):
        return None
    if isinstance(message, list):  # Non-printable messages are arrays of bytes.
        message = bytes(number for number in message if isinstance(number, int)).decode(errors="replace")
    # systemd's own messages about a unit come from init.scope and name the unit in UNIT.
    unit = str(found.get("UNIT") or found.get("_SYSTEMD_UNIT") or "").removesuffix(".service")
    return records.Record(time, "", str(message or ""), records.Source(unit=unit), cursor), cursor


class Journal:
    """Follows ``units`` from ``cursor`` on, or from the machine's start."""

    def __init__(self, units: Sequence[str], cursor: str, clock: Clock) -> None:
        self.cursor = cursor
        self._read = cursor
        self._units = units
        self._clock = clock
        self._waiting: deque[tuple[records.Record, str]] = deque()
        self._size = 0
        self._room = asyncio.Event()
        self._room.set()
        self._sources: dict[str, records.Source] = {}

    def take(self, limit: int) -> tuple[list[records.Record], str]:
        """Returns about ``limit`` characters of messages, and the cursor to save after delivery."""
        found: list[records.Record] = []
        cursor = self.cursor
        while self._waiting and limit > 0:
            record, cursor = self._waiting.popleft()
            self._size -= len(record.text)
            limit -= len(record.text) + 1
            found.append(record)
        if self._size < _WAITING:
            self._room.set()
        return found, cursor

    def lag(self) -> float:
        """Returns the age in seconds of the oldest waiting entry, or 0 if there is none."""
        return self._clock.now().timestamp() - self._waiting[0][0].time / 1e9 if self._waiting else 0.0

    async def run(self) -> None:
        while True:
            await self._follow()
            await self._clock.sleep(_PAUSE)

    async def _follow(self) -> None:
        begin = [f"--after-cursor={self._read}"] if self._read else ["--boot"]
        units = [f"--unit={unit}" for unit in self._units]
        process = await asyncio.create_subprocess_exec(
            "journalctl",
            "--output=json",
            "--output-fields=MESSAGE,_SYSTEMD_UNIT,UNIT",
            "--all",  # Otherwise a message of more than 4,096 bytes is null.
            "--follow",
            "--no-tail",
            "--quiet",
            *begin,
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
                if found := entry(line):
                    self._put(*found)
                await self._room.wait()
            log.warning("journalctl exited with code %s", await process.wait())
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    def _put(self, record: records.Record, cursor: str) -> None:
        source = self._sources.setdefault(record.source.unit, record.source)
        self._waiting.append((record._replace(source=source), cursor))
        self._read = cursor
        self._size += len(record.text)
        if self._size >= _WAITING:
            self._room.clear()
