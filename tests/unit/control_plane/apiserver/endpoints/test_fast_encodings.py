"""The fast paths for protobuf, tables, YAML and gzip give the same results as the simple ones."""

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
    projection,
    protobuf,
    protobuf_encoder,
    protobuf_native,
    protobuf_table,
    protobuf_transcoder,
    schema,
    scheme,
)
from control_plane.apiserver import gzip_codec
from control_plane.apiserver.apiextensions import columns
from control_plane.apiserver.endpoints import (
    encoded_cache,
    negotiation,
    representations,
    representations_protobuf,
    table,
    yaml_writer,
)
from control_plane.apiserver.registry import registries, strategies
from control_plane.apiserver.storage import value
from control_plane.apiserver.storage.cache import ResourceCache
from control_plane.apiserver.storage.interface import Entry
from tests.support import native_encoder
from tests.support.dataset import Dataset

RESOURCES = [resource for resource in scheme.RESOURCES if protobuf.supports_kind(resource.gvk)]
BY_KIND = {resource.kind: resource for resource in RESOURCES}
TABLE = negotiation.ResponseFormat(transform="Table")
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


def random_value(type_: schema.Type, rng: random.Random, depth: int = 0) -> Any:
    if type_.form == "list":
        return [random_value(type_.element, rng, depth) for _ in range(rng.randrange(3))]
    if type_.form == "map":
        return {key: random_value(type_.element, rng, depth) for key in rng.sample(WORDS, rng.randrange(3))}
    if type_.form != "object":
        return rng.choice(SCALARS[type_.form])
    if not protobuf_table.has_layout(type_.definition):
        return None
    fields = [
        field for field in schema.fields_of_definition(type_.definition).values() if rng.random() > depth / 6
    ]
    rng.shuffle(fields)
    return {field.name: random_value(field.type, rng, depth + 1) for field in fields}


def random_objects(resource: scheme.Resource) -> list[dict[str, Any]]:
    type_, rng = schema.type_of(schema.definition_of(resource.gvk)), random.Random(1)
    count = 100 if resource.kind == "Pod" else 6
    return [random_value(type_, rng) | {"kind": resource.kind} for _ in range(count)]


def entry_of(obj: Any, key: str = "key") -> Entry:
    return Entry(key, "", "name", 1, msgspec.json.encode(obj), {}, {})


def assert_same_messages(resource, objects):
    """Both transcoders give the bytes of the encoder, and the native one declines nothing."""
    definition = schema.definition_of(resource.gvk)
    encode = protobuf_encoder.message_encoder(definition)
    library = protobuf_native.Library(native_encoder.library_path())
    for only_field in ("", "metadata"):
        layout = protobuf_transcoder.top_level_layout(definition, only_field)
        transcode, rows = protobuf_transcoder.python_transcoder(layout), protobuf_native.compile_table(layout)
        for obj in objects:
            text, expected = (
                msgspec.json.encode(obj),
                encode({only_field: obj[only_field]} if only_field else obj),
            )
            assert transcode(text) == library.transcode(rows, text) == expected


@pytest.mark.parametrize("transform", ["", "PartialObjectMetadata"])
async def test_protobuf_list_of_mixed_sizes_is_converted_once_while_it_is_in_use(transform, monkeypatch):
    monkeypatch.setattr(encoded_cache, "shared_cache", cache := encoded_cache.EncodedCache())
    rng, resource = random.Random(3), BY_KIND["ConfigMap"]
    sizes = rng.choices((0, 9_000, 30_000, 120_000), (20, 20, 2, 1), k=250)
    objects = [{"metadata": {"name": str(n)}, "data": {"a": "x" * size}} for n, size in enumerate(sizes)]
    entries = [entry_of(obj, obj["metadata"]["name"]) for obj in objects]
    form = negotiation.ResponseFormat(transform=transform)
    renderer = representations_protobuf.ProtobufRenderer(resource.gvk, resource, form)
    await renderer.encode_messages(entries[::7])
    messages = await renderer.encode_messages(entries)
    expected = [{"metadata": obj["metadata"]} for obj in objects] if transform else objects
    assert messages == [protobuf.encode_bare_message(obj, resource.gvk) for obj in expected]
    for _ in range(3):
        cache.expire()
        assert list(map(id, await renderer.encode_messages(entries))) == list(map(id, messages))
    cache.expire()
    assert await renderer.encode_messages([entry_of(objects[1], "0")]) == [messages[1]]
    cache.expire()
    cache.expire()
    assert cache.size_bytes == 0


