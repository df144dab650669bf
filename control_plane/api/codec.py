"""Decodes request bodies into type-checked, pruned dicts, and encodes objects.

The fast path decodes into a strict msgspec struct. Anything that it rejects goes through
``typecheck.Walker``, which gives the same result but also reports unknown and duplicate fields, and type
errors in Go's wording.

Both normalize as upstream's types do: zero values follow the JSON tags, quantities are canonical and times
are in UTC. Equivalent objects therefore compare equal.

Source: sigs.k8s.io/json, kubernetes/apimachinery pkg/runtime/serializer/json/json.go, apiserver
pkg/endpoints/handlers/{create,rest}.go (wording).
"""

import contextlib
import json
import re
from functools import cache
from typing import Any, Final

import msgspec

from control_plane.api import errors, jsontext, meta, nesting, schema, typecheck, yamltext

JSON: Final = "application/json"
YAML: Final = "application/yaml"
ACCEPTED_MEDIA_TYPES: Final = (JSON, YAML)
#: The ``protobuf`` module decodes this for built-in kinds.
_PROTOBUF: Final = "application/vnd.kubernetes.protobuf"

_MAX_STRICT_ERRORS: Final = 100
_LARGE_BODY_BYTES: Final = 32 * 1024
_BODY_EXCERPT_BYTES: Final = 30
_NO_KIND_PREFIX: Final = "couldn't get version/kind; json parse error: "
#: The Go type into which upstream first decodes apiVersion and kind.
_TYPE_META_STRUCT: Final = (
    r'struct { APIVersion string "json:\"apiVersion,omitempty\""; Kind string "json:\"kind,omitempty\"" }'
)
_SCHEME: Final = "k8s.io/kubernetes/pkg/api/legacyscheme/scheme.go:30"
_OPTIONS_SCHEME: Final = "k8s.io/apimachinery/pkg/apis/meta/internalversion/scheme/register.go:33"
#: Versions that upstream still decodes although they are no longer served.
_PRERELEASE_VERSION: Final = re.compile(r"^v\d+(alpha|beta)\d+$")


class Decoded(msgspec.Struct, frozen=True):
    """A decoded object and the paths of its unknown and duplicate fields.

    `repeated_keys` has the duplicate key messages of a YAML body. `told` has the field messages in document
    order, if that is known. `off` has the dropped fields of disabled features.
    """

    obj: meta.Object
    unknown_fields: tuple[str, ...] = ()
    duplicate_fields: tuple[str, ...] = ()
    repeated_keys: tuple[str, ...] = ()
    told: tuple[str, ...] = ()
    off: tuple[typecheck.DisabledField, ...] = ()

    @property
    def strict_errors(self) -> tuple[str, ...]:
        """The strict decoding errors as separate warning messages."""
        return (*self.repeated_keys, *self._field_messages)

    @property
    def _field_messages(self) -> tuple[str, ...]:
        messages = self.told or (
            *(f'duplicate field "{path}"' for path in self.duplicate_fields),
            *(f'unknown field "{path}"' for path in self.unknown_fields),
        )
        return tuple(dict.fromkeys(messages))[:_MAX_STRICT_ERRORS]

    @property
    def strict_error(self) -> str:
        """The combined error message for strict field validation."""
        duplicate_errors = (
            (yamltext.format_unmarshal_error(self.repeated_keys),) if self.repeated_keys else ()
        )
        return ", ".join((*duplicate_errors, *self._field_messages))


def encode(obj: Any) -> bytes:
    """Compact JSON."""
    return _encoder.encode(obj)


def decode_json(data: bytes) -> Any:
    """JSON that this project wrote itself (stored objects): no check of types, nothing pruned."""
    return _decoder.decode(data)


