"""The fast paths for protobuf, tables, YAML and gzip give the same results as the simple ones."""

from __future__ import annotations

import base64
import gzip
import random
import zlib
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest
import yaml

from control_plane.api import (
    conversion,
    protobuf,
    protobuf_encoder,
    protobuf_table,
    protobuf_transcoder,
    schema,
    scheme,
)
from control_plane.apiserver import gzip_codec
from control_plane.apiserver.apiextensions import columns
from control_plane.apiserver.endpoints import encoded_cache, negotiation, representations, table, yaml_writer
from control_plane.apiserver.registry import registries, strategies
from control_plane.apiserver.storage import value
from control_plane.apiserver.storage.cache import ResourceCache
from control_plane.apiserver.storage.interface import Entry
from tests.dataset import Dataset

RESOURCES = [resource for resource in scheme.RESOURCES if protobuf.served(resource.gvk)]
BY_KIND = {resource.kind: resource for resource in RESOURCES}
TABLE = negotiation.Form(transform="Table")
WORDS = ("", "a", "é\n", "True", "Ready", "Initialized", "Always", "Failed", "Completed", "x" * 200)
SCALARS: dict[str, tuple[Any, ...]] = {
    "string": WORDS,
    "int32": (0, 1, -1, 300),
    "int64": (0, 2**40),
    "bool": (True, False),
    "double": (0.5, 3),
    "bytes": ("", "YQ==", "YWJj\nZA==", base64.b64encode(bytes(20_000)).decode()),
    "time": ("2001-02-03T04:05:06Z",),
    "micro_time": ("2001-02-03T04:05:06.000007Z",),
    "quantity": ("1", "100m"),
    "int_or_string": (80, "web"),
    "any": ({}, {"f:a": {"f:é": {}}}, None, {"f:b": {}}),
}


def generated(type_: schema.Type, draw: random.Random, depth: int = 0) -> Any:
    if type_.form == "list":
        return [generated(type_.element, draw, depth) for _ in range(draw.randrange(3))]
    if type_.form == "map":
        return {key: generated(type_.element, draw, depth) for key in draw.sample(WORDS, draw.randrange(3))}
    if type_.form != "object":
        return draw.choice(SCALARS[type_.form])
    if not protobuf_table.known(type_.definition):
        return None
    fields = [field for field in schema.fields(type_.definition).values() if draw.random() > depth / 6]
    draw.shuffle(fields)
    return {field.name: generated(field.type, draw, depth + 1) for field in fields}


def objects_of(resource: scheme.Resource) -> list[dict[str, Any]]:
    type_, draw = schema.type_of(schema.definition_of(resource.gvk)), random.Random(1)
    count = 100 if resource.kind == "Pod" else 6
    return [generated(type_, draw) | {"kind": resource.kind} for _ in range(count)]


def entry_of(obj: Any, key: str = "key") -> Entry:
    return Entry(key, "", "name", 1, msgspec.json.encode(obj), {}, {})


@pytest.mark.parametrize("resource", RESOURCES, ids=lambda resource: resource.kind)
def test_transcoding_gives_the_message_of_the_encoder(resource):
    nulls = {"metadata": {"labels": None, "managedFields": None, "unknown": 1}, "spec": None}
    assert_same_messages(resource, [*objects_of(resource), nulls] * 2)


def test_transcoding_finds_what_differs_between_similar_objects():
    data = Dataset(scale=0.01)
    assert_same_messages(BY_KIND["Pod"], data.pods())
    assert_same_messages(BY_KIND["EndpointSlice"], list(data.service_with_endpoints())[1:])


def assert_same_messages(resource, objects):
    definition = schema.definition_of(resource.gvk)
    encode = protobuf_encoder.message(definition)

    def decode(message):
        return protobuf.decode_stored(protobuf.envelope(resource.api_version, resource.kind, message))

    for obj in objects:
        data = msgspec.json.encode(obj)
        assert decode(protobuf_transcoder.message(definition)(data)) == decode(encode(obj))
        metadata = protobuf_transcoder.message(definition, "metadata")(data)
        assert metadata == encode({"metadata": obj["metadata"]})


@pytest.mark.parametrize("size", [0, 127, 128, 2047, 2048, 16383, 16384, 1 << 21])
def test_a_length_is_a_varint(size):
    assert protobuf_encoder.length(size) == protobuf_encoder.varint(size)


def test_the_cache_of_fragments_is_bounded():
    transcode = protobuf_transcoder.message("io.k8s.api.core.v1.Pod")
    for index in range(1000):
        transcode(msgspec.json.encode({"metadata": {"annotations": {str(index): "x" * 4000}}}))
    held = sum(
        len(text) for known in protobuf_transcoder.fragments.caches for text in known if type(text) is bytes
    )
    assert 0 < held <= protobuf_transcoder.CACHE_BYTES


async def assert_same_table(resource, objects, custom=None):
    rendering = representations.Rendering(resource.gvk, resource, TABLE, custom)
    for obj in objects:
        expected = table.to_table(resource, [obj], list_meta={}, now=datetime.now(UTC), columns=custom)
        for entries in ([entry_of(obj)], await rendering.reduced([entry_of(obj)], "user")):
            assert b"".join(rendering.list(entries, {})) == msgspec.json.encode(expected) + b"\n"


@pytest.mark.parametrize(
    "kind", ["Pod", "Secret", "ConfigMap", "CustomResourceDefinition", "DaemonSet", "Node"]
)
async def test_a_table_of_projected_objects_equals_that_of_whole_objects(kind):
    await assert_same_table(BY_KIND[kind], objects_of(BY_KIND[kind]))