def test_metadata_is_complete_wherever_spec_and_data_occur():
    rng = random.Random(1)
    keys = ("a", "spec", "data", ',"spec":')

    def some_map() -> dict[str, str]:
        return {key: rng.choice((*keys, "x" * 17_000)) for key in rng.sample(keys, rng.randrange(4))}

    for _ in range(300):
        entries = [{"manager": "m", "fieldsV1": some_map()}]
        metadata = {"labels": some_map(), "managedFields": entries, "name": "last"}
        fields = [("kind", "ConfigMap"), ("metadata", metadata), ("data", some_map()), ("spec", some_map())]
        rng.shuffle(fields)
        assert_same_messages(BY_KIND["ConfigMap"], [dict(fields)])


@pytest.mark.parametrize("key", [b"spec", b"data"])
def test_metadata_is_converted_without_reading_what_follows_it(key):
    transcode = protobuf_transcoder.message_transcoder("io.k8s.api.core.v1.ConfigMap", "metadata")
    head = b'{"metadata":{"name":"a"}'
    assert transcode(head + b',"%b":not read' % key) == transcode(head + b"}")


def random_long_text(rng: random.Random) -> str:
    pieces = ("x" * 2040, "y" * 5000, "é" * 2100, "z", '"', "\\", "\n", "\x01", "(elided)")
    return "".join(rng.choices(pieces, k=rng.randrange(5)))


@pytest.mark.parametrize(
    "paths", [(), ("type", "data.*"), ("numbers",)], ids=["metadata", "table", "numbers"]
)
def test_projection_is_unchanged_by_eliding_long_strings(paths):
    rng = random.Random(1)
    for _ in range(300):
        texts = [
            random_long_text(rng) if rng.random() < share else "short" for share in (0.2, 0.2, 0.2, 1, 1)
        ]
        obj = {
            "metadata": {"annotations": {"a": texts[0]}},
            "type": texts[1],
            "data": {texts[2]: texts[3], "b": texts[4]},
            "numbers": [1] * rng.choice((1, 1, 1, 3000)),
        }
        expected = {name: obj[name] for name in ("metadata", *paths) if name in obj}
        if "data.*" in paths:
            expected["data"] = dict.fromkeys(obj["data"])
        projected = projection.projection_for_paths(paths).project_json(msgspec.json.encode(obj))
        assert projected == msgspec.json.encode(expected)


def test_values_of_large_secrets_are_elided_before_decoding():
    for secret in Dataset(scale=0.03).helm_secrets():
        assert len(projection.elide_long_strings(msgspec.json.encode(secret))) < 1000


#: How this release, earlier releases and upstream store an object.
STORED_FORMS = {
    "canonical": lambda obj: value.mark_canonical(value.encode(obj)),
    "earlier-release": value.encode,
    "sorted-keys": lambda obj: msgspec.json.encode(obj, order="sorted") + b"\n",
    "protobuf": lambda obj: value.to_protobuf(value.encode(obj)),
    "v1beta1": lambda obj: value.encode(obj | {"apiVersion": f"{obj['apiVersion']}beta1"}),
}