def decode(
    data: bytes,
    kind: meta.GroupVersionKind,
    *,
    content_type: str = JSON,
    check_duplicates: bool = True,
) -> Decoded:
    """A request body as an object of `kind`; the body may leave its apiVersion and kind out.

    Kinds that are not built in are decoded freely, with only their metadata checked.

    Raises: StatusError 400 for what cannot be read as that kind, 415 for a content type that is not
    supported. nesting.Exceeded.
    """
    media_type = content_type.partition(";")[0].strip().lower() or JSON
    if media_type == JSON:
        nesting.check(data)
        return _decode(data, kind, check_duplicates)
    if media_type not in (YAML, "text/yaml", "application/x-yaml"):
        is_builtin = schema.definition_of(kind) is not None
        raise errors.unsupported_media_type(
            (*ACCEPTED_MEDIA_TYPES, _PROTOBUF) if is_builtin else ACCEPTED_MEDIA_TYPES
        )
    try:
        value, repeated_keys = yamltext.parse_body(data)
    except ValueError as error:
        raise _unrecognized_body_error(data, kind, str(error)) from error
    if schema.definition_of(kind) is None:
        _require_type_meta(value, data, kind)
    # Upstream also converts YAML to JSON, with sorted keys.
    decoded_body = _decode(_sorted_encoder.encode(value), kind, False)
    if not repeated_keys or not check_duplicates:
        return decoded_body
    return msgspec.structs.replace(decoded_body, repeated_keys=tuple(repeated_keys))


def _decode(data: bytes, kind: meta.GroupVersionKind, check_duplicates: bool) -> Decoded:
    if not data.endswith((b"}", b"}\n")) and (truncation_error := jsontext.truncation_error(data)):
        raise _unrecognized_body_error(data, kind, _NO_KIND_PREFIX + truncation_error)
    definition_name = schema.definition_of(kind)
    if definition_name is not None and not schema.is_recursive(definition_name):
        fast_path_result = _decode_with_struct(data, definition_name, check_duplicates)
        if fast_path_result is not None:
            return _check_and_default_kind(Decoded(fast_path_result), kind, definition_name, data)
    valid_utf8 = jsontext.repair_unicode(data)
    if truncation_error := jsontext.truncation_error(valid_utf8):
        raise _unrecognized_body_error(data, kind, _NO_KIND_PREFIX + truncation_error)
    try:
        raw = _parse(valid_utf8)
    except (ValueError, RecursionError) as error:
        raise _unrecognized_body_error(
            data, kind, _NO_KIND_PREFIX + (jsontext.syntax_error(data) or "exceeded max depth")
        ) from error
    if definition_name is None:
        _require_type_meta(raw, data, kind)
    return _walk_object({} if raw is None else raw, kind, definition_name, data)


def _parse(data: bytes) -> Any:
    """JSON values for the walker. Objects remember their repeated keys. Raises: ValueError."""
    if len(data) > _LARGE_BODY_BYTES:
        # Several times faster, and the GIL is held for the whole call.
        with contextlib.suppress(msgspec.DecodeError):
            value = _decoder.decode(data)
            if data.count(b":") == _encoder.encode(value).count(b":"):
                return value
    return json.loads(
        data.decode(), object_pairs_hook=typecheck.DuplicateAwareDict, parse_constant=_reject_json_constant
    )


def check(obj: meta.Object, kind: meta.GroupVersionKind) -> Decoded:
    """An object that is already a dict (the result of a patch) checked, pruned and normalised like a body.

    Raises: StatusError 400.
    """
    definition_name = schema.definition_of(kind)
    if definition_name is not None and not schema.is_recursive(definition_name):
        try:
            value = msgspec.convert(
                obj, schema.struct_type(definition_name), dec_hook=typecheck.normalize_marker_value
            )
        except msgspec.ValidationError:
            pass
        else:
            return _check_and_default_kind(Decoded(msgspec.to_builtins(value)), kind, definition_name)
    return _walk_object(obj, kind, definition_name)


def strict_error(decoded: Decoded, kind: meta.GroupVersionKind) -> errors.StatusError:
    """Returns the error for unknown or duplicate fields under strict validation."""
    return _cannot_be_handled_error(kind, kind, f"strict decoding error: {decoded.strict_error}")


_encoder: Final = msgspec.json.Encoder()
_sorted_encoder: Final = msgspec.json.Encoder(order="sorted")
_decoder: Final = msgspec.json.Decoder()


@cache
def _struct_decoder(definition_name: str) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(
        schema.struct_type(definition_name), dec_hook=typecheck.normalize_marker_value
    )


