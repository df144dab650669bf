"""Decodes patch bodies, and reports duplicate keys and malformed operations.

Source: sigs.k8s.io/json (UnmarshalStrict), k8s.io/apiserver/pkg/endpoints/handlers/patch.go (applyJSPatch).
"""

import contextlib
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from control_plane.api import codec, errors, jsontext, nesting, patch, typecheck

_OPERATION_FIELDS = frozenset(("op", "path", "from", "value"))
_STRING_FIELDS = ("op", "path", "from")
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
        return msgspec.json.decode(jsontext.repair_unicode(data))
    except (msgspec.DecodeError, RecursionError) as error:
        raise errors.bad_request("invalid JSON patch") from error


def check_merge_patch_is_object(document: Any, media: str) -> None:
    """Checks that a merge patch is an object.

    Raises: StatusError 400.
    """
    if isinstance(document, dict) or (document is None and media == patch.STRATEGIC_MERGE_PATCH):
        return
    if document is None:
        raise errors.bad_request("Invalid JSON Patch")
    prefix = "error decoding patch: " if media == patch.MERGE_PATCH else ""
    json_type = typecheck.go_json_kind(document)
    raise errors.bad_request(
        f"{prefix}json: cannot unmarshal {json_type} into Go value of type map[string]interface {{}}"
    )


def check_json_patch_operations(document: Any) -> None:
    """Checks that a JSON patch is a list of operations with string fields.

    Raises: StatusError 400.
    """
    if document is None:
        return
    if not isinstance(document, list):
        raise _decode_error(document, "value of type []handlers.jsonPatchOp")
    for operation in document:
        if operation is None:
            continue
        if not isinstance(operation, dict):
            raise _decode_error(operation, "value of type handlers.jsonPatchOp")
        for name in _STRING_FIELDS:
            if not isinstance(operation.get(name) or "", str):
                raise _decode_error(operation[name], f"struct field jsonPatchOp.{name} of type string")


def _decode_error(value: Any, expected_type: str) -> errors.StatusError:
    json_type = typecheck.go_json_kind(value)
    return errors.bad_request(
        f"error decoding patch: json: cannot unmarshal {json_type} into Go {expected_type}"
    )


_MISMATCH = re.compile(r"json: cannot unmarshal (\w+)(?: (\S+))? into Go .*? of type (\S+)$")
_GO_KINDS = {"object": "map", "array": "slice", "number": "int64"}


def reword_type_error(detail: str) -> str:
    """Rewords a type error as upstream's unstructured converter reports it after a strategic merge.

    Source: k8s.io/apimachinery/pkg/runtime/converter.go (fromUnstructured).
    """
    match = _MISMATCH.match(detail)
    if match is None:
        return detail
    json_type, number_text, expected_type = match.groups()
    actual_type = "float64" if number_text and "." in number_text else _GO_KINDS.get(json_type, json_type)
    if expected_type.startswith("map[") or expected_type == "v1.ResourceList":
        return f"cannot restore map from {actual_type}"
    if expected_type.startswith("[]"):
        return f"cannot restore slice from {actual_type}"
    if "." in expected_type:
        return f"cannot restore struct from: {actual_type}"
    if (actual_type, expected_type) == ("int64", "string") or (
        actual_type == "float64" and expected_type != "string"
    ):
        return f"cannot convert {actual_type} to {expected_type}"
    return f"unrecognized type: {expected_type}"


def strict_decoding_errors(media: str, data: bytes, document: Any) -> tuple[str, ...]:
    """Returns the errors for duplicate keys and for unknown fields in JSON patch operations."""
    is_json_patch = media == patch.JSON_PATCH
    # Duplicate keys lose a colon when re-encoded, which is much cheaper to detect.
    if data.count(b":") == codec.encode(document).count(b":") and not (
        is_json_patch and isinstance(document, list) and any(map(_has_unknown_fields, document))
    ):
        return ()
    messages = _iter_strict_errors(
        json.loads(jsontext.repair_unicode(data), object_pairs_hook=_Pairs), "", is_json_patch
    )
    prefix = "json patch " if is_json_patch else ""
    return tuple(dict.fromkeys(prefix + text for text in itertools.islice(messages, _MAX_STRICT_ERRORS)))


def _has_unknown_fields(operation: Any) -> bool:
    return isinstance(operation, dict) and not operation.keys() <= _OPERATION_FIELDS


def _iter_strict_errors(value: Any, path: str, is_json_patch: bool = False) -> Iterator[str]:
    """Yields strict decoding errors in document order. ``is_json_patch`` marks a JSON patch."""
    if isinstance(value, _Pairs):
        seen: set[str] = set()
        for key, item in value:
            child_path = (f"{path}.{key}" if path else key)[: typecheck.MAX_PATH_LENGTH]
            if is_json_patch and key not in _OPERATION_FIELDS:
                yield f'unknown field "{child_path}"'
                continue
            if key in seen:
                yield f'duplicate field "{child_path}"'
            seen.add(key)
            yield from _iter_strict_errors(item, child_path)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _iter_strict_errors(item, f"{path}[{index}]", is_json_patch)
