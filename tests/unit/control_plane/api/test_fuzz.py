"""For any bytes from a client, decoders and patches return an object or a 4xx status.

See tests/support/fuzzing.py for how many examples are tested.
"""

import base64
import json
import string
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.api import codec, errors, patch, protobuf, selectors
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.endpoints import negotiation, options
from control_plane.apiserver.filters import request_info
from control_plane.apiserver.registry import continue_tokens, selection
from tests.support.fuzzing import EXAMPLE, fuzzed, mutants_of, operations, values

POD = GroupVersionKind("", "v1", "Pod")
KINDS = (
    POD,
    GroupVersionKind("apps", "v1", "Deployment"),
    GroupVersionKind("", "v1", "Secret"),
    GroupVersionKind("apiextensions.k8s.io", "v1", "CustomResourceDefinition"),
    GroupVersionKind("authorization.k8s.io", "v1", "SubjectAccessReview"),
    GroupVersionKind("example.com", "v1", "Widget"),
)
mutants = mutants_of(EXAMPLE)


def call_allowing_4xx(call: Any, *arguments: Any, **kwargs: Any) -> Any:
    try:
        return call(*arguments, **kwargs)
    except errors.StatusError as error:
        # Upstream has no code for most of what a strategic merge cannot do.
        assert 400 <= error.code < 500 or (error.code == 500 and not error.reason), error
        json.dumps(error.status)
        return None


@fuzzed
@given(st.binary(max_size=200), st.sampled_from(KINDS), st.sampled_from([codec.JSON, codec.YAML]))
def test_fuzzed_body_bytes_decode_or_give_4xx(data: bytes, kind: GroupVersionKind, media: str) -> None:
    call_allowing_4xx(codec.decode, data, kind, content_type=media)


@fuzzed
@given(mutants, st.sampled_from(KINDS))
def test_wrongly_typed_objects_decode_or_give_4xx(obj: Any, kind: GroupVersionKind) -> None:
    decoded = call_allowing_4xx(codec.decode, json.dumps(obj).encode(), kind)
    if decoded is not None:
        # What was taken can be written in every form.
        codec.encode(decoded.obj)
        if protobuf.supports_kind(kind):
            round_tripped = call_allowing_4xx(protobuf.decode, protobuf.encode(decoded.obj), kind)
            assert round_tripped is not None


@fuzzed
@given(st.text(alphabet=string.printable + "é\u2028", max_size=80), st.sampled_from(KINDS))
def test_fuzzed_yaml_decodes_or_gives_4xx(text: str, kind: GroupVersionKind) -> None:
    call_allowing_4xx(codec.decode, text.encode(), kind, content_type=codec.YAML)


@pytest.mark.parametrize(
    "body",
    [
        b"[" * 200_000,
        b'{"metadata":' * 50_000,
        b'{"spec":' + b"[" * 5000 + b"]" * 5000 + b"}",
        b'{"metadata":{"annotations":{"a":"' + b"\\u0000" * 1000 + b'"}}}',
        b'{"spec":{"terminationGracePeriodSeconds":' + b"9" * 5000 + b"}}",
        b'{"spec":{"terminationGracePeriodSeconds":1e999999}}',
        b'{"spec":{"terminationGracePeriodSeconds":-0.0}}',
        b'{"metadata":{"name":"\xff\xfe"}}',
        b'{"metadata":{"name":"\\ud800"}}',
        b'{"metadata":{"name":"a","name":"b"},"metadata":{}}',
        b'{"spec":{"containers":[{"resources":{"limits":{"cpu":"' + b"9" * 4000 + b'"}}}]}}',
        b'{"spec":{"containers":[{"resources":{"limits":{"cpu":"1e' + b"9" * 9 + b'"}}}]}}',
        b"\xef\xbb\xbf{}",
        b"",
        b"null",
        b"NaN",
    ],
    ids=lambda body: repr(body[:40]),
)
@pytest.mark.parametrize("media", [codec.JSON, codec.YAML])
def test_pathological_bodies_decode_or_give_4xx(body: bytes, media: str) -> None:
    for kind in KINDS:
        call_allowing_4xx(codec.decode, body, kind, content_type=media)


def test_nulls_in_lists_and_maps_decode_to_zero_values() -> None:
    body = {"metadata": {"labels": {"a": None}}, "spec": {"overhead": {"cpu": None}, "containers": [None]}}
    obj = codec.decode(json.dumps(body).encode(), POD).obj
    assert obj["metadata"]["labels"] == {"a": ""}
    assert obj["spec"] == {"overhead": {"cpu": "0"}, "containers": [{"name": "", "resources": {}}]}


def test_yaml_alias_bomb_is_rejected() -> None:
    lines = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9)]
    with pytest.raises(errors.StatusError):
        codec.decode("\n".join(lines).encode(), KINDS[-1], content_type=codec.YAML)


VALID = protobuf.encode(EXAMPLE)


@fuzzed
@given(st.binary(max_size=120), st.sampled_from(KINDS))
def test_fuzzed_protobuf_decodes_or_gives_4xx(data: bytes, kind: GroupVersionKind) -> None:
    call_allowing_4xx(protobuf.decode, data, kind)
    call_allowing_4xx(protobuf.decode, b"k8s\x00" + data, kind)
    call_allowing_4xx(protobuf.decode, protobuf.wrap_in_envelope(kind.api_version, kind.kind, data), kind)


