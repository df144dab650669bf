"""The descriptions and enumerations of built-in types, which only OpenAPI documents need."""

import msgspec

from control_plane.api import memo, schema
from control_plane.apiserver import gzip_codec

_decode = msgspec.json.Decoder(tuple[str, dict[str, str]]).decode


def descriptions_for_definition(definition: str) -> tuple[str, dict[str, str]]:
    """The description of a type, and those of its fields by name."""
    return _decode(_load_encoded_descriptions()[definition])


@memo.bounded_cache(1)
def enums() -> dict[str, dict[str, list[str]]]:
    """The possible values of a field, or of its items, by definition and field."""
    data = gzip_codec.decompress(schema.ENUMS_FILE.read_bytes())
    return msgspec.json.decode(data, type=dict[str, dict[str, list[str]]])


@memo.bounded_cache(1)
def _load_encoded_descriptions() -> dict[str, msgspec.Raw]:
    data = gzip_codec.decompress(schema.DESCRIPTIONS_FILE.read_bytes())
    return msgspec.json.decode(data, type=dict[str, msgspec.Raw])
