"""Any JSON in a CRD or a custom resource results in success or a client error."""

import json
from datetime import UTC, datetime
from typing import Any

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from control_plane.api.errors import StatusError
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.apiextensions import conditions, crd_info, schemas, serving, strategy
from control_plane.apiserver.apiextensions.compiled import CompiledSchema
from control_plane.apiserver.apiextensions.crd_registry import validate
from control_plane.apiserver.registry.body_decoding import decode

KIND = GroupVersionKind("example.com", "v1", "Tab")
CRD = GroupVersionKind("apiextensions.k8s.io", "v1", "CustomResourceDefinition")

scalars = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(max_size=8)
)
names = st.sampled_from(["a", "b", "spec", "metadata", "kind", "name"]) | st.text(max_size=4)
values = st.recursive(
    scalars,
    lambda children: st.lists(children, max_size=4) | st.dictionaries(names, children, max_size=4),
    max_leaves=20,
)
types = st.sampled_from(["string", "integer", "number", "boolean", "array", "object"])
rules = st.sampled_from(["true", "self.a == 1", "has(self.a)", "self == oldSelf", "self.all(x, x > 1)", "("])
_EXTENSIONS: dict[str, st.SearchStrategy[Any]] = {
    schemas.PRESERVE: st.just(True),
    schemas.EMBEDDED: st.booleans(),
    schemas.INT_OR_STRING: st.booleans(),
    schemas.LIST_TYPE: st.sampled_from(["set", "map", "atomic"]),
    schemas.LIST_MAP_KEYS: st.lists(names, max_size=2),
    schemas.VALIDATIONS: st.lists(st.fixed_dictionaries({"rule": rules}), max_size=2),
}


def schema(children: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    return st.fixed_dictionaries(
        {"type": types},
        optional={
            "properties": st.dictionaries(names, children, max_size=3),
            "items": children,
            "additionalProperties": children | st.booleans(),
            "required": st.lists(names, max_size=2),
            "nullable": st.booleans(),
            "default": values,
            "enum": st.lists(scalars, max_size=3),
            "minimum": st.integers(-5, 5),
            "maxLength": st.integers(-1, 5),
            "multipleOf": st.floats(-1, 3, allow_nan=False),
            "pattern": st.sampled_from(["^a", "(", "[a-z]+$"]),
            "format": st.sampled_from(["date", "ipv4", "uuid", "int32", "uri", "email"]),
            "anyOf": st.lists(children, max_size=2),
            "allOf": st.lists(children, max_size=2),
            "oneOf": st.lists(children, max_size=2),
            "not": children,
            "uniqueItems": st.booleans(),
            **_EXTENSIONS,
        },
    )


schemas_ = st.recursive(st.fixed_dictionaries({"type": types}), schema, max_leaves=10)
relaxed = settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))


def compile_crd_schema(crd_schema: dict[str, Any]) -> CompiledSchema:
    root = {"type": "object", "properties": {"spec": crd_schema}}
    crd = {"spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": root}}]}}
    return CompiledSchema(lambda: json.dumps(crd).encode(), "v1")


@relaxed
@given(schemas_, values)
def test_arbitrary_custom_resource_is_accepted_or_cleanly_rejected(found: dict[str, Any], spec: Any) -> None:
    version = crd_info.Version(
        name="v1", served=True, storage=True, status=True, columns=(), selectable=("spec.a",), deprecation="",
        scale=crd_info.ScalePaths("spec.a", "status.a", "status.b"),
    )  # fmt: skip
    compiled_schema = compile_crd_schema(found)
    plan = strategy.build_strategy(version, compiled_schema)
    body = json.dumps(
        {"apiVersion": "example.com/v1", "kind": "Tab", "metadata": {"name": "x"}, "spec": spec}
    )
    try:
        obj = compiled_schema.decode(body.encode(), "application/json", KIND, check_duplicates=True).obj
    except StatusError as error:
        assert error.code == 400
        return
    compiled_schema.apply_defaults(obj)
    for problem in [*plan.validate(obj), *plan.validate_update(obj, {"metadata": {"name": "x"}, "spec": {}})]:
        str(problem)


@relaxed
@given(
    st.binary(max_size=64)
    | st.text(max_size=40).map(str.encode)
    | values.map(lambda v: json.dumps(v).encode())
)
def test_arbitrary_request_body_is_accepted_or_cleanly_rejected(data: bytes) -> None:
    for media in ("application/json", "application/yaml"):
        try:
            compile_crd_schema({"type": "object"}).decode(data, media, KIND, check_duplicates=True)
        except StatusError as error:
            assert error.code in (400, 415)


@relaxed
@given(schemas_, values)
def test_arbitrary_crd_is_accepted_or_cleanly_rejected(found: dict[str, Any], extra: Any) -> None:
    version = {
        "name": "v1", "served": True, "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": found}}},
        "subresources": {"status": {}},
    }  # fmt: skip
    names_ = {"plural": "tabs", "singular": "tab", "kind": "Tab", "listKind": "TabList"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names_, "versions": [version]}
    if isinstance(extra, dict):
        version.update({key: value for key, value in extra.items() if key not in version})
    body = {
        "apiVersion": CRD.api_version,
        "kind": CRD.kind,
        "metadata": {"name": "tabs.example.com"},
        "spec": spec,
        "status": {"storedVersions": ["v1"]},
    }
    try:
        obj = decode(json.dumps(body).encode(), "application/json", CRD)
        problems = validate(obj.obj)
    except StatusError as error:
        assert error.code == 400
        return
    for problem in problems:
        str(problem)
    if problems:
        return
    # What is taken can be served, and an object of it read.
    obj.obj["status"] = conditions.desired_status(obj.obj, [], datetime(2026, 1, 1, tzinfo=UTC))
    parsed = crd_info.parse(obj.obj)
    data = json.dumps(obj.obj).encode()
    normalize = serving.build_normalizer(parsed, {"v1": CompiledSchema(lambda: data, "v1")})
    normalize(
        {"apiVersion": "example.com/v1", "kind": "Tab", "metadata": {"name": "x"}, "spec": {"a": [None]}}
    )


def test_deeply_nested_custom_resource_is_rejected() -> None:
    deep = (
        b'{"apiVersion":"example.com/v1","kind":"Tab","metadata":{},"spec":' + b"[" * 900 + b"]" * 900 + b"}"
    )
    free = {schemas.PRESERVE: True}
    for body in (deep, deep.replace(b"[", b'{"a":').replace(b"{}}", b"1}")):
        try:
            obj = compile_crd_schema(free).decode(body, "application/json", KIND, check_duplicates=True).obj
        except StatusError as error:
            assert error.code == 400
        else:
            assert obj["kind"] == "Tab"
    level: dict[str, Any] = {"type": "object"}
    for _ in range(300):
        level = {"type": "object", "properties": {"a": level}}
    try:
        problems = validate({"metadata": {"name": "x"}, "spec": {"versions": [
            {"name": "v1", "storage": True, "schema": {"openAPIV3Schema": level}}]}})  # fmt: skip
    except StatusError as error:
        assert error.code == 400
    else:
        assert any("nested deeper" in str(problem) for problem in problems)
