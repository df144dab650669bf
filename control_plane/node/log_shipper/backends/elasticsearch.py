"""Sends logs to the bulk API of Elasticsearch or OpenSearch, with Elastic's field names.

Source: Elasticsearch's REST API, ``POST /<index>/_bulk``; the Elastic Common Schema.
"""

import hashlib
import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from control_plane.node.log_shipper import records
from control_plane.node.log_shipper.backends import interface, web

_CONFLICT: Final = 409
_PARSING_ERRORS: Final = ("mapper_parsing_exception", "document_parsing_exception")
_IMMENSE_TERM: Final = "Document contains at least one immense term"
_JSON_PARSER: Final = "com.fasterxml.jackson.core."
_JSON_ERRORS: Final = ("json_parse_exception", "json_e_o_f_exception", "x_content_parse_exception")
_CONFLICTING_FIELD: Final = re.compile(
    r"(?:failed to parse field|object mapping for|Existing mapping for) \[([^\[\]]+)](?: of type \[(\w+)])?"
)
_VALUE_PREVIEW: Final = "Preview of field's value: '"
#: These fields have the same type in every document, so a conflict is an error of the index.
_FIXED_FIELDS: Final = ("@timestamp", "host", "labels", "stream", "systemd", "kubernetes")


def _is_conflict_in_line(reason: str, text: str) -> bool:
    """Whether a mapping error is about a field that only some lines have, or about a value of this line."""
    match = _CONFLICTING_FIELD.search(reason)
    if not match:
        return reason.endswith("failed to parse")
    field, mapped_type = match.groups()
    if field.startswith("kubernetes.labels."):
        return True
    if field == "message":
        # A new index maps the message as a date if its first line looks like one, and then fits no other.
        return mapped_type not in (None, "date")
    if field.partition(".")[0] in _FIXED_FIELDS:
        return False
    # An ingest pipeline added the field, either from the line or from its own settings.
    preview = reason.partition(_VALUE_PREVIEW)[2].removesuffix("'")
    return f'{field.rpartition(".")[2]}"' in text or bool(preview and preview in text)


class _Item(msgspec.Struct):
    status: int
    error: Any = None

    @property
    def is_stored(self) -> bool:
        return self.status < 300 or self.status == _CONFLICT

    def is_blamed_on(self, text: str) -> bool:
        """Whether the error is caused by this line's text, and not by the index or the cluster."""
        error = self.error if isinstance(self.error, dict) else {}
        reason, cause = str(error.get("reason")), error.get("caused_by")
        if isinstance(cause, dict) and str(cause.get("reason")).startswith("Limit of "):
            return False
        if error.get("type") in _PARSING_ERRORS:
            return _is_conflict_in_line(reason, text)
        # The processors of an ingest pipeline quote the text that they cannot parse, except that for JSON.
        return (
            reason.startswith((_IMMENSE_TERM, _JSON_PARSER, f"unable to convert [{text}]"))
            or reason.endswith((f"field value: [{text}]", f"against source: {text}"))
            or error.get("type") in _JSON_ERRORS
        )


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
        #: The final results for the lines of a batch that is still being retried, by key.
        self._results: dict[str, _Item] = {}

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
        if pending_records := [record for record in batch if record.key not in self._results]:
            await self._index(pending_records)
        results = [self._results[record.key] for record in batch]
        for record in batch:
            self._results.pop(record.key, None)
        if rejected_items := [result for result in results if not result.is_stored]:
            raise interface.Rejected(
                len(rejected_items), web.response_excerpt(msgspec.json.encode(rejected_items[0].error))
            )

    async def _index(self, pending_records: Sequence[records.Record]) -> None:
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
            raise web.unavailable(status, response)
        self._check_bulk_response(pending_records, response)

    def _check_bulk_response(self, sent_records: Sequence[records.Record], response: bytes) -> None:
        """Checks a bulk response, and remembers the final results until the batch is complete."""
        try:
            bulk_response = msgspec.json.decode(response, type=_BulkResponse)
        except msgspec.DecodeError as error:
            raise interface.Unavailable(
                f"its response is not a bulk response: {web.response_excerpt(response)}"
            ) from error
        results = [next(iter(item.values())) for item in bulk_response.items]
        to_retry: list[_Item] = []
        for record, result in zip(sent_records, results, strict=False):
            if not result.is_stored and not result.is_blamed_on(record.text):
                to_retry.append(result)
            else:
                self._results[record.key] = result
        if to_retry or len(results) < len(sent_records):
            reason = (
                web.response_excerpt(msgspec.json.encode(to_retry[0].error))
                if to_retry
                else "its response omits some lines"
            )
            raise interface.Unavailable(
                f"{len(to_retry)} of {len(sent_records)} lines must be retried: {reason}"
            )

    async def close(self) -> None:
        await self._http_client.close()