@pytest.mark.parametrize("form", STORED_FORMS)
async def test_fast_paths_agree_with_general_ones_for_every_stored_form(form):
    data = Dataset(scale=0.001)
    objects = [*data.helm_secrets()]
    for pod in list(data.pods())[:3]:
        template = {"metadata": {"labels": {"a": "b"}}, "spec": pod["spec"]}
        objects.append(pod)
        deployment = {"kind": "Deployment", "apiVersion": "apps/v1", "spec": {"template": template}}
        objects.append({"metadata": pod["metadata"]} | deployment)
    for obj in objects:
        resource = BY_KIND[obj["kind"]]
        strategy = strategies.strategy_for(resource, event_ttl=60)
        cache = ResourceCache(
            "p",
            registries.build_attributes_getter(strategy, resource.storage_version),
            namespaced=False,
            normalize=conversion.storage_normalizer(resource),
            default=strategy.default,
        )
        served = cache.read("/registry/p/a", STORED_FORMS[form](obj), 7).decode()
        assert_same_messages(resource, [served])
        await assert_same_table(resource, [served])


@pytest.mark.parametrize("size", [0, 127, 128, 2047, 2048, 16383, 16384, 1 << 21])
def test_protobuf_length_prefix_equals_varint(size):
    assert protobuf_encoder.encode_length(size) == protobuf_encoder.encode_varint(size)


async def assert_same_table(resource, objects, custom=None):
    rendering = representations.Renderer(resource.gvk, resource, TABLE, custom)
    for obj in objects:
        expected = table.to_table(resource, [obj], list_meta={}, now=datetime.now(UTC), columns=custom)
        for entries in ([entry_of(obj)], await rendering.project_large_entries([entry_of(obj)], "user")):
            assert b"".join(rendering.list(entries, {})) == msgspec.json.encode(expected) + b"\n"


@pytest.mark.parametrize(
    "kind", ["Pod", "Secret", "ConfigMap", "CustomResourceDefinition", "DaemonSet", "Node"]
)
async def test_table_from_partially_decoded_objects_equals_table_from_full_objects(kind):
    await assert_same_table(BY_KIND[kind], random_objects(BY_KIND[kind]))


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
async def test_crd_printer_columns_get_every_field_in_their_jsonpath(path):
    metadata = {"name": "n", "labels": {"a": "b"}, "managedFields": [{"manager": "m"}]}
    spec = {"a": {"b": 1}, "a-b": 2, "a.b": 3, "list": [{"b": 4}], "large": "x" * 20_000}
    obj = {"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": spec, "status": {"b": 4}}
    custom = columns.build_columns([{"name": "A", "type": "string", "jsonPath": path}], table.format_age)
    await assert_same_table(BY_KIND["Pod"], [obj, obj | {"spec": [1], "status": None}], custom)


async def test_partial_object_metadata_list_keeps_metadata_of_large_objects():
    secrets, resource = list(Dataset(scale=0.03).helm_secrets()), BY_KIND["Secret"]
    rendering = representations.Renderer(
        resource.gvk, resource, negotiation.ResponseFormat(transform="PartialObjectMetadata")
    )
    reduced = await rendering.project_large_entries([*map(entry_of, secrets)], "user")
    assert max(len(entry.data) for entry in reduced) < 1000
    listing = msgspec.json.decode(b"".join(rendering.list(reduced, {})))
    assert listing == table.to_partial_object_metadata_list(secrets, list_meta={})


