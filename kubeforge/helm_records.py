"""Decodes the record that Helm keeps of each revision of a release. No I/O.

Any user of the release's namespace can write a record. Its cost is therefore bounded, and whatever Helm might
read differently than we do is rejected.

Source: helm.sh/helm pkg/storage/driver/util.go: the release as JSON, compressed, in base64.
"""

import base64
import re
import zlib
from collections.abc import Iterable, Iterator
from typing import Annotated, Any

import msgspec

from control_plane.api import yamltext
from control_plane.api.meta import Object

MAX_BYTES = 32 * 2**20
"""Of a record after decompression, and of its objects after YAML aliases are expanded."""
MAX_YAML_DELIMITERS = 1_000_000
MAX_OBJECTS = 10_000
_DELIMITERS = ("\n", "\r", "\x85", "\u2028", "\u2029", ",", "[", "{", "- ", "? ")
"""A YAML text has only a few values for each of these, so counting them bounds the time to parse it."""
_SEPARATOR = re.compile(r"^---", re.MULTILINE)
"""Unlike YAML, Helm also splits where no space follows."""
_API_VERSION = re.compile(r"([a-z0-9][a-z0-9.-]{0,252}/)?[a-z0-9][a-z0-9-]{0,62}")
_NOT_A_PATH_SEGMENT = re.compile(r"[/%?#]|^\.\.?$|^.{1000}", re.DOTALL)


class Malformed(ValueError):
    """A record cannot be read."""

    def __init__(self, reason: object) -> None:
        super().__init__(f"it is not a valid Helm record: {str(reason)[:200]}")


class Hook(msgspec.Struct, frozen=True):
    """Objects that Helm creates at certain events, such as `pre-delete`."""

    manifest: str
    events: tuple[str, ...]
    delete_policies: tuple[str, ...] = ()


class Record(msgspec.Struct, frozen=True):
    """The fields of a record that decide which objects Helm acts on."""

    name: str = ""
    namespace: str = ""
    version: int = 0
    manifest: str = ""
    hooks: Annotated[tuple[Hook, ...], msgspec.Meta(max_length=MAX_OBJECTS)] | None = None


def unpack(packed: bytes) -> bytes:
    """Return the JSON in a record as Helm stores it. Raises: Malformed."""
    try:
        content = base64.b64decode(packed, validate=True)
        if not content.startswith(b"\x1f\x8b"):
            return content
        decompressor = zlib.decompressobj(wbits=31)
        content = decompressor.decompress(content, MAX_BYTES)
    except (ValueError, zlib.error) as error:
        raise Malformed(error) from error
    if not decompressor.eof or decompressor.unused_data:
        raise Malformed(f"it is damaged, or larger than {MAX_BYTES >> 20} MiB")
    return content


def decode(content: bytes) -> Record:
    """Decode a record's JSON. Raises: Malformed."""
    try:
        record = msgspec.json.decode(content, type=Record)
        fields = msgspec.json.decode(content, type=dict[str, msgspec.Raw])
        hooks = (
            msgspec.json.decode(fields["hooks"], type=list[dict[str, msgspec.Raw]]) if record.hooks else []
        )
    except (ValueError, RecursionError) as error:
        raise Malformed(error) from error
    known_names = {*Record.__struct_fields__, *Hook.__struct_fields__}
    for name in (name for mapping in (fields, *hooks) for name in mapping):
        if name not in known_names and name.casefold() in known_names:  # Go ignores the case of keys.
            raise Malformed(f"it has the key {name}")
    return record


def parse_objects(*manifests: str) -> list[Object]:
    """Return the objects in a record's manifests, with lists expanded. Some may have no name.

    Raises: Malformed.
    """
    if sum(text.count(mark) for text in manifests for mark in _DELIMITERS) > MAX_YAML_DELIMITERS:
        raise Malformed(f"its YAML has more than {MAX_YAML_DELIMITERS} lines and values")
    objects: list[Object] = []
    size = 0
    for count, document in enumerate(_documents(manifests)):
        size += len(msgspec.json.encode(document))
        if size > MAX_BYTES:
            raise Malformed(f"its objects are larger than {MAX_BYTES >> 20} MiB")
        for obj in _flatten(document):
            objects.append(_validate(obj))
            if len(objects) > MAX_OBJECTS:
                break
        if max(count, len(objects)) > MAX_OBJECTS:
            raise Malformed(f"it has more than {MAX_OBJECTS} objects")
    return objects


def _documents(manifests: Iterable[str]) -> Iterator[Any]:
    try:
        for text in (text for manifest in manifests for text in _SEPARATOR.split(manifest)):
            yield from yamltext.load_all(text.encode()) or [None]
    except (ValueError, RecursionError) as error:
        raise Malformed(error) from error


def _flatten(document: Any) -> Iterator[Object]:
    """Like Helm, treat anything with `items` as a list, whatever its kind is."""
    pending = [document]
    while pending:
        if not isinstance(value := pending.pop(), dict) or not value:
            continue
        lists = [items for key, items in value.items() if key.casefold() == "items"]
        if not lists or (isinstance(value.get("metadata"), dict) and value["metadata"].get("name")):
            yield value
        item_type = {
            "apiVersion": value.get("apiVersion"),
            "kind": str(value.get("kind")).removesuffix("List"),
        }
        pending += [
            item if item.get("kind") or item.get("apiVersion") else item | item_type
            for items in lists
            if isinstance(items, list)
            for item in reversed(items)
            if isinstance(item, dict) and item
        ]


def _validate(obj: Object) -> Object:
    """Check the fields that identify an object, because they become paths of requests."""
    api_version, metadata = obj.get("apiVersion"), obj.get("metadata") or {}
    if not (isinstance(api_version, str) and _API_VERSION.fullmatch(api_version)):
        raise Malformed("an object has no valid apiVersion")
    if not (isinstance(obj.get("kind"), str) and isinstance(metadata, dict)):
        raise Malformed("an object has no valid kind or metadata")
    for field in ("name", "namespace"):
        value = metadata.get(field)
        if value is not None and (not isinstance(value, str) or _NOT_A_PATH_SEGMENT.search(value)):
            raise Malformed(f"an object has an invalid {field}")
    if not all(isinstance(metadata.get(field) or {}, dict) for field in ("labels", "annotations")):
        raise Malformed("an object has invalid labels or annotations")
    return obj | {"metadata": metadata}
