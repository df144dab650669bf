"""The native encoder gives the bytes of the Python encoder, which takes over whenever it cannot."""

import base64
import inspect
import itertools
import json
import logging
import os
import random
import subprocess
import sys
from concurrent import futures
from typing import Any

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from control_plane.api import (
    field_tags,
    protobuf,
    protobuf_encoder,
    protobuf_native,
    protobuf_table,
    protobuf_transcoder,
    schema,
    scheme,
)
from control_plane.apiserver.storage import value
from tests.support import fuzzing, native_encoder, typed_objects
from tests.support.dataset import Dataset

POD, CONFIG_MAP = "io.k8s.api.core.v1.Pod", "io.k8s.api.core.v1.ConfigMap"
RESOURCES = [resource for resource in scheme.RESOURCES if protobuf.supports_kind(resource.gvk)]
to_json = msgspec.json.encode


@pytest.fixture(scope="module")
def library():
    return protobuf_native.Library(native_encoder.library_path())


def table_of(definition: str, only_field: str = "") -> protobuf_native.Table:
    return protobuf_native.compile_table(protobuf_transcoder.top_level_layout(definition, only_field))


def convert_scalar(library, form: str, text: bytes) -> bytes | None:
    layout = protobuf_table.Layout((protobuf_table.Row(300, "a", schema.Type(form, "")),), {})
    return library.transcode(protobuf_native.compile_table(layout), b'{"a":%b}' % text)


def encode_scalar(form: str, item: Any) -> bytes:
    return b"" if item is None else protobuf_encoder.field_encoder(300, schema.Type(form, ""), False)(item)


@pytest.mark.parametrize("resource", RESOURCES, ids=lambda resource: resource.kind)
def test_random_objects_of_every_kind_get_the_bytes_of_the_python_encoder(library, resource):
    definition, rng = schema.definition_of(resource.gvk), random.Random(resource.kind)
    encode = protobuf_encoder.message_encoder(definition)
    for only_field in ("", "metadata"):
        table = table_of(definition, only_field)
        fallback = protobuf_transcoder.python_transcoder(
            protobuf_transcoder.top_level_layout(definition, only_field)
        )
        for _ in range(40 if resource.kind in ("Pod", "CustomResourceDefinition") else 4):
            obj = typed_objects.random_value(schema.type_of(definition), rng)
            expected = encode({only_field: obj.get(only_field)} if only_field else obj)
            assert library.transcode(table, to_json(obj)) == fallback(to_json(obj)) == expected


def test_realistic_objects_are_never_left_to_python(library):
    tables = {}
    for obj in Dataset(scale=0.01).objects():
        group, _, version = obj["apiVersion"].rpartition("/")
        if definition := schema.definition_of((group, version, obj["kind"])):
            table = tables[definition] = tables.get(definition) or table_of(definition)
            text = value.encode(obj)
            expected = protobuf_encoder.message_encoder(definition)(msgspec.json.decode(text))
            assert library.transcode(table, text) == expected
    assert POD in tables


INT64 = st.integers(-(2**63), 2**63 - 1)
SCALARS = {
    "string": st.text(),
    "int64": INT64,
    "bool": st.booleans(),
    "double": INT64 | st.integers(-(10**14), 10**14).map(lambda number: number / 1000),
    "bytes": st.binary().map(lambda data: base64.b64encode(data).decode()),
    "time": st.datetimes().map(lambda moment: f"{moment.isoformat(timespec='seconds')}Z"),
    "micro_time": st.datetimes().map(lambda moment: f"{moment.isoformat(timespec='microseconds')}Z"),
    "quantity": st.text(),
    "int_or_string": st.integers(-(2**31), 2**31 - 1) | st.text(),
    "any": fuzzing.values,
}


@pytest.mark.parametrize("form", SCALARS)
@fuzzing.fuzzed
@given(data=st.data())
def test_scalar_gets_the_bytes_of_the_python_encoder(library, form, data):
    item = data.draw(SCALARS[form])
    assert convert_scalar(library, form, to_json(item)) == encode_scalar(form, item)


