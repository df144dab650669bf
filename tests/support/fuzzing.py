"""Inputs for fuzz tests: Kubernetes-like JSON values, and objects with one invalid part."""

import os
from functools import cache
from typing import Any

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st

from control_plane.api import schema

#: FUZZ_EXAMPLES in the environment says how many examples each test tries.
EXAMPLES = int(os.environ.get("FUZZ_EXAMPLES", "150"))
fuzzed = settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
EXAMPLE: dict[str, Any] = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {
        "name": "p",
        "labels": {"a": "b"},
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "managedFields": [{"manager": "m", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}}],
    },
    "spec": {
        "containers": [
            {
                "name": "c",
                "image": "i",
                "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "env": [{"name": "A", "value": "b"}],
                "resources": {"limits": {"cpu": "100m", "memory": "1Gi"}},
                "livenessProbe": {"httpGet": {"path": "/", "port": "web"}},
            }
        ],
        "tolerations": [{"key": "k", "tolerationSeconds": 3}],
        "terminationGracePeriodSeconds": 30,
    },
}
_NAMES = (
    "metadata",
    "spec",
    "containers",
    "name",
    "$patch",
    "$retainKeys",
    "$setElementOrder/containers",
    "$deleteFromPrimitiveList/finalizers",
    "labels",
    "ports",
    "containerPort",
    "",
    "é",
    "a/b~c",
)
scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**70), 2**70),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(max_size=12),
    st.sampled_from(["delete", "replace", "merge", "1Gi", "-", "0", "2026-01-01T00:00:00Z", "/wA=", "\x00"]),
)
values = st.recursive(
    scalars,
    lambda children: st.one_of(
        st.lists(children, max_size=4),
        st.dictionaries(st.one_of(st.sampled_from(_NAMES), st.text(max_size=8)), children, max_size=4),
    ),
    max_leaves=20,
)
pointers = st.lists(
    st.one_of(
        st.sampled_from(["metadata", "spec", "containers", "0", "1", "-", "labels", "a", "~0", "~1", "~2"]),
        st.text(max_size=6),
    ),
    max_size=5,
).map(lambda parts: "".join(f"/{part}" for part in parts))
operations = st.lists(
    st.one_of(
        st.fixed_dictionaries(
            {"op": st.sampled_from(["add", "remove", "replace", "move", "copy", "test", "merge"])},
            optional={"path": pointers, "from": pointers, "value": values},
        ),
        values,
    ),
    max_size=6,
)


def all_paths(value: Any, path: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    paths = [path]
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, child in items:
        paths += all_paths(child, (*path, key))
    return paths


def replace_at_path(value: Any, path: tuple[Any, ...], new: Any) -> Any:
    if not path:
        return new
    copy = dict(value) if isinstance(value, dict) else list(value)
    copy[path[0]] = replace_at_path(value[path[0]], path[1:], new)
    return copy


def mutants_of(example: Any) -> st.SearchStrategy[Any]:
    """The example with one of its values replaced."""
    return st.tuples(st.sampled_from(all_paths(example)), values).map(
        lambda pair: replace_at_path(example, *pair)
    )


_TEXTS = (
    "",
    "a",
    "A",
    "a.b",
    "a/b",
    "-",
    "*",
    "1Gi",
    "10.0.0.1",
    "::1",
    "10.0.0.0/8",
    "Always",
    "None",
    "TCP",
    "https://x:1/a",
    "RuntimeDefault",
    "In",
    "Exists",
    "ReadWriteOnce",
    "Equal",
    "x" * 300,
    "\x00",
    "é",
    "@daily",
    "Etc/UTC",
    "self.x > 1",
    "\u00b2",
    "9" * 30,
    "*/\u00b2 * * * *",
    "Europe",
    "50%",
    "1-3,5",
    "IPv6",
    "Indexed",
    "FailJob",
    "RollingUpdate",
    "Never",
)
_NUMBERS = st.sampled_from([0, 1, -1, 2, 80, 65536, 2**31 - 1, -(2**31)])
_FORMS: dict[str, st.SearchStrategy[Any]] = {
    "string": st.sampled_from(_TEXTS),
    "int32": _NUMBERS,
    "int64": _NUMBERS | st.sampled_from([2**63 - 1, -(2**63)]),
    "bool": st.booleans(),
    "double": st.floats(allow_nan=False, allow_infinity=False) | _NUMBERS,
    "bytes": st.sampled_from(["", "AA==", "YQ=="]),
    "time": st.sampled_from(["2026-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "9999-12-31T23:59:59Z"]),
    "micro_time": st.sampled_from(["2026-01-01T00:00:00.000001Z", "0001-01-01T00:00:00.000000Z"]),
    "quantity": st.sampled_from(["0", "1", "-1", "100m", "1Gi", "1e3", "0.5", "9223372036854775807"]),
    "int_or_string": _NUMBERS | st.sampled_from(["", "web", "50%", "101%", "-1%"]),
    "any": values,
}


def values_of_type(type_: schema.Type, depth: int) -> st.SearchStrategy[Any]:
    """Values that decode as a type, whether or not they pass validation."""
    if type_.form == "object":
        return objects_of(type_.definition, depth - 1)
    if type_.form in ("list", "map"):
        assert type_.element is not None
        children = values_of_type(type_.element, depth)
        if type_.form == "list":
            return st.lists(children, max_size=2)
        return st.dictionaries(
            st.sampled_from(["a", "cpu", "kubernetes.io/a", "", "pods"]), children, max_size=2
        )
    return _FORMS[type_.form]


@cache
def objects_of(definition_name: str, depth: int) -> st.SearchStrategy[Any]:
    """Objects of a schema with some of its fields: usually the required ones, sometimes others."""
    if depth <= 0 or definition_name in schema.SCHEMA_UNIONS:
        return st.just({})
    fields = {
        name: st.deferred(lambda field=field: values_of_type(field.type, depth))  # type: ignore[misc]
        for name, field in schema.fields_of_definition(definition_name).items()
        if name not in ("apiVersion", "kind", "status", "managedFields")
    }
    required = set(schema.required_fields(definition_name)) | {"spec"}

    @st.composite
    def draw_object(draw: st.DrawFn) -> Any:
        rarity = draw(st.integers(0, 7))
        selected = [
            name
            for name in fields
            if (name in required and draw(st.integers(0, 9)) > 0) or draw(st.integers(0, 9)) < rarity
        ]
        return {name: draw(fields[name]) for name in selected}

    return draw_object()