@pytest.mark.parametrize("kind", ["Pod", "Secret", "Deployment"])
def test_partial_decoding_yields_same_cache_entry_as_full_decoding(kind, monkeypatch):
    resource = BY_KIND[kind]
    attributes = registries.build_attributes_getter(
        strategies.strategy_for(resource, event_ttl=60), resource.storage_version
    )
    partly, fully = (
        ResourceCache("p", used, namespaced=False, normalize=conversion.storage_normalizer(resource))
        for used in (attributes, attributes.function)
    )
    for obj in random_objects(resource):
        stored = value.mark_canonical(value.encode(obj | {"apiVersion": resource.api_version})).replace(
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


def test_encoded_cache_entry_lasts_until_object_changes_or_goes_unread():
    cache, entry = encoded_cache.EncodedCache(), entry_of("one")
    first = cache.get(bytes.upper, entry)
    cache.expire()
    assert cache.get(bytes.upper, entry) is first
    assert cache.peek(bytes.upper, entry_of("two")) is None
    assert cache.get(bytes.upper, entry_of("two")) == b'"TWO"'
    cache.expire()
    cache.expire()
    assert cache.size_bytes == 0


def test_list_larger_than_encoded_cache_still_gets_hits():
    cache, entries = encoded_cache.EncodedCache(10_000), [entry_of("x" * 798, str(key)) for key in range(30)]
    first = [cache.get(bytes.upper, entry) for entry in entries]
    assert sum(cache.get(bytes.upper, entry) is old for entry, old in zip(entries, first, strict=True)) == 10


PIECES = (
    *" #,[]{}&*!|>'\"%@`-?:.~=<\\\n\té\x85",
    *("a", "word ", "true", "1", "1e3", "null", "---", "...", "2001-02-03", "x" * 63, "many words " * 6),
)


def random_yaml_value(rng: random.Random, depth: int) -> Any:
    def text() -> str:
        return "".join(rng.choices(PIECES, k=rng.randrange(5)))

    kind = rng.randrange(4) if depth < 5 else 0
    if kind == 1:
        return [random_yaml_value(rng, depth + 1) for _ in range(rng.randrange(4))]
    if kind >= 2:
        return {text(): random_yaml_value(rng, depth + 1) for _ in range(rng.randrange(4))}
    return text() if rng.random() < 0.8 else rng.choice((None, True, False, 0, -7, 1.5, 1e30))


def test_yaml_writer_output_matches_libyaml():
    rng, deep = random.Random(1), "a b"
    for _ in range(60):
        deep = {"a": [deep]}
    data = Dataset(scale=0.0005)
    edges = [{"k" * size: ["w" * size + " a b", {"k": "w" * size + " a"}]} for size in range(65, 135)]
    for obj in (deep, *edges, *data.pods(), *data.crds(), *(random_yaml_value(rng, 0) for _ in range(3000))):
        assert yaml_writer.dump(obj).decode() == yaml.dump(obj, Dumper=yaml.CSafeDumper)


@pytest.mark.parametrize("library", [gzip_codec._library, zlib], ids=["default", "zlib"])
def test_both_compression_libraries_write_gzip(library, monkeypatch):
    monkeypatch.setattr(gzip_codec, "_library", library)
    data, stream = msgspec.json.encode(list(Dataset(scale=0.01).pods())), gzip_codec.Compressor()
    assert gzip.decompress(stream.compress(data[:999]) + stream.compress(data[999:]) + stream.flush()) == data
    assert gzip.decompress(gzip_codec.compress(data)) == gzip_codec.decompress(gzip.compress(data)) == data


@pytest.mark.parametrize("library", [gzip_codec._library, zlib], ids=["default", "zlib"])
@pytest.mark.parametrize("order", ["", "e", "s", "sp", "ps", "spess", "ttsp"])
def test_gzip_stream_with_helm_secrets_is_one_member_of_the_usual_size(library, order, monkeypatch):
    monkeypatch.setattr(gzip_codec, "_library", library)
    dataset = Dataset(scale=0.004)
    pods = msgspec.json.encode(list(dataset.pods()))
    pieces = {"e": b"", "s": msgspec.json.encode(next(dataset.helm_secrets())), "p": pods}
    pieces["t"] = base64.b64encode(pods)
    chunks, stream = [pieces[letter] for letter in order], gzip_codec.Compressor()
    compressed = b"".join([*map(stream.compress, chunks), stream.flush()])
    assert zlib.decompress(compressed, zlib.MAX_WBITS | 16) == b"".join(chunks)
    assert len(compressed) < 1.02 * len(gzip_codec.compress(b"".join(chunks))) + 20
