"""The OpenAPI v3 schemas of built-in types, with the descriptions that only OpenAPI documents need."""

from control_plane.api import memo, schema
from control_plane.apiserver import gzip_codec


@memo.bounded_cache(1)
def encoded_schemas() -> dict[str, bytes]:
    """Returns the JSON of each definition, which a document includes without decoding it."""
    lines = gzip_codec.decompress(schema.PUBLISHED_FILE.read_bytes()).split(b"\n")
    return dict(zip(map(bytes.decode, lines[::2]), lines[1::2], strict=True))
