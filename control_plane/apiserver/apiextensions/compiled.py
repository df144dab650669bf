"""Compiles a CRD version's schema into pruning, defaulting and validation functions.

Compilation happens on first use, from the stored bytes, because most of a cluster's CRDs are rarely used.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from functools import cached_property
from typing import Any

import msgspec

from control_plane.api import codec, errors, nesting
from control_plane.api.errors import FieldError
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.api.structured import schema as structured
from control_plane.apiserver.apiextensions import (
    crd_info,
    defaulting,
    embedded,
    evaluation,
    listtypes,
    pruning,
    schemas,
    value_validation,
)

#: Strings that look like numbers can match too, which only costs a traversal.
_FRACTIONS = re.compile(rb"[:\[,]\s*-?[0-9]+[.eE]|[0-9]{19}")
_INT64 = 1 << 63
_FLOAT_WHOLE = 1e21
_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(dict[str, Any]).decode
_BLOCKING = (
    "FieldValueNotSupported",
    "FieldValueRequired",
    "FieldValueTooLong",
    "FieldValueTooMany",
    "FieldValueTypeInvalid",
)
_TOO_DEEP = "json: exceeded max depth"


class Compiled:
    """The lazily compiled schema of one CRD version. ``read`` returns the CRD's JSON."""

    def __init__(self, read: Callable[[], bytes], version: str, *, preserve_unknown: bool = False) -> None:
        self._read = read
        self._version = version
        self._preserve_unknown = preserve_unknown

    @cached_property
    def schema(self) -> Object:
        return crd_info.schema_of(_decode(self._read()), self._version)

    def _mentions(self, word: str) -> bool:
        """Whether the CRD's JSON contains this string, which is faster to check than the schema."""
        return f'"{word}"'.encode() in self._read()

    @cached_property
    def _prune(self) -> pruning.Pruner | None:
        return None if self._preserve_unknown else pruning.compile_root(self.schema)

    @cached_property
    def _default(self) -> defaulting.Defaulter | None:
        return defaulting.compile_root(self.schema) if self._mentions("default") else None

    @cached_property
    def defaults_status(self) -> bool:
        """Whether an object without a status gets one."""
        status = schemas.properties(self.schema).get("status") if self._mentions("default") else None
        return status is not None and status.get("default") is not None

    @cached_property
    def _check(self) -> value_validation.Check:
        return value_validation.compile_root(self.schema)

    @cached_property
    def _lists(self) -> listtypes.Check | None:
        return listtypes.compile_root(self.schema) if self._mentions(schemas.LIST_TYPE) else None

    @cached_property
    def _embedded(self) -> Callable[[Any, list[FieldError]], None] | None:
        return embedded.compile_check(self.schema) if self._mentions(schemas.EMBEDDED) else None

    @cached_property
    def _coerce(self) -> Callable[[Any, list[str]], None] | None:
        return embedded.compile_coercion(self.schema) if self._mentions(schemas.EMBEDDED) else None

    @cached_property
    def _coerce_read(self) -> Callable[[Any, list[str]], None] | None:
        if not self._mentions(schemas.EMBEDDED):
            return None
        return embedded.compile_coercion(self.schema, drop=True)

    @cached_property
    def field_type(self) -> structured.Type:
        """The server-side apply type, which controls merging and field ownership."""
        return structured.from_openapi(self.schema)

    @cached_property
    def has_rules(self) -> bool:
        return self._mentions(schemas.VALIDATIONS) and schemas.has(
            self.schema, lambda found: bool(found.get(schemas.VALIDATIONS))
        )

    # -- reading bodies

    def decode(
        self, data: bytes, content_type: str, kind: GroupVersionKind, *, check_duplicates: bool
    ) -> codec.Decoded:
        """Decodes and prunes a request body.

        Raises: StatusError 400, 415.
        """
        media = content_type.partition(";")[0].strip().lower()
        if media in ("", codec.JSON):
            nesting.check(data)
            try:
                obj = _decode(data)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                obj = None
            if obj is not None:
                plain = not check_duplicates or data.count(b":") == _encode(obj).count(b":")
                if plain and _is_kind(obj, kind):
                    return self._finish(codec.Decoded(obj), kind, _FRACTIONS.search(data) is not None)
        slow = codec.decode(data, kind, content_type=content_type or codec.JSON, check_duplicates=True)
        return self._finish(slow, kind, True)

    def check(self, obj: Object, kind: GroupVersionKind) -> codec.Decoded:
        """Type-checks and prunes the result of a patch.

        Raises: StatusError 400.
        """
        if not _is_kind(obj, kind):
            return self._finish(codec.check(obj, kind), kind)
        return self._finish(codec.Decoded(dict(obj)), kind)

    def _finish(self, decoded: codec.Decoded, kind: GroupVersionKind, numbers: bool = True) -> codec.Decoded:
        """Coerces metadata and prunes unknown fields. ``numbers`` also normalizes numbers."""
        obj, unknown = decoded.obj, list(decoded.unknown_fields)
        try:
            if numbers:
                obj = _go_numbers(obj)
            if "metadata" in obj:
                obj["metadata"] = embedded.coerced_metadata(obj["metadata"], "metadata", unknown)
            if self._prune is not None:
                pruned: list[str] = []
                self._prune(obj, "", pruned)
                unknown += sorted(pruned)
            if self._coerce is not None:
                self._coerce(obj, unknown)
        except RecursionError as error:
            raise errors.bad_request(
                f'{kind.kind} in version "{kind.version}" cannot be handled as a {kind.kind}: {_TOO_DEEP}'
            ) from error
        return codec.Decoded(
            obj, tuple(dict.fromkeys(unknown)), decoded.duplicate_fields, decoded.repeated_keys
        )

    # -- objects

    def default(self, obj: Object) -> None:
        if self._default is not None:
            self._default(obj)

    def prune(self, obj: Object) -> None:
        """Removes unknown fields without reporting them."""
        if self._prune is not None:
            self._prune(obj, "", [])

    def as_read(self, obj: Object) -> None:
        """Prunes, coerces and defaults a stored object in place before it is served."""
        unknown: list[str] = []
        if self._prune is not None:
            self._prune(obj, "", unknown)
        if self._coerce_read is not None:
            self._coerce_read(obj, unknown)
        if self._default is not None:
            self._default(obj)

    def validate(self, obj: Object) -> list[FieldError]:
        found: list[FieldError] = []
        self._check(obj, "", found, value_validation.MISSING)
        return found

    def validate_update(self, new: Object, old: Object) -> list[FieldError]:
        found: list[FieldError] = []
        self._check(new, "", found, old)
        return found

    def validate_rest(self, new: Object, old: Object | None, found: list[FieldError]) -> None:
        """Validates embedded objects, list uniqueness and CEL rules, and appends to ``found``."""
        if self._embedded is not None:
            self._embedded(new, found)
        if self._lists is not None:
            twins: list[FieldError] = []
            self._lists(new, "", twins)
            if twins and old is not None:
                before: list[FieldError] = []
                self._lists(old, "", before)
                twins = [] if before else twins
            found += twins
        if not self.has_rules or evaluation.deferred.get():
            return
        if any(error.reason in _BLOCKING for error in found):
            detail = (
                "some validation rules were not checked because the object was invalid; correct the existing "
                "errors to complete validation"
            )
            found.append(errors.field_invalid("<nil>", None, detail))
            return
        found += self.rules.validate(new, old, quick=True)

    @cached_property
    def rules(self) -> Any:
        """The compiled CEL rules of the whole schema, as a ``rules.RuleSet``."""
        from control_plane.apiserver.apiextensions import cel_rules as rules

        return rules.compile_root(self.schema)


def _is_kind(obj: Any, kind: GroupVersionKind) -> bool:
    """Whether the value is an object of this kind. A patch can produce any JSON value."""
    return (
        isinstance(obj, dict) and obj.get("kind") == kind.kind and obj.get("apiVersion") == kind.api_version
    )


def _go_numbers(value: Any) -> Any:
    """Normalizes numbers as upstream does: 1.0 becomes 1, and integers beyond int64 become floats."""
    if isinstance(value, dict):
        return {key: _go_numbers(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_go_numbers(inner) for inner in value]
    if isinstance(value, float):
        if not math.isfinite(value):
            raise errors.bad_request("json: cannot unmarshal number into Go value of type float64")
        return int(value) if value.is_integer() and abs(value) < _FLOAT_WHOLE else value
    if isinstance(value, int) and not isinstance(value, bool) and not -_INT64 <= value < _INT64:
        try:
            return float(value)
        except OverflowError as error:
            raise errors.bad_request("json: cannot unmarshal number into Go value of type float64") from error
    return value
