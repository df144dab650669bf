"""Decodes patch bodies, and reports duplicate keys and malformed operations.

Source: sigs.k8s.io/json (UnmarshalStrict), k8s.io/apiserver/pkg/endpoints/handlers/patch.go (applyJSPatch).
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from control_plane.api import codec, errors, jsontext, nesting, patch, typecheck

_OPERATION_FIELDS = frozenset(("op", "path", "from", "value"))
_TEXTS = ("op", "path", "from")
_MAX_STRICT_ERRORS = 100


class _Pairs(list[tuple[str, Any]]):
    """A JSON object's members, including duplicates."""


def decode(data: bytes) -> Any:
    """Decodes the JSON of a patch.

    Raises: StatusError 400.
    """
    nesting.check(data)
    try:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
            return msgspec.json.decode(data)
        return msgspec.json.decode(jsontext.repaired(data))
    except (msgspec.DecodeError, RecursionError) as error:
        raise errors.bad_request("invalid JSON patch") from error


def check_document(document: Any, media: str) -> None:
    """Checks that a merge patch is an object.

    Raises: StatusError 400.
    """
    if isinstance(document, dict) or (document is None and media == patch.STRATEGIC_MERGE_PATCH):
        return
    if document is None:
        raise errors.bad_request("Invalid JSON Patch")
    lead = "error decoding patch: " if media == patch.MERGE_PATCH else ""
    kind = typecheck.go_kind(document)
    raise errors.bad_request(
        f"{lead}json: cannot unmarshal {kind} into Go value of type map[string]interface {{}}"
    )


def check_operations(document: Any) -> None:
    """Checks that a JSON patch is a list of operations with string fields.

    Raises: StatusError 400.
    """
    if document is None:
        return
    if not isinstance(document, list):
        raise _undecodable(document, "value of type []handlers.jsonPatchOp")
    for operation in document:
        if operation is None:
            continue
        if not isinstance(operation, dict):
            raise _undecodable(operation, "value of type handlers.jsonPatchOp")
        for name in _TEXTS:
            if not isinstance(operation.get(name) or "", str):
                raise _undecodable(operation[name], f"struct field jsonPatchOp.{name} of type string")


def _undecodable(value: Any, wanted: str) -> errors.StatusError:
    kind = typecheck.go_kind(value)
    return errors.bad_request(f"error decoding patch: json: cannot unmarshal {kind} into Go {wanted}")


_MISMATCH = re.compile(r"json: cannot unmarshal (\w+)(?: (\S+))? into Go .*? of type (\S+)$")
_GO_KINDS = {"object": "map", "array": "slice", "number": "int64"}


def restored(detail: str) -> str:
    """Rewords a type error as upstream's unstructured converter reports it after a strategic merge.

    Source: k8s.io/apimachinery/pkg/runtime/converter.go (fromUnstructured).
    """
    match = _MISMATCH.match(detail)
    if match is None:
        return detail
    kind, number, wanted = match.groups()
    made = "float64" if number and "." in number else _GO_KINDS.get(kind, kind)
    if wanted.startswith("map[") or wanted == "v1.ResourceList":
        return f"cannot restore map from {made}"
    if wanted.startswith("[]"):
        return f"cannot restore slice from {made}"
    if "." in wanted:
        return f"cannot restore struct from: {made}"
    if (made, wanted) == ("int64", "string") or (made == "float64" and wanted != "string"):
        return f"cannot convert {made} to {wanted}"
    return f"unrecognized type: {wanted}"


def strict_errors(media: str, data: bytes, document: Any) -> tuple[str, ...]:
    """Returns the errors for duplicate keys and for unknown fields in JSON patch operations."""
    operations = media == patch.JSON_PATCH
    # Duplicate keys lose a colon when re-encoded, which is much cheaper to detect.
    if data.count(b":") == codec.encode(document).count(b":") and not (
        operations and isinstance(document, list) and any(map(_has_unknown, document))
    ):
        return ()
    found = _problems(json.loads(jsontext.repaired(data), object_pairs_hook=_Pairs), "", operations)
    lead = "json patch " if operations else ""
    return tuple(dict.fromkeys(lead + text for text in itertools.islice(found, _MAX_STRICT_ERRORS)))


def _has_unknown(operation: Any) -> bool:
    return isinstance(operation, dict) and not operation.keys() <= _OPERATION_FIELDS


def _problems(value: Any, path: str, operations: bool = False) -> Iterator[str]:
    """Yields strict decoding errors in document order. ``operations`` marks a JSON patch."""
    if isinstance(value, _Pairs):
        seen: set[str] = set()
        for key, item in value:
            inner = (f"{path}.{key}" if path else key)[: typecheck.LONGEST_PATH]
            if operations and key not in _OPERATION_FIELDS:
                yield f'unknown field "{inner}"'
                continue
            if key in seen:
                yield f'duplicate field "{inner}"'
            seen.add(key)
            yield from _problems(item, inner)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _problems(item, f"{path}[{index}]", operations)
