"""The limits on request bodies, and the work that grows with a client's input."""

import gc
import json
import random
import re
import sys
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import codec, errors, jsontext, limits, meta, nesting, patch, protobuf, selectors
from control_plane.api import protobuf_encoder as wire

POD = meta.GroupVersionKind("", "v1", "Pod")
CONFIG_MAP = meta.GroupVersionKind("", "v1", "ConfigMap")


def lines_run(work: Callable[[], object]) -> int:
    """The number of lines of Python that `work` executes."""
    count = 0

    def trace(frame: Any, event: str, argument: Any) -> Any:
        nonlocal count
        count += 1
        return trace

    previous = sys.gettrace()
    gc.collect()  # The finalizers of other tests' objects would count.
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count


def test_docs_list_every_request_limit_with_its_value() -> None:
    manual = (Path(__file__).parents[4] / "docs/limits.md").read_text()
    manual = manual.partition("\n## API server\n")[2].partition("\n## ")[0]
    units = {"": 1, " s": 1, " KiB": limits.KIB, " MiB": limits.MIB}
    rows = re.findall(
        r"^\|[^|]+\| ([\d,]+)( s| KiB| MiB|)(?: \|[^|]+)?<!--`([A-Z0-9_]+)`--> \|$", manual, re.MULTILINE
    )
    documented = {name: int(number.replace(",", "")) * units[unit] for number, unit, name in rows}
    table = {name: value for name, value in vars(limits).items() if name.isupper() and "_" in name}
    table["CONTAINERS"] = limits.CONTAINERS
    assert {name: documented.get(name) for name in table} == table


def random_value(rng: random.Random, depth: int) -> Any:
    text = "".join(rng.choices('{}[]"\\,:aé', k=rng.randrange(5)))
    if not depth or rng.random() < 0.2:
        return rng.choice((text, -1.5e30, True, None, 12))
    items = [random_value(rng, depth - 1) for _ in range(rng.randrange(4))]
    return items if rng.random() < 0.5 else {f"{text}{index}": item for index, item in enumerate(items)}


def shape_of(value: Any) -> tuple[int, int]:
    if not isinstance(value, (dict, list)):
        return 0, 0
    children = [shape_of(item) for item in (value.values() if isinstance(value, dict) else value)]
    return 1 + max((depth for depth, _ in children), default=0), 1 + sum(count for _, count in children)


def test_json_nesting_measure_ignores_string_contents() -> None:
    rng = random.Random(1)
    values = [random_value(rng, 6) for _ in range(1500)]
    for value in (*values, values):
        assert nesting.measure_shape(json.dumps(value).encode()) == shape_of(value)


def pod_with_depth(depth: int) -> meta.Object:
    fields: meta.Object = {}
    for _ in range(depth - 5):
        fields = {"f:a": fields}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"managedFields": [{"fieldsV1": fields}]}}


DECODERS: dict[str, Callable[[meta.Object], object]] = {
    "json": lambda obj: codec.decode(codec.encode(obj), POD),
    "yaml": lambda obj: codec.decode(codec.encode(obj), POD, content_type=codec.YAML),
    "protobuf": lambda obj: protobuf.decode(protobuf.encode(obj), POD),
}


@pytest.mark.parametrize("media", DECODERS)
def test_every_format_has_the_same_depth_limit(media: str) -> None:
    DECODERS[media](pod_with_depth(limits.NESTING_DEPTH))
    with pytest.raises(nesting.Exceeded, match="exceeded max depth"):
        DECODERS[media](pod_with_depth(limits.NESTING_DEPTH + 1))
    with nesting.with_increased_limits(nesting.Shape(300, 0)):
        DECODERS[media](pod_with_depth(300))


