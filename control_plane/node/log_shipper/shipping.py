"""The shipping loop, which sends one batch at a time and then advances the positions.

While the backend is unavailable, nothing is read. The backlog stays on disk and new files are still spooled.
"""

import logging
import random
from collections.abc import Sequence
from typing import Final

import msgspec
from prometheus_client import Counter, Gauge

from control_plane.lib.backoff import exponential_delays
from control_plane.lib.clock import Clock
from control_plane.lib.files import atomic_write
from control_plane.node.log_shipper import journal, lines, records, spool
from control_plane.node.log_shipper.backends import interface

log = logging.getLogger(__name__)

INTERVAL: Final = 1.0
"""Seconds between polls of the logs."""
_CHECKPOINT_INTERVAL: Final = 5.0
"""The minimum seconds between checkpoints. Lines since the last one are resent after a crash."""
_FIRST_PAUSE: Final = 0.5
_MAX_PAUSE: Final = 30.0

_sent_lines = Counter("kubeforge_logs_sent_lines", "Number of lines that the log backend accepted.")
_rejected_lines = Counter(
    "kubeforge_logs_refused_lines", "Number of lines that the log backend rejected permanently."
)
_failed_sends = Counter(
    "kubeforge_logs_failed_sends", "Number of requests to the log backend that had to be retried."
)
_lost_bytes_total = Counter(
    "kubeforge_logs_lost_bytes", "Bytes dropped because the log backend was unavailable for too long."
)
_success = Gauge(
    "kubeforge_logs_last_success_timestamp_seconds", "Time at which the log backend last accepted data."
)


class Positions(msgspec.Struct, frozen=True):
    """The checkpoint of file positions and the journal cursor."""

    files: dict[str, spool.Position] = {}
    journal: str = ""


def load(path: str) -> Positions:
    """Loads the checkpoint, or returns an empty one if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return msgspec.json.decode(file.read(), type=Positions)
    except FileNotFoundError:
        return Positions()
    except (OSError, msgspec.DecodeError) as error:
        log.error("%s cannot be read, so all logs are sent again: %s", path, error)
        return Positions()


def save(path: str, positions: Positions) -> None:
    """Writes the checkpoint atomically.

    Raises: OSError.
    """
    atomic_write.write(path, msgspec.json.encode(positions))


class Shipper:
    """Delivers batches to the backend. ``delivery_error`` says why delivery is failing, if it is."""

    def __init__(
        self,
        store: interface.Backend,
        files: spool.Spool,
        units: journal.Journal | None,
        path: str,
        clock: Clock,
    ) -> None:
        self.delivery_error = ""
        self._backend = store
        self._spool = files
        self._journal = units
        self._checkpoint_path = path
        self._clock = clock
        self._saved_positions = Positions()
        self._saved_at = 0.0

    async def scan_files_periodically(self) -> None:
        """Keeps spooling new files before they are deleted, even while the backend is unavailable."""
        while True:
            old_lost_bytes = self._spool.lost_bytes
            try:
                self._spool.scan_log_files()
            except OSError as error:  # Spooled files are still sent if, for example, the disk is full.
                log.error("cannot spool new logs: %s", error)
            _lost_bytes_total.inc(self._spool.lost_bytes - old_lost_bytes)
            await self._clock.sleep(INTERVAL)

    async def run(self) -> None:
        try:
            while True:
                if not await self.ship_batch():
                    await self._clock.sleep(INTERVAL)
        finally:
            self._save_checkpoint()
            await self._backend.close()

    async def ship_batch(self) -> bool:
        """Sends one batch and returns whether the log files or the journal have a backlog."""
        batch = self._spool.read_batch()
        journal_records, cursor = self._journal.read_batch(spool.BATCH) if self._journal else ([], "")
        if pieces := [
            piece for record in (*batch.records, *journal_records) for piece in lines.split(record)
        ]:
            await self._deliver_with_retries(pieces)
        self._spool.commit(batch.marks)
        if self._journal and journal_records:
            self._journal.cursor = cursor
        if self._clock.monotonic() - self._saved_at >= _CHECKPOINT_INTERVAL:
            self._save_checkpoint()
        # Fresh entries wait for the next poll, so that a steady trickle is still batched.
        return batch.more or (self._journal is not None and self._journal.lag_seconds() > INTERVAL)

    def _save_checkpoint(self) -> None:
        positions = Positions(self._spool.positions(), self._journal.cursor if self._journal else "")
        if positions != self._saved_positions:
            try:
                save(self._checkpoint_path, positions)
            except OSError as error:
                log.error("cannot save the read positions: %s", error)
                return
            self._saved_positions = positions
        self._saved_at = self._clock.monotonic()

    async def _deliver_with_retries(self, pieces: list[records.Record]) -> None:
        """Retries until the backend has accepted or permanently rejected the lines."""
        parts: list[Sequence[records.Record]] = [pieces]
        delays = exponential_delays(_FIRST_PAUSE, _MAX_PAUSE)
        while parts:
            batch = parts[0]
            rejected_count = 0
            try:
                await self._backend.send(batch)
            except interface.Unavailable as error:
                _failed_sends.inc()
                if not self.delivery_error:
                    log.warning(
                        "the log backend is not accepting logs, %d lines are waiting: %s", len(batch), error
                    )
                self.delivery_error = str(error)
                await self._clock.sleep(max(error.retry_after, next(delays) * random.uniform(0.75, 1.25)))
                continue
            except interface.TooLarge:
                if len(batch) > 1:
                    midpoint = len(batch) // 2
                    parts[:1] = [batch[:midpoint], batch[midpoint:]]
                    continue
                rejected_count = 1
                log.warning("the log backend rejected a line of %d characters", len(batch[0].text))
            except interface.Rejected as error:
                rejected_count = error.line_count
                log.warning("the log backend rejected %d of %d lines: %s", rejected_count, len(batch), error)
            if rejected_count < len(batch):
                _success.set(self._clock.now().timestamp())
                if self.delivery_error:
                    log.info("the log backend is accepting logs again")
            self.delivery_error, delays = "", exponential_delays(_FIRST_PAUSE, _MAX_PAUSE)
            _sent_lines.inc(len(batch) - rejected_count)
            _rejected_lines.inc(rejected_count)
            parts.pop(0)
