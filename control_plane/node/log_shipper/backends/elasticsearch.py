"""Sends logs to the bulk API of Elasticsearch or OpenSearch, with Elastic's field names.

Source: Elasticsearch's REST API, ``POST /<index>/_bulk``; the Elastic Common Schema.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import interface, web

_CONFLICT: Final = 409
#: Besides server errors: missing privileges, a read-only or missing index, and overload.
_RETRIED: Final = (401, 403, 404, 408, 429)


class _Item(msgspec.Struct):
    status: int
    error: Any = None

    @property
    def retryable(self) -> bool:
        """Whether the cause is the index or the cluster, and not this line."""
        closed = isinstance(self.error, dict) and self.error.get("type") == "index_closed_exception"
        return closed or self.status >= 500 or self.status in _RETRIED


class _BulkResponse(msgspec.Struct):
    errors: bool = False
    items: list[dict[str, _Item]] = []


class Elasticsearch:
    """Indexes each line under a deterministic ID, so that retries create no duplicates."""

    def __init__(self, settings: interface.Settings, node: str) -> None:
        self._web = web.HttpClient(settings, "ApiKey")
        self._index = settings.index
        self._labels = dict(settings.labels)
        self._node = node
        self._done: set[str] = set()

    def document(self, record: records.Record) -> dict[str, Any]:
        """Builds a line's document. Dots in label names are replaced, as they would create nested objects."""
        source = record.source
        found: dict[str, Any] = {
            "@timestamp": records.rfc3339(record.time),
            "message": record.text,
            "host": {"name": self._node},
        }
        if self._labels:
            found["labels"] = {name.replace(".", "_"): value for name, value in self._labels.items()}
        if record.stream:
            found["stream"] = record.stream
        if source.unit:
            found["systemd"] = {"unit": source.unit}
        if source.pod:
            found["kubernetes"] = {
                "namespace": source.namespace,
                "node": {"name": self._node},
                "pod": {"name": source.pod},
                "container": {"name": source.container},
                "labels": {name.replace(".", "_"): value for name, value in source.labels.items()},
            }
        return found

    async def send(self, batch: Sequence[records.Record]) -> None:
        """Indexes the lines that are not indexed yet.

        Raises: the errors of ``interface.Backend``.
        """
        left = [record for record in batch if record.key not in self._done]
        parts: list[bytes] = []
        for record in left:
            name = hashlib.blake2b(f"{self._node}/{record.key}".encode(), digest_size=15).hexdigest()
            parts += [
                b'{"create":{"_id":"',
                name.encode(),
                b'"}}\n',
                msgspec.json.encode(self.document(record)),
                b"\n",
            ]
        status, answer = await self._web.post(
            f"/{self._index}/_bulk", "application/x-ndjson", b"".join(parts)
        )
        if status >= 400:
            raise interface.Rejected(len(left), web.excerpt(answer))
        self._check_bulk_response(left, answer)

    def _check_bulk_response(self, sent: Sequence[records.Record], answer: bytes) -> None:
        """Checks a bulk response, and remembers the accepted lines until the batch is complete."""
        try:
            told = msgspec.json.decode(answer, type=_BulkResponse)
        except msgspec.DecodeError as error:
            raise interface.Unavailable(
                f"its response is not a bulk response: {web.excerpt(answer)}"
            ) from error
        results = [next(iter(item.values())) for item in told.items]
        refused: list[_Item] = []
        later: list[_Item] = []
        for record, result in zip(sent, results, strict=False):
            if result.retryable:
                later.append(result)
                continue
            self._done.add(record.key)
            if result.status >= 400 and result.status != _CONFLICT:
                refused.append(result)
        if later or len(results) < len(sent):
            why = (
                web.excerpt(msgspec.json.encode(later[0].error)) if later else "its response omits some lines"
            )
            raise interface.Unavailable(f"{len(later)} of {len(sent)} lines must be retried: {why}")
        self._done.clear()
        if refused:
            raise interface.Rejected(len(refused), web.excerpt(msgspec.json.encode(refused[0].error)))

    async def close(self) -> None:
        await self._web.close()