def _decode_with_struct(data: bytes, definition_name: str, check_duplicates: bool) -> meta.Object | None:
    """The object, or None when anything about the body needs the walker."""
    schema.zero_fill_counter.count = 0
    try:
        value = _struct_decoder(definition_name).decode(data)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    if check_duplicates:
        # A duplicate key leaves fewer colons in the output than in the input. So does an omitted zero value,
        # so a mismatch is checked again without the struct.
        colon_count = _encoder.encode(value).count(b":") - schema.zero_fill_counter.count
        if data.count(b":") != colon_count and _may_have_duplicate_keys(data):
            return None
    result: meta.Object = msgspec.to_builtins(value)
    return result


def _may_have_duplicate_keys(data: bytes) -> bool:
    """Whether JSON text may have a duplicate key. Escaped colons cause false positives."""
    return data.count(b":") != _encoder.encode(_decoder.decode(data)).count(b":")


def normalize_stored(obj: meta.Object, definition: str) -> meta.Object:
    """A stored object as upstream's type would write it; one that does not fit the type stays as it is."""
    if not schema.is_recursive(definition):
        with contextlib.suppress(msgspec.ValidationError):
            value = msgspec.convert(
                obj, schema.struct_type(definition), dec_hook=typecheck.normalize_marker_value
            )
            result: meta.Object = msgspec.to_builtins(value)
            return result
    try:
        normalized_obj: meta.Object = typecheck.Walker().check_object(obj, definition, "", "")
    except typecheck.TypeMismatchError:
        return obj
    return normalized_obj


def _walk_object(
    raw: Any, kind: meta.GroupVersionKind, definition_name: str | None, data: bytes = b""
) -> Decoded:
    _check_type_meta(raw, kind)
    walker = typecheck.Walker()
    try:
        if definition_name is None:
            obj = typecheck.to_plain_containers(raw)
            duplicate_paths = typecheck.duplicate_key_paths(raw)
            if obj.get("metadata") is not None:
                obj["metadata"] = walker.check_object(raw["metadata"], schema.OBJECT_META, "metadata", "")
            walker.duplicate_paths[:] = duplicate_paths
        else:
            obj = walker.check_object(raw, definition_name, "", "")
    except RecursionError as error:
        raise _cannot_be_handled_error(kind, kind, "json: exceeded max depth") from error
    except typecheck.TypeMismatchError as error:
        declared_gvk = meta.gvk_of(raw) if raw.get("kind") and raw.get("apiVersion") else kind
        if declared_gvk != kind and declared_gvk not in (
            schema.kinds_of(definition_name) if definition_name else ()
        ):
            raise _wrong_kind_error(declared_gvk, kind) from error
        raise _cannot_be_handled_error(declared_gvk, kind, str(error)) from error
    decoded_body = Decoded(
        obj,
        tuple(walker.unknown_paths),
        tuple(walker.duplicate_paths),
        told=tuple(walker.strict_error_messages),
        off=tuple(walker.disabled_fields),
    )
    return _check_and_default_kind(decoded_body, kind, definition_name, data)


def _check_type_meta(raw: Any, kind: meta.GroupVersionKind) -> None:
    """Checks the types of the document, apiVersion and kind.

    Raises: StatusError 400.
    """
    if not isinstance(raw, dict):
        detail = (
            f"json: cannot unmarshal {typecheck.go_json_kind(raw)} into Go value of type {_TYPE_META_STRUCT}"
        )
        raise _unrecognized_body_error(encode(raw), kind, _NO_KIND_PREFIX + detail)
    for name in ("apiVersion", "kind"):
        if not isinstance(raw.get(name) or "", str):
            go_kind = typecheck.go_json_kind(raw[name])
            detail = f"json: cannot unmarshal {go_kind} into Go struct field .{name} of type string"
            raise _unrecognized_body_error(encode(raw), kind, _NO_KIND_PREFIX + detail)


def _require_type_meta(raw: Any, data: bytes, kind: meta.GroupVersionKind) -> None:
    """Requires apiVersion and kind in a custom resource.

    Raises: StatusError 400.
    """
    if raw is None or (isinstance(raw, dict) and not raw.get("kind")):
        text = data.decode(errors="replace")
        raise _unrecognized_body_error(data, kind, f"Object 'Kind' is missing in '{text}'")
    if isinstance(raw, dict) and not raw.get("apiVersion"):
        raise _wrong_kind_error(meta.GroupVersionKind("", "", kind.kind), kind)


