"""Compiles a CRD version's schema into pruning, defaulting and validation functions.

Compilation happens on first use, from the stored bytes, because most of a cluster's CRDs are rarely used.
"""

import math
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
    quick_validation,
    schemas,
    value_validation,
)
lazy from control_plane.apiserver.apiextensions import cel_rules as rules

_DIGITS_TO_ZEROS = bytes.maketrans(b"123456789", b"000000000")
#: The length from which an integer may exceed int64. Digits in a string only cost a traversal.
_LONG_NUMBER = b"0" * 19
_INT64 = 1 << 63
_FLOAT_EXPONENT_THRESHOLD = 1e21
_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(dict[str, Any]).decode
_BLOCKING_ERROR_TYPES = (
    "FieldValueNotSupported",
    "FieldValueRequired",
    "FieldValueTooLong",
    "FieldValueTooMany",
    "FieldValueTypeInvalid",
)
_TOO_DEEP = "json: exceeded max depth"


class CompiledSchema:
    """The lazily compiled schema of one CRD version. ``read_crd`` returns the CRD's JSON."""

    def __init__(
        self, read_crd: Callable[[], bytes], version: str, *, preserve_unknown: bool = False
    ) -> None:
        self._read_crd = read_crd
        self._version = version
        self._preserve_unknown = preserve_unknown
        self.slow_runs = evaluation.SlowRuns()

    @cached_property
    def schema(self) -> Object:
        return crd_info.schema_of(_decode(self._read_crd()), self._version)

    def _crd_json_contains(self, keyword: str) -> bool:
        """Whether the CRD's JSON contains this string, which is faster to check than the schema."""
        return f'"{keyword}"'.encode() in self._read_crd()

    @cached_property
    def _pruner(self) -> pruning.Pruner | None:
        return None if self._preserve_unknown else pruning.compile_root_pruner(self.schema)

    @cached_property
    def _is_pruned(self) -> Callable[[Any], bool]:
        return pruning.compile_root_predicate(self.schema)

    @cached_property
    def _defaulter(self) -> defaulting.Defaulter | None:
        return defaulting.compile_root_defaulter(self.schema) if self._crd_json_contains("default") else None

    @cached_property
    def has_status_default(self) -> bool:
        """Whether an object without a status gets one."""
        status = schemas.properties(self.schema).get("status") if self._crd_json_contains("default") else None
        return status is not None and status.get("default") is not None

    @cached_property
    def _value_validator(self) -> value_validation.Check:
        return value_validation.compile_root_schema(self.schema)

    @cached_property
    def _is_plainly_valid(self) -> quick_validation.Predicate:
        return quick_validation.compile_root_predicate(self.schema)

    @cached_property
    def _list_type_validator(self) -> listtypes.Check | None:
        return (
            listtypes.compile_list_type_validator(self.schema)
            if self._crd_json_contains(schemas.LIST_TYPE)
            else None
        )

    @cached_property
    def _embedded_validator(self) -> Callable[[Any, list[FieldError]], None] | None:
        return (
            embedded.compile_embedded_validator(self.schema)
            if self._crd_json_contains(schemas.EMBEDDED)
            else None
        )

    @cached_property
    def _metadata_coercer(self) -> Callable[[Any, list[str]], None] | None:
        return (
            embedded.compile_metadata_coercer(self.schema)
            if self._crd_json_contains(schemas.EMBEDDED)
            else None
        )

    @cached_property
    def _stored_metadata_coercer(self) -> Callable[[Any, list[str]], None] | None:
        if not self._crd_json_contains(schemas.EMBEDDED):
            return None
        return embedded.compile_metadata_coercer(self.schema, drop=True)

    @cached_property
    def field_type(self) -> structured.Type:
        """The server-side apply type, which controls merging and field ownership."""
        return structured.from_openapi(self.schema)

    @cached_property
    def has_cel_rules(self) -> bool:
        return self._crd_json_contains(schemas.VALIDATIONS) and schemas.has_matching_subschema(
            self.schema, lambda node: bool(node.get(schemas.VALIDATIONS))
        )

    # -- reading bodies

    def decode(
        self, data: bytes, content_type: str, kind: GroupVersionKind, *, check_duplicates: bool
    ) -> codec.Decoded:
        """Decodes and prunes a request body.

        Raises: StatusError 400, 415.
        """
        media_type = content_type.partition(";")[0].strip().lower()
        if media_type in ("", codec.JSON):
            nesting.check(data)
            has_long_numbers = _LONG_NUMBER in data.translate(_DIGITS_TO_ZEROS)
            try:
                obj = _decode(data) if has_long_numbers else _decode_normalizing_floats(data)
            except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                obj = None
            if (
                obj is not None
                and _is_kind(obj, kind)
                and not (check_duplicates and _may_have_duplicate_keys(data, obj))
            ):
                return self._coerce_and_prune(codec.Decoded(obj), kind, has_long_numbers)
        fallback_body = codec.decode(
            data, kind, content_type=content_type or codec.JSON, check_duplicates=True
        )
        return self._coerce_and_prune(fallback_body, kind, True)

    def check(self, obj: Object, kind: GroupVersionKind) -> codec.Decoded:
        """Type-checks and prunes the result of a patch.

        Raises: StatusError 400.
        """
        if not _is_kind(obj, kind):
            return self._coerce_and_prune(codec.check(obj, kind), kind)
        return self._coerce_and_prune(codec.Decoded(dict(obj)), kind)

    def _coerce_and_prune(
        self, decoded_body: codec.Decoded, kind: GroupVersionKind, has_numbers: bool = True
    ) -> codec.Decoded:
        """Coerces metadata and prunes unknown fields. ``has_numbers`` also normalizes numbers."""
        obj, unknown_paths = decoded_body.obj, list(decoded_body.unknown_fields)
        try:
            if has_numbers:
                obj = _normalize_numbers(obj)
            if "metadata" in obj:
                obj["metadata"] = embedded.coerce_object_meta(obj["metadata"], "metadata", unknown_paths)
            if self._pruner is not None and not self._is_pruned(obj):
                pruned_paths: list[str] = []
                self._pruner(obj, "", pruned_paths)
                unknown_paths += sorted(pruned_paths)
            if self._metadata_coercer is not None:
                try:
                    self._metadata_coercer(obj, unknown_paths)
                except errors.StatusError as error:
                    raise _decoding_error(kind, error.message) from error
        except RecursionError as error:
            raise _decoding_error(kind, _TOO_DEEP) from error
        return codec.Decoded(
            obj,
            tuple(dict.fromkeys(unknown_paths)),
            decoded_body.duplicate_fields,
            decoded_body.repeated_keys,
        )

    # -- objects

    def apply_defaults(self, obj: Object) -> None:
        if self._defaulter is not None:
            self._defaulter(obj)

    def prune(self, obj: Object) -> None:
        """Removes unknown fields without reporting them."""
        if self._pruner is not None and not self._is_pruned(obj):
            self._pruner(obj, "", [])

    def normalize_stored_object(self, obj: Object) -> None:
        """Prunes, coerces and defaults a stored object in place before it is served."""
        self.prune(obj)
        if self._stored_metadata_coercer is not None:
            self._stored_metadata_coercer(obj, [])
        if self._defaulter is not None:
            self._defaulter(obj)

    def validate(self, obj: Object) -> list[FieldError]:
        field_errors: list[FieldError] = []
        if not self._is_plainly_valid(obj, None):
            self._value_validator(obj, "", field_errors, value_validation.MISSING)
        return field_errors

    def validate_update(self, new: Object, old: Object) -> list[FieldError]:
        field_errors: list[FieldError] = []
        if not self._is_plainly_valid(new, old):
            self._value_validator(new, "", field_errors, old)
        return field_errors

    @cached_property
    def _status_validator(self) -> value_validation.Check:
        return value_validation.compile_root_schema(schemas.properties(self.schema).get("status") or {})

    def validate_status_update(self, new: Object, old: Object) -> list[FieldError]:
        """Validates only the status, so that a stricter schema for the rest does not stop controllers."""
        if "status" not in new or self._is_plainly_valid(new, old):
            return []
        field_errors: list[FieldError] = []
        old_status = old.get("status", value_validation.MISSING)
        self._status_validator(new["status"], "", field_errors, old_status)
        status_schema = schemas.properties(self.schema).get("status") or {}
        if field_errors and schemas.is_same_value(status_schema, new["status"], old_status):
            return []
        return value_validation.below("status", field_errors)

    def validate_extensions(
        self, new: Object, old: Object | None, field_errors: list[FieldError], *, is_status: bool = False
    ) -> None:
        """Validates embedded objects, list uniqueness and CEL rules, and appends to ``field_errors``."""
        if self._embedded_validator is not None and not is_status:
            self._embedded_validator(new, field_errors)
        if self._list_type_validator is not None:
            field_errors += listtypes.find_new_duplicates(self._list_type_validator, new, old)
        if not self.has_cel_rules:
            return
        if any(error.reason in _BLOCKING_ERROR_TYPES for error in field_errors):
            detail = (
                "some validation rules were not checked because the object was invalid; correct the existing "
                "errors to complete validation"
            )
            field_errors.append(errors.field_invalid("<nil>", None, detail))
            return
        field_errors += self.cel_rule_set.validate(new, old, quick=not evaluation.deferred.get())

    @cached_property
    def cel_rule_set(self) -> Any:
        """The compiled CEL rules of the whole schema, as a ``rules.RuleSet``."""
        return rules.compile_root_rules(self.schema)


