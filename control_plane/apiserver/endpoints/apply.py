"""Decodes a server-side apply request and merges its configuration into the live object.

Source: k8s.io/apiserver/pkg/endpoints/handlers/patch.go (applyPatcher).
"""

import math
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from control_plane.api import codec, errors, jsontext, nesting, typecheck, yamltext
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.endpoints import bodies, options, write
from control_plane.apiserver.endpoints.target import Target
from control_plane.apiserver.registry import managed_entries
from control_plane.apiserver.request import RequestContext


def _parse_float(text: str) -> float:
    """Upstream reads a configuration as YAML, where 2.0 becomes 2. In a set or a key, they must be equal."""
    value = float(text)
    if not math.isfinite(value):
        raise ValueError("the number is out of range")
    return int(value) if value.is_integer() and abs(value) < 2**63 else value


_decode = msgspec.json.Decoder(float_hook=_parse_float).decode


async def build_transform(
    context: RequestContext, target: Target, write_options: options.WriteOptions, data: bytes
) -> Callable[[Object | None], Awaitable[Object]]:
    """Returns the function that applies the configuration. It may be called several times.

    Raises: StatusError 400.
    """
    fields, registry = target.fields, target.registry
    assert fields is not None
    try:
        config, duplicate_messages = await bodies.decode(context, target, _decode_json, data)
    except ValueError:
        await bodies.mark_heavy_if_yaml_aliases(context, data)
        if len(data) > bodies.LIGHT_YAML_BYTES:
            offloading.mark_request_heavy(context.user.name)
        config, duplicate_messages = await bodies.decode(context, target, _decode_yaml, data)
    if write_options.field_validation == "Ignore":
        duplicate_messages = []
    has_warned = False

    async def merge_configuration(old: Object | None) -> Object:
        nonlocal has_warned
        merged_obj, entries = await fields.apply(
            old, config, write_options.field_manager, bool(write_options.force)
        )
        if context.may_deepen:
            bodies.check_depth(merged_obj, old)
        if duplicate_messages and write_options.field_validation == "Strict":
            problem = yamltext.format_unmarshal_error(duplicate_messages)
            raise errors.bad_request(f"error strict decoding patch: error converting YAML to JSON: {problem}")
        if duplicate_messages and not has_warned:
            context.warnings += duplicate_messages
            has_warned = True
        obj = registry.check(merged_obj).obj
        if old is None:
            _check_create_by_apply(obj, context)
        write.ensure_namespace(obj, target, target.storage_namespace(context))
        write.check_name_matches_url(context, target, obj)
        managed_entries.set_managed_fields(obj["metadata"], entries)
        registry.apply_defaults(obj)
        return obj

    async def apply_and_admit(old: Object | None) -> Object:
        obj = await offloading.run_coroutine(merge_configuration(old))
        return await write.admit(target, context, obj, old, write_options)

    return apply_and_admit


def _check_create_by_apply(obj: Object, context: RequestContext) -> None:
    """Checks an object that apply would create. A UID implies an existing object, so it conflicts."""
    metadata = obj.get("metadata") or {}
    if uid := metadata.get("uid"):
        raise errors.conflict(
            context.info.resource,
            context.info.name,
            f"uid mismatch: the provided object specified uid {uid}, and no existing object was found",
            context.info.group,
        )


def decode(data: bytes) -> tuple[Object, list[str]]:
    """Decodes a YAML or JSON configuration, and returns it with its duplicate key errors.

    Raises: StatusError 400.
    """
    try:
        return _decode_json(data)
    except ValueError:
        return _decode_yaml(data)


def _decode_json(data: bytes) -> tuple[Object, list[str]]:
    """Decodes a JSON configuration.

    Raises: ValueError if the body is not JSON. StatusError 400.
    """
    if not data.lstrip().startswith((b"{", b"[")):
        raise ValueError("not a JSON object or array")
    nesting.check(data)
    try:
        config = _decode(data)
    except msgspec.DecodeError, UnicodeDecodeError:
        data = jsontext.repair_unicode(data)
        try:
            config = _decode(data)
        except msgspec.DecodeError as error:
            raise ValueError(str(error)) from error
    # Duplicate keys lose a colon when re-encoded, which is much cheaper to detect.
    has_duplicates = data.count(b":") != codec.encode(config).count(b":")
    return _check_configuration(config, yamltext.duplicate_key_messages(data) if has_duplicates else [])


def _decode_yaml(data: bytes) -> tuple[Object, list[str]]:
    try:
        config, duplicate_messages = yamltext.parse_body(data)
        # Expand YAML aliases into copies that can change independently.
        config = _decode(codec.encode(config))
    except (ValueError, RecursionError) as error:
        raise errors.bad_request(f"error encoding patch: {error}") from error
    return _check_configuration(config, duplicate_messages)


def _check_configuration(config: Any, duplicate_messages: list[str]) -> tuple[Object, list[str]]:
    if config is None:
        return {}, []
    if not isinstance(config, dict):
        name = typecheck.go_json_kind(config)
        raise errors.bad_request(
            "error decoding patch: error unmarshaling JSON: while decoding JSON: json: cannot unmarshal "
            f"{name} into Go value of type map[string]interface {{}}"
        )
    return config, duplicate_messages
