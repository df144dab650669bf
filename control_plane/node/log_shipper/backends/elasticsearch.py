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
_RETRYABLE_STATUSES: Final = (401, 403, 404, 408, 429)


class _Item(msgspec.Struct):
    status: int
    error: Any = None

    @property
    def is_retryable(self) -> bool:
        """Whether the cause is the index or the cluster, and not this line."""
        is_index_closed = isinstance(self.error, dict) and self.error.get("type") == "index_closed_exception"
        return is_index_closed or self.status >= 500 or self.status in _RETRYABLE_STATUSES


class _BulkResponse(msgspec.Struct):
    errors: bool = False
    items: list[dict[str, _Item]] = []


class Elasticsearch:
    """Indexes each line under a deterministic ID, so that retries create no duplicates."""

    def __init__(self, settings: interface.Settings, node: str) -> None:
        self._http_client = web.HttpClient(settings, "ApiKey")
        self._index_name = settings.index
        self._static_labels = dict(settings.labels)
        self._node_name = node
        self._indexed_keys: set[str] = set()

    def build_document(self, record: records.Record) -> dict[str, Any]:
        """Builds a line's document. Dots in label names are replaced, as they would create nested objects."""
        source = record.source
        fields: dict[str, Any] = {
            "@timestamp": records.format_rfc3339(record.time),
            "message": record.text,
            "host": {"name": self._node_name},
        }
        if self._static_labels:
            fields["labels"] = {name.replace(".", "_"): value for name, value in self._static_labels.items()}
        if record.stream:
            fields["stream"] = record.stream
        if source.unit:
            fields["systemd"] = {"unit": source.unit}
        if source.pod:
            fields["kubernetes"] = {
                "namespace": source.namespace,
                "node": {"name": self._node_name},
                "pod": {"name": source.pod},
                "container": {"name": source.container},
                "labels": {name.replace(".", "_"): value for name, value in source.labels.items()},
            }
        return fields

    async def send(self, batch: Sequence[records.Record]) -> None:
        """Indexes the lines that are not indexed yet.

        Raises: the errors of ``interface.Backend``.
        """
        pending_records = [record for record in batch if record.key not in self._indexed_keys]
        parts: list[bytes] = []
        for record in pending_records:
            name = hashlib.blake2b(f"{self._node_name}/{record.key}".encode(), digest_size=15).hexdigest()
            parts += [
                b'{"create":{"_id":"',
                name.encode(),
                b'"}}\n',
                msgspec.json.encode(self.build_document(record)),
                b"\n",
            ]
        status, response = await self._http_client.post(
            f"/{self._index_name}/_bulk", "application/x-ndjson", b"".join(parts)
        )
        if status >= 400:
            raise interface.Rejected(len(pending_records), web.response_excerpt(response))
        self._check_bulk_response(pending_records, response)

    def _check_bulk_response(self, sent_records: Sequence[records.Record], response: bytes) -> None:
        """Checks a bulk response, and remembers the accepted lines until the batch is complete."""
        try:
            bulk_response = msgspec.json.decode(response, type=_BulkResponse)
        except msgspec.DecodeError as error:
            raise interface.Unavailable(
                f"its response is not a bulk response: {web.response_excerpt(response)}"
            ) from error
        results = [next(iter(item.values())) for item in bulk_response.items]
        rejected_items: list[_Item] = []
        to_retry: list[_Item] = []
        for record, result in zip(sent_records, results, strict=False):
            if result.is_retryable:
                to_retry.append(result)
                continue
            self._indexed_keys.add(record.key)
            if result.status >= 400 and result.status != _CONFLICT:
                rejected_items.append(result)
        if to_retry or len(results) < len(sent_records):
            reason = (
                web.response_excerpt(msgspec.json.encode(to_retry[0].error))
                if to_retry
                else "its response omits some lines"
            )
            raise interface.Unavailable(
                f"{len(to_retry)} of {len(sent_records)} lines must be retried: {reason}"
            )
        self._indexed_keys.clear()
        if rejected_items:
            raise interface.Rejected(
                len(rejected_items), web.response_excerpt(msgspec.json.encode(rejected_items[0].error))
            )

    async def close(self) -> None:
        await self._http_client.close()