@pytest.mark.parametrize(
    "path",
    [
        *(
            ".spec",
            ".spec.a",
            ".spec.a.b",
            ".spec.a-b",
            r".spec.a\.b",
            ".spec.*",
            ".spec..b",
            "..b",
            ".kind.a",
        ),
        *(".spec['a']", ".spec.list[?(@.b==$.status.b)].b", ".spec.list[0].b", ".status.b", ".apiVersion"),
        *(".metadata.managedFields[0].manager", ".metadata..manager", ".metadata.labels.a"),
    ],
)
async def test_printer_columns_see_every_field_that_they_name(path):
    metadata = {"name": "n", "labels": {"a": "b"}, "managedFields": [{"manager": "m"}]}
    spec = {"a": {"b": 1}, "a-b": 2, "a.b": 3, "list": [{"b": 4}], "large": "x" * 20_000}
    obj = {"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": spec, "status": {"b": 4}}
    custom = columns.build([{"name": "A", "type": "string", "jsonPath": path}], table.age)
    await assert_same_table(BY_KIND["Pod"], [obj, obj | {"spec": [1], "status": None}], custom)


async def test_large_objects_keep_their_metadata_when_they_are_reduced():
    secrets, resource = list(Dataset(scale=0.03).helm_secrets()), BY_KIND["Secret"]
    rendering = representations.Rendering(
        resource.gvk, resource, negotiation.Form(transform="PartialObjectMetadata")
    )
    reduced = await rendering.reduced([*map(entry_of, secrets)], "user")
    assert max(len(entry.data) for entry in reduced) < 1000
    listed = msgspec.json.decode(b"".join(rendering.list(reduced, {})))
    assert listed == table.to_partial_list(secrets, list_meta={})


@pytest.mark.parametrize("kind", ["Pod", "Secret", "Deployment"])
def test_the_cache_reads_the_same_entry_from_a_part_of_an_object(kind, monkeypatch):
    resource = BY_KIND[kind]
    attributes = registries.attributes_of(strategies.lookup(resource, event_ttl=60), resource.storage_version)
    partly, fully = (
        ResourceCache("p", used, namespaced=False, normalize=conversion.normalizer(resource))
        for used in (attributes, attributes.function)
    )
    for obj in objects_of(resource):
        stored = value.at_rest(value.encode(obj | {"apiVersion": resource.api_version})).replace(
            "é".encode(), b"e"
        )
        with monkeypatch.context() as patch:
            patch.delattr(value, "decode")
            partly.read("/registry/p/a", stored, 7)
        older = stored.replace(b'v1"', b'v1beta1"', 1)
        for text in (stored, older, stored.replace(b'"metadata":{', b'"metadata":{"selfLink":"/",', 1)):
            assert partly.read("/registry/p/a", text, 7) == fully.read("/registry/p/a", text, 7)
        for damaged in (stored[:-9] + b"\n", stored[:-2] + b',"a":"\xff"}\n'):
            with pytest.raises(value.UnreadableValue):
                partly.read("/registry/p/a", damaged, 7)


def test_a_cached_result_lasts_until_the_object_changes_or_is_no_longer_read():
    cache, entry = encoded_cache.EncodedCache(), entry_of("one")
    first = cache.get(bytes.upper, entry)
    cache.expire()
    assert cache.get(bytes.upper, entry) is first
    assert cache.peek(bytes.upper, entry_of("two")) is None
    assert cache.get(bytes.upper, entry_of("two")) == b'"TWO"'
    cache.expire()
    cache.expire()
    assert cache.size == 0


def test_a_list_that_is_larger_than_the_cache_still_hits_it():
    cache, entries = encoded_cache.EncodedCache(10_000), [entry_of("x" * 798, str(key)) for key in range(30)]
    first = [cache.get(bytes.upper, entry) for entry in entries]
    assert sum(cache.get(bytes.upper, entry) is old for entry, old in zip(entries, first, strict=True)) == 10


PIECES = (
    *" #,[]{}&*!|>'\"%@`-?:.~=<\\\n\té\x85",
    *("a", "word ", "true", "1", "1e3", "null", "---", "...", "2001-02-03", "x" * 63, "many words " * 6),
)


def yaml_value(draw: random.Random, depth: int) -> Any:
    def text() -> str:
        return "".join(draw.choices(PIECES, k=draw.randrange(5)))

    kind = draw.randrange(4) if depth < 5 else 0
    if kind == 1:
        return [yaml_value(draw, depth + 1) for _ in range(draw.randrange(4))]
    if kind >= 2:
        return {text(): yaml_value(draw, depth + 1) for _ in range(draw.randrange(4))}
    return text() if draw.random() < 0.8 else draw.choice((None, True, False, 0, -7, 1.5, 1e30))


def test_yaml_equals_that_of_libyaml():
    draw, deep = random.Random(1), "a b"
    for _ in range(60):
        deep = {"a": [deep]}
    data = Dataset(scale=0.0005)
    edges = [{"k" * size: ["w" * size + " a b", {"k": "w" * size + " a"}]} for size in range(65, 135)]
    for obj in (deep, *edges, *data.pods(), *data.crds(), *(yaml_value(draw, 0) for _ in range(3000))):
        assert yaml_writer.dump(obj).decode() == yaml.dump(obj, Dumper=yaml.CSafeDumper)


@pytest.mark.parametrize("library", [gzip_codec._library, zlib], ids=["default", "zlib"])
def test_both_compression_libraries_write_gzip(library, monkeypatch):
    monkeypatch.setattr(gzip_codec, "_library", library)
    data, stream = msgspec.json.encode(list(Dataset(scale=0.01).pods())), gzip_codec.compressor()
    assert gzip.decompress(stream.compress(data[:999]) + stream.compress(data[999:]) + stream.flush()) == data
    assert gzip.decompress(gzip_codec.compress(data)) == gzip_codec.decompress(gzip.compress(data)) == data