@fuzzing.fuzzed
@given(st.floats(allow_nan=False, allow_infinity=False) | st.integers(-(2**70), 2**70))
@example(-0.0)
@example(0.1 + 0.2)
@example(2**64 + 1)
def test_double_is_exact_or_declined(library, number):
    assert convert_scalar(library, "double", to_json(number)) in (None, encode_scalar("double", number))


@fuzzing.fuzzed
@given(st.text(st.characters(max_codepoint=0xFFFF, exclude_categories=["Cs"])))
def test_escapes_of_other_json_writers_are_decoded(library, item):
    text = json.dumps(item).replace("/", "\\/").encode()
    assert convert_scalar(library, "string", text) == encode_scalar("string", item)


def test_end_of_embedded_json_is_found_wherever_escapes_and_brackets_fall_in_a_block(library):
    table, encode = table_of(schema.OBJECT_META), protobuf_encoder.message_encoder(schema.OBJECT_META)
    for pieces in itertools.product(("\\", '"', "]", "{", "a"), repeat=3):
        for offset in range(40, 70):
            fields = {"x" * offset: ["".join(pieces), {}, [[]]]}
            obj = {"managedFields": [{"fieldsV1": fields, "manager": "]}" * 70}]}
            assert library.transcode(table, to_json(obj)) == encode(obj)


@pytest.mark.parametrize("size", [127, 128, 16383, 16384, 131068, 131069, 2**21 - 1, 2**21])
def test_lengths_at_the_limits_of_varints_and_of_the_buffer(library, size):
    item = "x" * size
    assert convert_scalar(library, "string", to_json(item)) == encode_scalar("string", item)


@pytest.mark.parametrize(
    "time", ["2023-02-29T00:00:00Z", "1900-02-29T00:00:00Z", "0000-01-01T00:00:00Z", "2023-01-01T00:00:60Z"]
)
def test_impossible_time_is_declined(library, time):
    assert convert_scalar(library, "time", to_json(time)) is None


def test_every_truncation_of_an_object_is_declined(library):
    table, text = table_of(POD), to_json(fuzzing.EXAMPLE)
    assert {library.transcode(table, text[:size]) for size in range(len(text))} == {None}


@pytest.mark.parametrize("opening", [b'{"not":', b'{"items":', b'{"allOf":[', b'{"properties":{"a":'])
def test_recursion_is_bounded(library, opening):
    closing = b"]}" if b"[" in opening else b"}" * opening.count(b"{")
    table, encode = (
        table_of(schema.JSON_SCHEMA_PROPS),
        protobuf_encoder.message_encoder(schema.JSON_SCHEMA_PROPS),
    )
    text = opening * 100 + b"{}" + closing * 100
    assert library.transcode(table, text) == encode(msgspec.json.decode(text))
    assert library.transcode(table, opening * 300_000 + b"{}" + closing * 300_000) is None


def test_inlined_structs_of_every_message_fit_into_the_bit_mask():
    counts = [
        sum(flags == field_tags.INLINE for _, flags in fields.values())
        for fields in field_tags.protobuf_field_numbers().values()
    ]
    assert 0 < max(counts) <= 32


def test_metadata_is_converted_without_reading_what_follows_it(library):
    table, head = table_of(CONFIG_MAP, "metadata"), b'{"metadata":{"name":"a"}'
    assert library.transcode(table, head + b",not read") == b"\x0a\x03\x0a\x01a"


def test_threads_do_not_share_an_output_buffer(library):
    table, encode = table_of(CONFIG_MAP), protobuf_encoder.message_encoder(CONFIG_MAP)

    def count_correct_results(letter: str) -> int:
        # The JSON is large enough to release the GIL, and the message small enough for the buffer.
        obj = {"data": {"a": letter * 100_000}, "unknown": letter * 100_000}
        text, expected = to_json(obj), encode(obj)
        return sum(library.transcode(table, text) == expected for _ in range(300))

    with futures.ThreadPoolExecutor(4) as pool:
        assert list(pool.map(count_correct_results, "abcd")) == [300] * 4


