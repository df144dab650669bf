"""Fuzz targets for request bodies and for the small languages in them."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from control_plane.api import codec, errors, patch, protobuf, quantity, selectors, yamlscalar
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.endpoints import patch_body
from control_plane.lib.cel import errors as cel_errors
from control_plane.lib.cel import types
from control_plane.lib.cel.environment import Environment
from tests.support.fuzzing import EXAMPLE

POD = GroupVersionKind("", "v1", "Pod")
WIDGET = GroupVersionKind("example.com", "v1", "Widget")
_CEL = Environment.kubernetes_base_environment().extend({"x": types.DYN, "s": types.STRING}, bindings=True)
_TAGS = ("int", "float", "bool", "null", "binary", "timestamp")


@contextlib.contextmanager
def _allow_rejection() -> Iterator[None]:
    try:
        yield
    except errors.StatusError as error:
        # Upstream responds to most strategic merge errors with 500 and no reason.
        assert 400 <= error.code < 500 or (error.code == 500 and not error.reason), error
        codec.encode(error.status)


def fuzz_protobuf(data: bytes) -> None:
    """What is accepted can be written as JSON and as protobuf."""
    with _allow_rejection():
        decoded = protobuf.decode(data, POD)
        kind = GroupVersionKind(*decoded["apiVersion"].rpartition("/")[::2], decoded["kind"])
        obj = codec.check(decoded, kind).obj
        codec.encode(obj)
        protobuf.encode(obj)
    with _allow_rejection():
        codec.encode(protobuf.decode(protobuf.wrap_in_envelope("v1", "Pod", data), POD))


def fuzz_yaml(data: bytes) -> None:
    """The input as one scalar with each tag, and as a request body."""
    for tag in (None, *(f"tag:yaml.org,2002:{name}" for name in _TAGS)):
        with contextlib.suppress(ValueError):
            yamlscalar.to_json_key(yamlscalar.resolve_scalar(tag, data.decode(errors="replace")))
    with _allow_rejection():
        body = b"apiVersion: example.com/v1\nkind: Widget\n" + data
        codec.encode(codec.decode(body, WIDGET, content_type=codec.YAML).obj)


def fuzz_cel(data: bytes) -> None:
    try:
        program = _CEL.compile(data.decode(errors="replace"))
    except cel_errors.CompileError as error:
        str(error).encode()
        return
    assert program.cost_estimate.min >= 0
    program.run({"x": {"a": [1, 2.5, "b", None], "m": {"k": True}}, "s": "text"}, limit=2000)


def fuzz_selector(data: bytes) -> None:
    """A selector survives being printed and parsed again."""
    for parse in (selectors.parse_labels, selectors.parse_fields):
        try:
            parsed = parse(data.decode(errors="replace"))
        except selectors.SelectorError:
            continue
        labels = {"a": "b", "n": "3"}
        assert parse(str(parsed)).matches(labels) == parsed.matches(labels)


def fuzz_quantity(data: bytes) -> None:
    """The canonical form can be parsed again and has the same value."""
    text = data.decode(errors="replace")
    try:
        amount, canonical = quantity.parse(text), quantity.canonicalize(text)
    except ValueError as error:
        assert str(error) in (quantity.FORMAT_ERROR, quantity.NUMERIC_ERROR, quantity.SUFFIX_ERROR), error
        return
    assert quantity.parse(canonical) == amount
    quantity.milli_value(text)
    quantity.add(text, "1n")


def fuzz_patches(data: bytes) -> None:
    """The input as each type of patch. None of them may modify the original, which caches share."""
    before = codec.encode(EXAMPLE)
    for media in (patch.JSON_PATCH, patch.MERGE_PATCH, patch.STRATEGIC_MERGE_PATCH):
        with _allow_rejection():
            document = patch_body.decode(data)
            if media == patch.JSON_PATCH:
                patch_body.check_json_patch_operations(document)
                result = patch.apply_json_patch(EXAMPLE, document)
            elif media == patch.MERGE_PATCH:
                patch_body.check_merge_patch_is_object(document, media)
                result = patch.apply_merge_patch(EXAMPLE, document)
            else:
                patch_body.check_merge_patch_is_object(document, media)
                result = patch.apply_strategic_merge_patch(EXAMPLE, document, POD)
            patch_body.strict_decoding_errors(media, data, document)
            if isinstance(result, dict):
                codec.encode(codec.check(result, POD).obj)
    assert codec.encode(EXAMPLE) == before


def protobuf_seeds() -> list[bytes]:
    schema = {"type": "object", "default": {"a": 1}, "maximum": 1.5, "items": {"enum": [1, "a"]}}
    schema["additionalProperties"] = True
    objects = [
        EXAMPLE,
        {"apiVersion": "v1", "kind": "Secret", "data": {"a": "YQ=="}},
        {"apiVersion": "v1", "kind": "Service", "spec": {"ports": [{"port": 1, "targetPort": "web"}]}},
        {"apiVersion": "apps/v1", "kind": "ControllerRevision", "data": {"a": [1]}, "revision": 1},
        {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"managedFields": [{"fieldsV1": {"f:spec": {}}}]},
            "spec": {"renewTime": "2026-01-01T00:00:00.000001Z"},
        },
        {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]},
        },
    ]
    return [*map(protobuf.encode, objects), protobuf.encode_bare_message(EXAMPLE, POD)]


def yaml_seeds() -> list[bytes]:
    return [
        *(b"0x1F", b"-1_000.5e+3", b"0o17", b".inf", b"2026-01-01T00:00:00Z", b"YQ==", b"~"),
        b"a: &x {1.5: yes, 0b1: !!float 2, ? [k]: v}\n",
        b"a: &x {b: !!binary YQ==}\nc:\n  <<: [*x]\n  d: |\n    e\n"
        b'  f: "\\u00e9\\x41"\n  f: [1e3, null]\n---\n',
    ]


def cel_seeds() -> list[bytes]:
    cases = json.loads((Path(__file__).parents[1] / "unit/control_plane/lib/cel/language.json").read_text())
    libraries = (
        "quantity('1.5Gi').add(1).asApproximateFloat() > 1.0",
        "url('https://a:1/b?c=d').getQuery().size() == 1",
        "cidr('10.0.0.0/8').containsIP(ip('10.0.0.1')) && isIP('::1')",
        "semver('1.2.3-a+b').compareTo(semver('v1', true))",
        "'%s %.2f %x %e'.format([x, 1.5, 'a', 2.0]).split(' ', 2).join('-').substring(1, 3)",
        "timestamp('2026-01-01T00:00:00Z').getHours('+01:00') + duration('1h2.5s').getSeconds()",
        "cel.bind(v, x.?a.orValue([]), v.slice(0, 1).flatten().distinct() + lists.range(3).sort())",
        "format.dns1123Label().validate(s).hasValue() || s.findAll('[a-z]', 2).isSorted()",
    )
    return [text.encode() for text in (*(case["expression"] for case in cases), *libraries)]


def selector_seeds() -> list[bytes]:
    return [b"a=b,example.com/c!=d,!e,f", b"a in (b,,c), n notin (),n>1,n<5", rb"spec.a==b\,c\=\\,d!="]


def quantity_seeds() -> list[bytes]:
    return [b"500m", b"1.5Gi", b"-1e3", b"+.1E-9", b"9223372036854775807Ki", b"12345678901234567890.5n"]


def patch_seeds() -> list[bytes]:
    container = {"name": EXAMPLE["spec"]["containers"][0]["name"], "ports": [{"containerPort": 80}]}
    documents = [
        [
            {"op": "add", "path": "/spec/containers/-", "value": {"name": "n"}},
            {"op": "copy", "from": "/spec/containers/0", "path": "/spec/containers/1"},
            {"op": "move", "from": "/metadata/labels/a", "path": "/metadata/labels/b~1c"},
            {"op": "replace", "path": "/metadata/name", "value": "q"},
            {"op": "test", "path": "/kind", "value": "Pod"},
            {"op": "remove", "path": "/spec/containers/-1"},
        ],
        {"metadata": {"labels": {"a": None}, "finalizers": ["a"], "$setElementOrder/finalizers": ["a"]}},
        {"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"], "labels": {"$patch": "replace"}}},
        {"spec": {"containers": [container], "$setElementOrder/containers": [{"name": container["name"]}]}},
        {"spec": {"containers": [{"name": container["name"], "$patch": "delete"}, {"$patch": "replace"}]}},
        {"spec": {"volumes": [{"name": "v", "$retainKeys": ["name", "emptyDir"], "emptyDir": {}}]}},
    ]
    return [json.dumps(document, separators=(",", ":")).encode() for document in documents]
