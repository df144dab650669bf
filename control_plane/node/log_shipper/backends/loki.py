"""Grafana Loki's push API.

Source: Loki's HTTP API, ``POST /loki/api/v1/push``; label names are Prometheus'.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import interface, web

_INVALID_LABEL_CHARS: Final = re.compile(r"[^a-zA-Z0-9_]")


def sanitize_label_name(name: str) -> str:
    """Sanitizes a label name: ``app.kubernetes.io/name`` becomes ``app_kubernetes_io_name``."""
    sanitized_name = _INVALID_LABEL_CHARS.sub("_", name)
    return f"_{sanitized_name}" if sanitized_name[:1].isdigit() else sanitized_name


class Loki:
    """Pushes batches to Loki as JSON."""

    def __init__(self, settings: interface.Settings, node: str) -> None:
        self._http_client = web.HttpClient(settings, "Bearer")
        self._static_labels = {
            sanitize_label_name(name): value for name, value in settings.labels.items()
        } | {"node": node}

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
        status, response = await self._http_client.post(
            "/loki/api/v1/push", "application/json", self.encode_batch(batch)
        )
        if status >= 400:
            raise interface.Rejected(1, web.response_excerpt(response))

    async def close(self) -> None:
        await self._http_client.close()
