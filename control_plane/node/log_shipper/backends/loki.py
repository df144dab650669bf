"""Grafana Loki's push API.

Source: Loki's HTTP API, ``POST /loki/api/v1/push``; label names are Prometheus'. The error messages are those
of Loki's pkg/validation and pkg/ingester.
"""

import contextlib
import dataclasses
import re
from collections.abc import Sequence
from typing import Final

import msgspec

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import interface, web

_INVALID_LABEL_CHARS: Final = re.compile(r"[^a-zA-Z0-9_]")
_ERROR_IN_LINE: Final = re.compile(
    rb"has timestamp too (?:old|new)|Max entry size|entry too far behind|entry out of order"
)
_ERROR_IN_LABELS: Final = re.compile(rb"label names; limit|has label (?:name|value) too long")
_OLDEST_TIME: Final = re.compile(rb"too old: [^,]{1,40}, oldest acceptable timestamp is: ([\w:.+-]{20,40})")
_MAX_LINE_SIZE: Final = re.compile(rb"Max entry size '(\d{1,12})'")


def sanitize_label_name(name: str) -> str:
    """Sanitizes a label name: ``app.kubernetes.io/name`` becomes ``app_kubernetes_io_name``."""
    sanitized_name = _INVALID_LABEL_CHARS.sub("_", name)
    return f"_{sanitized_name}" if sanitized_name[:1].isdigit() else sanitized_name


def _within_stated_limits(batch: Sequence[records.Record], response: bytes) -> Sequence[records.Record]:
    """Returns the lines that are neither older nor longer than an error response allows."""
    if match := _OLDEST_TIME.search(response):
        with contextlib.suppress(ValueError, IndexError):
            oldest = records.parse_rfc3339_nanos(match[1].decode())
            batch = [record for record in batch if record.time >= oldest]
    if match := _MAX_LINE_SIZE.search(response):
        batch = [record for record in batch if len(record.text.encode()) <= int(match[1])]
    return batch


@dataclasses.dataclass
class _Delivery:
    """The progress of a batch: the ``parts`` that are left to send, and the lines rejected so far."""

    batch: Sequence[records.Record]
    parts: list[Sequence[records.Record]]
    rejected_count: int = 0
    reason: str = ""


class Loki:
    """Pushes batches to Loki as JSON."""

    def __init__(self, settings: interface.Settings, node: str) -> None:
        self._http_client = web.HttpClient(settings, "Bearer")
        self._static_labels = {
            sanitize_label_name(name): value for name, value in settings.labels.items()
        } | {"node": node}
        self._delivery = _Delivery((), [])

    def encode_batch(self, batch: Sequence[records.Record]) -> bytes:
        """Encodes a batch with one stream per label set."""
        streams: dict[tuple[int, str], tuple[dict[str, str], list[tuple[str, str]]]] = {}
        for record in batch:
            key = (id(record.source), record.stream)
            if key not in streams:
                pod_labels = {
                    sanitize_label_name(name): value for name, value in record.source.labels.items()
                }
                source_labels = record.source.identifying_fields | (
                    {"stream": record.stream} if record.stream else {}
                )
                streams[key] = (self._static_labels | pod_labels | source_labels, [])
            streams[key][1].append((str(record.time), record.text))
        return msgspec.json.encode(
            {"streams": [{"stream": labels, "values": values} for labels, values in streams.values()]}
        )

    async def send(self, batch: Sequence[records.Record]) -> None:
        """Pushes a batch. Loki keeps the valid lines even if it rejects others.

        Raises: the errors of ``interface.Backend``.
        """
        # A retry continues where it was interrupted. Starting over could exceed a rate limit every time.
        if self._delivery.batch is not batch:
            self._delivery = _Delivery(batch, [batch])
        delivery = self._delivery
        # A response does not list all rejected lines, so halves are sent until each one is found.
        # Loki discards the lines that it already has.
        while delivery.parts:
            part = delivery.parts[-1]
            status, response = await self._http_client.post(
                "/loki/api/v1/push", "application/json", self.encode_batch(part)
            )
            if status < 400:
                delivery.parts.pop()
                continue
            # Other labels than a pod's come from the settings, which the administrator can fix.
            has_pod_labels = any(record.source.labels for record in part)
            if not _ERROR_IN_LINE.search(response) and not (
                has_pod_labels and _ERROR_IN_LABELS.search(response)
            ):
                raise web.unavailable(status, response)
            delivery.reason = web.response_excerpt(response)
            remaining = _within_stated_limits(part, response) if len(part) > 1 else []
            delivery.rejected_count += len(part) - len(remaining)
            middle = len(part) // 2 if len(remaining) == len(part) else 0
            delivery.parts[-1:] = filter(None, (remaining[middle:], remaining[:middle]))
        self._delivery = _Delivery((), [])
        if delivery.rejected_count:
            raise interface.Rejected(delivery.rejected_count, delivery.reason)

    async def close(self) -> None:
        await self._http_client.close()