def _decoding_error(kind: GroupVersionKind, reason: str) -> errors.StatusError:
    return errors.bad_request(
        f'{kind.kind} in version "{kind.version}" cannot be handled as a {kind.kind}: {reason}'
    )


def _may_have_duplicate_keys(data: bytes, decoded: Object) -> bool:
    """A duplicate key loses its colon when the object is encoded again. Go clients encode as we do."""
    encoded = _encode(decoded)
    return not data.startswith(encoded) and data.count(b":") != encoded.count(b":")


def _is_kind(obj: Any, kind: GroupVersionKind) -> bool:
    """Whether the value is an object of this kind. A patch can produce any JSON value."""
    return (
        isinstance(obj, dict) and obj.get("kind") == kind.kind and obj.get("apiVersion") == kind.api_version
    )


def _parse_float(text: str) -> Any:
    value = float(text)
    if not math.isfinite(value):
        raise ValueError("the number is out of range")
    return _normalize_numbers(value)


_decode_normalizing_floats = msgspec.json.Decoder(dict[str, Any], float_hook=_parse_float).decode


def _normalize_numbers(value: Any) -> Any:
    """Normalizes numbers as upstream does: 1.0 becomes 1, and integers beyond int64 become floats.

    The result is a copy.
    """
    if isinstance(value, dict):
        copied_map = dict(value)
        for key, child in value.items():
            if type(child) is not str:
                copied_map[key] = _normalize_numbers(child)
        return copied_map
    if isinstance(value, list):
        return [child if type(child) is str else _normalize_numbers(child) for child in value]
    if isinstance(value, float):
        if not math.isfinite(value):
            raise errors.bad_request("json: cannot unmarshal number into Go value of type float64")
        return int(value) if value.is_integer() and abs(value) < _FLOAT_EXPONENT_THRESHOLD else value
    if isinstance(value, int) and not isinstance(value, bool) and not -_INT64 <= value < _INT64:
        try:
            return float(value)
        except OverflowError as error:
            raise errors.bad_request("json: cannot unmarshal number into Go value of type float64") from error
    return value