@fuzzed
@given(
    st.lists(st.tuples(st.integers(4, len(VALID) - 1), st.integers(0, 255)), max_size=6), st.integers(0, 40)
)
def test_corrupted_protobuf_decodes_or_gives_4xx(changes: list[tuple[int, int]], cut: int) -> None:
    data = bytearray(VALID)
    for position, byte in changes:
        data[position] = byte
    decoded = call_allowing_4xx(protobuf.decode, bytes(data[: len(data) - cut]), POD)
    if decoded is not None:
        call_allowing_4xx(codec.check, decoded, POD)


def test_deeply_nested_protobuf_is_rejected() -> None:
    crd = GroupVersionKind("apiextensions.k8s.io", "v1", "CustomResourceDefinition")
    data = b""
    for _ in range(10_000):
        size = len(data)
        data = b"\xe2\x01" + _varint(size) + data  # JSONSchemaProps.not
    schema = b"\x0a" + _varint(len(data)) + data
    version = b"\x22" + _varint(len(schema)) + schema
    spec = b"\x3a" + _varint(len(version)) + version
    body = b"\x12" + _varint(len(spec)) + spec
    with pytest.raises(errors.StatusError) as raised:
        protobuf.decode(protobuf.wrap_in_envelope(crd.api_version, crd.kind, body), crd)
    assert raised.value.code == 400 and "nested too deeply" in raised.value.message


def _varint(value: int) -> bytes:
    result = b""
    while value > 127:
        result += bytes((value & 127 | 128,))
        value >>= 7
    return result + bytes((value,))


@fuzzed
@given(mutants, operations)
def test_fuzzed_json_patch_applies_or_gives_4xx(obj: Any, changes: Any) -> None:
    call_allowing_4xx(patch.apply_json_patch, obj, changes)


@fuzzed
@given(values, st.sampled_from(KINDS))
def test_fuzzed_merge_patch_applies_or_gives_4xx(change: Any, kind: GroupVersionKind) -> None:
    merged = call_allowing_4xx(patch.apply_merge_patch, EXAMPLE, change)
    if isinstance(merged, dict):
        call_allowing_4xx(codec.check, merged, POD)


@fuzzed
@given(mutants | values, st.sampled_from(KINDS[:4]))
def test_fuzzed_strategic_merge_patch_applies_or_gives_4xx(change: Any, kind: GroupVersionKind) -> None:
    merged = call_allowing_4xx(patch.apply_strategic_merge_patch, EXAMPLE, change, kind)
    if isinstance(merged, dict):
        call_allowing_4xx(codec.check, merged, kind)


_SELECTOR = st.text(alphabet="abz09!=<>,()\\ \t-_./in notexists\u00e9", max_size=30)


@fuzzed
@given(_SELECTOR | st.text(max_size=30))
def test_fuzzed_selector_is_rejected_or_round_trips(text: str) -> None:
    for parse in (selectors.parse_labels, selectors.parse_fields):
        try:
            parsed: Any = parse(text)
        except selectors.SelectorError:
            continue
        parsed.matches({"a": "b"})
        assert str(parse(str(parsed))) == str(parsed)


@fuzzed
@given(
    st.one_of(
        st.text(max_size=60),
        values.map(lambda value: base64.urlsafe_b64encode(json.dumps(value).encode()).decode()),
    )
)
def test_fuzzed_continue_token_decodes_or_gives_4xx(token: str) -> None:
    call_allowing_4xx(continue_tokens.decode_token, token, "/registry/pods/")


_PARAMETERS = (
    "limit",
    "continue",
    "resourceVersion",
    "resourceVersionMatch",
    "watch",
    "timeoutSeconds",
    "dryRun",
    "pretty",
    "sendInitialEvents",
    "allowWatchBookmarks",
    "fieldManager",
    "fieldValidation",
    "force",
    "labelSelector",
    "fieldSelector",
    "propagationPolicy",
    "gracePeriodSeconds",
    "orphanDependents",
    "includeObject",
)


@fuzzed
@given(st.dictionaries(st.sampled_from(_PARAMETERS), st.lists(st.text(max_size=12), min_size=1, max_size=3)))
def test_fuzzed_list_options_parse_or_give_4xx(query: dict[str, list[str]]) -> None:
    for parse in (options.parse_list_options, options.parse_watch_options):
        call_allowing_4xx(parse, query)
    call_allowing_4xx(options.parse_write_options, query, "PatchOptions")
    call_allowing_4xx(options.parse_delete_options, query, None)
    call_allowing_4xx(selection.parse_revision, query.get("resourceVersion", [""])[0])
    list_options = call_allowing_4xx(options.parse_list_options, query)
    if list_options is not None:
        call_allowing_4xx(selection.check_list_options, list_options)


@fuzzed
@given(st.text(alphabet=st.characters(max_codepoint=255), max_size=60))
def test_fuzzed_query_string_and_path_parse_or_give_4xx(text: str) -> None:
    query = call_allowing_4xx(request_info.parse_query, text)
    if query is not None:
        call_allowing_4xx(request_info.parse, "GET", f"/api/v1/{text}", query)


@fuzzed
@given(st.text(alphabet="aplicton/jsyv;=,.*q01TbeMdPrO g", max_size=60))
def test_fuzzed_accept_header_negotiates_or_gives_4xx(accept: str) -> None:
    for stream in (False, True):
        call_allowing_4xx(negotiation.negotiate, accept, False, True, stream)
    assert negotiation.status_media_type(accept)