@pytest.mark.parametrize("media", DECODERS)
def test_every_format_limits_number_of_objects_and_arrays(media: str) -> None:
    containers = [{}] * (limits.CONTAINERS + 1)
    with pytest.raises(nesting.Exceeded) as raised:
        DECODERS[media]({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": containers}})
    assert raised.value.code == 413


def test_stored_protobuf_object_is_exempt_from_request_body_limits() -> None:
    stored = protobuf.wrap_in_envelope(
        "v1", "Pod", b"\x12" + wire.encode_length_delimited(b"\x12\x00" * (limits.CONTAINERS + 1))
    )
    assert len(protobuf.decode_stored(stored)["spec"]["containers"]) > limits.CONTAINERS


def test_brackets_in_json_strings_do_not_count_toward_nesting_limit() -> None:
    data = {"dashboard.json": '[{"a":' * 150_000}
    assert codec.decode(codec.encode({"data": data}), CONFIG_MAP).obj["data"] == data


@pytest.mark.parametrize(
    "anchored", ["x" * 200_000, "[" + "x" * 200_000 + "]", '"' + "\\0" * 40_000 + '"'], ids=len
)
def test_yaml_alias_expansion_counts_toward_byte_limit(anchored: str) -> None:
    def body(aliases: int) -> bytes:
        return f"a: &a {anchored}\nb: [{', '.join(['*a'] * aliases)}]".encode()

    codec.decode(body(10), CONFIG_MAP, content_type=codec.YAML)
    with pytest.raises(errors.StatusError, match="excessive aliasing"):
        codec.decode(body(90), CONFIG_MAP, content_type=codec.YAML)


def test_yaml_alias_expansion_counts_toward_depth_limit() -> None:
    body = f"a: &a {'[' * 200}{']' * 200}\nb: {'[' * 200}*a{']' * 200}".encode()
    with pytest.raises(nesting.Exceeded):
        codec.decode(body, CONFIG_MAP, content_type=codec.YAML)


@pytest.mark.parametrize(
    ("escaped", "decoded"),
    [
        (r"a\ud800b", "a\ufffdb"),
        (r"\uDC00", "\ufffd"),
        (r"\ud800\ud83d\ude00", "\ufffd\U0001f600"),
        (r"\\ud800\ud800", "\\ud800\ufffd"),
    ],
)
def test_a_lone_surrogate_becomes_the_replacement_character(escaped: str, decoded: str) -> None:
    obj = codec.decode(b'{"data":{"k":"%b"}}' % escaped.encode(), CONFIG_MAP).obj
    assert obj["data"] == {"k": decoded}


def test_truncated_json_error_is_detected_without_full_scan() -> None:
    start, tail = b'{"a":["' + b"x" * 20_000 + b'",', rb'{"k\"\u00e9\\" : [true,null, -1.5e+3,"\n"]}]}'
    for end in range(len(tail)):
        text = start + tail[:end]
        assert jsontext.truncation_error(text) in ("", jsontext.syntax_error(text)), tail[:end]

    def decode() -> None:
        with pytest.raises(errors.StatusError, match="unexpected end of JSON input"):
            codec.decode(b'{"spec":{"containers":[{"args":[' + b'"a",' * 100_000, POD)

    decode()
    assert lines_run(decode) < 1000


def test_duplicate_field_warnings_with_long_key_use_bounded_memory() -> None:
    duplicates = ",".join(['"a":0'] * 2000)
    body = f'{{"apiVersion":"x/v1","kind":"X","{"k" * 100_000}":{{{duplicates}}}}}'.encode()
    tracemalloc.start()
    try:
        codec.decode(body, meta.GroupVersionKind("x", "v1", "X"))
        assert tracemalloc.get_traced_memory()[1] < 20 * limits.MIB
    finally:
        tracemalloc.stop()


def test_validation_stops_after_too_many_errors() -> None:
    with pytest.raises(errors.StatusError, match="too many errors") as raised, errors.bounded_field_errors():
        for index in range(1_000_000):
            errors.field_required(f"spec.containers[{index}].name")
    assert len(raised.value.details["causes"]) == limits.REPORTED_ERRORS


@pytest.mark.parametrize("directive", [{"value": "new"}, {"$patch": "delete"}], ids=["merge", "delete"])
def test_strategic_merge_patch_runs_in_linear_time(directive: meta.Object) -> None:
    def work(count: int) -> int:
        def pod(extra: meta.Object) -> meta.Object:
            env = [{"name": f"E{index}", **extra} for index in range(count)]
            return {"spec": {"containers": [{"name": "c", "env": env}]}}

        return lines_run(
            lambda: patch.apply_strategic_merge_patch(pod({"value": "old"}), pod(directive), POD)
        )

    assert work(800) < 5 * work(200)


def test_long_selector_costs_no_more_to_match_than_short_one() -> None:
    def work(count: int) -> int:
        selector = selectors.parse_labels(",".join(f"k{index}!=v" for index in range(count)))
        return lines_run(lambda: selector.matches({"app": "web"}))

    assert work(2000) <= work(20)


def test_long_label_selector_matches_same_labels_as_short_equivalent() -> None:
    rng = random.Random(2)
    forms = ("{}={}", "{}!={}", "{} in ({},1)", "{} notin ({},2)", "{}", "!{}", "{}>{}", "{}<{}")
    padding = [f"pad{index}!=x" for index in range(20)]
    for _ in range(500):
        terms = [rng.choice(forms).format(rng.choice("ab"), rng.choice("123")) for _ in range(2)]
        short, long = (selectors.parse_labels(",".join(terms + extra)) for extra in ([], padding))
        for _ in range(8):
            labels = {key: rng.choice("123x") for key in rng.sample("abc", rng.randrange(4))}
            assert long.matches(labels) == short.matches(labels), (terms, labels)