@pytest.fixture
def transcoder_with(monkeypatch, caplog):
    """Returns a function that makes a ConfigMap transcoder as a process with that library would."""

    def build(path):
        monkeypatch.setenv(protobuf_native.LIBRARY_VARIABLE, str(path))
        monkeypatch.setattr(protobuf_native, "load_library", protobuf_native.load_library.__wrapped__)
        with caplog.at_level(logging.INFO):
            return inspect.unwrap(protobuf_transcoder.message_transcoder)(CONFIG_MAP)

    return build


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(b'{"data": {"a": "b"}}', id="whitespace"),
        pytest.param(b'{"d\\u0061ta":{"a":"b"}}', id="escaped-key"),
        pytest.param(b'{"data":{"a":"\\ud83d\\ude00"}}', id="surrogate-pair"),
        pytest.param(b'{"binaryData":{"a":"YWJj\\nZA=="}}', id="base64-with-line-break"),
        pytest.param(b'{"metadata":{"creationTimestamp":"2026-01-01T02:00:00+02:00"}}', id="time-offset"),
        pytest.param(b'{"metadata":{"managedFields":[{"fieldsV1":"%b"}]}}' % (b"<" * 50_000), id="growth"),
    ],
)
def test_python_converts_what_the_native_encoder_declines(library, transcoder_with, text):
    assert library.transcode(table_of(CONFIG_MAP), text) is None
    expected = protobuf_encoder.message_encoder(CONFIG_MAP)(msgspec.json.decode(text))
    assert transcoder_with(native_encoder.library_path())(text) == expected


def test_python_encoder_is_not_called_for_an_ordinary_object(transcoder_with, monkeypatch):
    monkeypatch.setattr(protobuf_transcoder, "python_transcoder", lambda _: pytest.fail)
    assert transcoder_with(native_encoder.library_path())(b'{"immutable":true}') == b"\x20\x01"


@pytest.mark.parametrize("problem", ["missing", "empty", "other-architecture", "other-library"])
def test_unusable_library_is_logged_and_python_takes_over(transcoder_with, tmp_path, caplog, problem):
    path, data = tmp_path / "library.so", native_encoder.library_path().read_bytes()
    contents = {
        "empty": b"",
        "other-architecture": data[:18] + b"\xf3\x00" + data[20:],  # The ELF header names RISC-V.
        "other-library": data.replace(b"transcode", b"something"),
    }
    if problem in contents:
        path.write_bytes(contents[problem])
    assert transcoder_with(path)(b'{"immutable":true}') == b"\x20\x01"
    [record] = caplog.records
    assert record.levelname == "WARNING" and f"{path} cannot be loaded" in record.message


@pytest.mark.parametrize("size", [40, 1000, 5000, -1])
def test_truncated_library_is_not_loaded(tmp_path, size):
    """The loader would end the process with SIGBUS, so this runs in another one."""
    path = tmp_path / "library.so"
    path.write_bytes(native_encoder.library_path().read_bytes()[:size])
    code = "from control_plane.api import protobuf_native; print(protobuf_native.load_library())"
    environment = os.environ | {protobuf_native.LIBRARY_VARIABLE: str(path)}
    result = subprocess.run(
        [sys.executable, "-c", code], env=environment, capture_output=True, text=True, timeout=120
    )
    assert (result.returncode, result.stdout) == (0, "None\n")
    assert f"{path} cannot be loaded: the file is incomplete" in result.stderr


def test_installation_without_the_library_says_so_without_a_warning(transcoder_with, caplog):
    assert transcoder_with("")(b'{"immutable":true}') == b"\x20\x01"
    [record] = caplog.records
    assert record.levelname == "INFO" and "no native encoder" in record.message