def _check_and_default_kind(
    decoded_body: Decoded, kind: meta.GroupVersionKind, definition_name: str | None, data: bytes = b""
) -> Decoded:
    """Checks the object's apiVersion and kind, and fills them in if they are missing."""
    obj = decoded_body.obj
    stated_version, stated_kind = obj.get("apiVersion"), obj.get("kind")
    if stated_kind == kind.kind and stated_version == kind.api_version:
        return decoded_body
    # Some types have no kind of their own (parts of objects); kinds that many groups share, such as
    # DeleteOptions, may name any of them.
    if stated_kind or stated_version:
        group, _, version = (stated_version or kind.api_version).rpartition("/")
        if "/" in group:
            detail = f"unexpected GroupVersion string: {stated_version}"
            raise _unrecognized_body_error(data or encode(obj), kind, detail)
        declared_gvk = meta.GroupVersionKind(group, version, stated_kind or kind.kind)
        is_known = definition_name is not None and (
            # DeleteOptions exists in every group, including custom groups and meta.k8s.io.
            (declared_gvk.kind == kind.kind and definition_name == schema.DELETE_OPTIONS)
            or declared_gvk in schema.kinds_of(definition_name)
        )
        if (
            definition_name is None
            and (group, version) == (kind.group, kind.version)
            and declared_gvk != kind
        ):
            field_error = errors.field_invalid("kind", declared_gvk.kind, f"must be {kind.kind}")
            raise errors.invalid(declared_gvk.kind, meta.name_of(obj), [field_error], group)
        if declared_gvk != kind and not is_known:
            raise _wrong_kind_error(declared_gvk, kind)
        if stated_kind and stated_version:
            return decoded_body
    defaulted_obj = {
        **obj,
        "kind": stated_kind or kind.kind,
        "apiVersion": stated_version or kind.api_version,
    }
    return msgspec.structs.replace(decoded_body, obj=defaulted_obj)


def _wrong_kind_error(body_gvk: meta.GroupVersionKind, kind: meta.GroupVersionKind) -> errors.StatusError:
    is_registered = (
        schema.definition_of(body_gvk) is not None or _PRERELEASE_VERSION.search(body_gvk.version) is not None
    )
    if body_gvk.kind == kind.kind and (is_registered or schema.definition_of(kind) is None):
        return errors.bad_request(
            f"the API version in the data ({body_gvk.api_version}) does not match the expected API version "
            f"({kind.api_version})"
        )
    if not is_registered or kind.kind == "DeleteOptions":
        scheme_source = _OPTIONS_SCHEME if kind.kind == "DeleteOptions" else _SCHEME
        detail = (
            f'no kind "{body_gvk.kind}" is registered for version "{body_gvk.api_version}" '
            f'in scheme "{scheme_source}"'
        )
        return _cannot_be_handled_error(body_gvk, kind, detail)
    detail = (
        f"converting ({body_gvk.version}.{body_gvk.kind}) to "
        f"({kind.group.partition('.')[0] or 'core'}.{kind.kind}): unknown conversion"
    )
    return _cannot_be_handled_error(body_gvk, kind, detail)


def _cannot_be_handled_error(
    body_gvk: meta.GroupVersionKind, kind: meta.GroupVersionKind, detail: str
) -> errors.StatusError:
    return errors.bad_request(
        f'{body_gvk.kind} in version "{body_gvk.version}" cannot be handled as a {kind.kind}: {detail}'
    )


def _unrecognized_body_error(data: bytes, kind: meta.GroupVersionKind, detail: str) -> errors.StatusError:
    text = data[:_BODY_EXCERPT_BYTES]
    if not text:
        excerpt = "<empty>"
    elif text[:1] == b"{":
        excerpt = text.decode(errors="replace") + (" ..." if len(data) > _BODY_EXCERPT_BYTES else "")
    else:
        excerpt = text.hex() + (" ..." if len(data) > _BODY_EXCERPT_BYTES else "")
    return errors.bad_request(
        f"the object provided is unrecognized (must be of type {kind.kind}): {detail} ({excerpt})"
    )


def _reject_json_constant(name: str) -> Any:
    raise ValueError(f"invalid character '{name[0]}' looking for beginning of value")
