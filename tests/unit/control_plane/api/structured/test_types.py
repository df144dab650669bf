"""The field sets of values, their differences, and how applied configurations merge into them.

The expected values are the results of upstream's structured-merge-diff for the same inputs.
"""

import tracemalloc
from typing import Any

import pytest

from control_plane.api import meta
from control_plane.api.structured import schema, types

POD = meta.GroupVersionKind("", "v1", "Pod")
PORT = {
    "type": "object",
    "properties": {"port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}},
}
ITEM = {
    "type": "object",
    "properties": {
        "name": {"type": "string"},
        "value": {"type": "integer"},
        "ports": {
            "type": "array",
            "items": PORT,
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["port", "protocol"],
        },
    },
}
SCHEMA = {
    "type": "object",
    "properties": {
        "text": {"type": "string"},
        "number": {"type": "integer"},
        "flag": {"type": "boolean"},
        "either": {"x-kubernetes-int-or-string": True},
        "set": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
        "list": {"type": "array", "items": {"type": "string"}},
        "items": {
            "type": "array",
            "items": ITEM,
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"],
        },
        "whole": {
            "type": "object",
            "properties": {"x": {"type": "string"}},
            "x-kubernetes-map-type": "atomic",
        },
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
    },
}
OF = schema.from_openapi(SCHEMA, root=False)


@pytest.mark.parametrize(
    ("config", "fields"),
    [
        pytest.param({"text": "a", "number": 1}, {"f:text": {}, "f:number": {}}, id="scalars"),
        pytest.param({"number": None}, {"f:number": {}}, id="null"),
        pytest.param({"labels": {}, "items": [], "list": []}, {"f:labels": {}, "f:list": {}}, id="empty"),
        pytest.param({"labels": {"b": "", "a": ""}}, {"f:labels": {"f:b": {}, "f:a": {}}}, id="map"),
        pytest.param({"whole": {"x": "1"}, "list": ["a"]}, {"f:whole": {}, "f:list": {}}, id="atomic"),
        pytest.param({"set": ["b", "<"]}, {"f:set": {'v:"b"': {}, 'v:"\\u003c"': {}}}, id="set"),
        pytest.param(
            {"items": [{"name": "a", "ports": [{"port": 1}]}]},
            {
                "f:items": {
                    'k:{"name":"a"}': {
                        ".": {},
                        "f:name": {},
                        "f:ports": {'k:{"port":1,"protocol":"TCP"}': {".": {}, "f:port": {}}},
                    }
                }
            },
            id="defaulted-key",
        ),
        pytest.param(
            {"free": {"a": {"b": 1, "c": [1]}, "d": {}}},
            {"f:free": {"f:a": {".": {}, "f:b": {}, "f:c": {}}, "f:d": {}}},
            id="free-form",
        ),
    ],
)
def test_apply_configuration_yields_its_field_set(config: Any, fields: Any) -> None:
    assert OF.to_field_set(config, False) == fields
    assert OF.to_field_set(config, False, strict=True) == fields


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        pytest.param({"other": 1}, ".other: field not declared in schema", id="undeclared"),
        pytest.param(
            {"text": 1}, ".text: expected string, got &value.valueUnstructured{Value:1}", id="string"
        ),
        pytest.param({"number": "1"}, ".number: expected numeric (int or float), got string", id="number"),
        pytest.param({"flag": 1}, ".flag: expected boolean, got &{1}", id="boolean"),
        pytest.param({"labels": ["a"]}, ".labels: expected map, got &{[a]}", id="map"),
        pytest.param({"list": {"a": 1}}, ".list: expected list, got &{map[a:1]}", id="list"),
        pytest.param({"set": ["a", "a"]}, '.set: duplicate entries for key [="a"]', id="duplicate"),
        pytest.param(
            {"items": [{"name": "a"}, {"name": "a"}]},
            '.items: duplicate entries for key [name="a"]',
            id="same-key",
        ),
        pytest.param(
            {"items": [{"value": 1}]},
            '.items: element 0: associative list with keys has an element that omits key field "name" (and '
            "doesn't have default value)",
            id="no-key",
        ),
        pytest.param({"whole": {"y": ""}}, ".whole.y: field not declared in schema", id="in-atomic"),
        pytest.param(
            {"text": 1, "flag": "x"},
            "errors:\n  .text: expected string, got &value.valueUnstructured{Value:1}\n"
            "  .flag: expected boolean, got &{x}",
            id="several",
        ),
    ],
)
def test_schema_mismatch_is_reported_with_upstream_message(config: Any, problem: str) -> None:
    with pytest.raises(types.SchemaMismatchError):
        OF.to_field_set(config, False, strict=True)
    problems: list[str] = []
    OF.check(config, "", problems)
    assert str(types.TypeMismatchError(problems)) == problem


LABELS = {"f:labels": {".": {}, "f:a": {}}}
A = {"f:set": {'v:"a"': {}}}


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        pytest.param({"text": "a"}, {"text": "b"}, (None, {"f:text": {}}, None), id="modified"),
        pytest.param({}, {"labels": {"a": ""}}, (LABELS, None, None), id="added"),
        pytest.param({"labels": {"a": ""}}, {}, (None, None, LABELS), id="removed"),
        pytest.param(
            {"free": {"a": 1}},
            {"free": {"a": True}},
            (None, {"f:free": {"f:a": {}}}, None),
            id="1-is-not-true",
        ),
        pytest.param({"list": ["a"]}, {"list": ["b"]}, (None, {"f:list": {}}, None), id="atomic"),
        pytest.param({"set": ["a", "b"]}, {"set": ["b"]}, (None, None, A), id="set"),
        pytest.param({"set": ["a", "a"]}, {"set": ["a"]}, (A, None, A), id="no-longer-twice"),
        pytest.param({"set": ["b", "a"]}, {"set": ["a", "b"]}, (None, None, None), id="order"),
    ],
)
def test_compare_returns_changed_field_sets(old: Any, new: Any, expected: Any) -> None:
    assert tuple(OF.compare(old, new)) == expected


@pytest.mark.parametrize("other", ["text", 1, ["a"]])
def test_schemaless_value_that_changes_its_form_is_modified_with_the_fields_of_its_map(other: Any) -> None:
    as_map, as_other = {"free": {"a": {"b": 1}}}, {"free": {"a": other}}
    value, fields = {"f:free": {"f:a": {}}}, {"f:free": {"f:a": {"f:b": {}}}}
    assert tuple(OF.compare(as_other, as_map)) == (fields, value, None)
    assert tuple(OF.compare(as_map, as_other)) == (None, value, fields)


@pytest.mark.parametrize(
    ("live", "config", "merged"),
    [
        pytest.param({"text": "a", "number": 1}, {"text": "b"}, {"text": "b", "number": 1}, id="scalar"),
        pytest.param(
            {"labels": {"a": "1"}}, {"labels": {"b": "2"}}, {"labels": {"a": "1", "b": "2"}}, id="map"
        ),
        pytest.param({"labels": {"a": "1"}}, {"labels": None}, {"labels": {"a": "1"}}, id="null-map"),
        pytest.param({"whole": {"x": "1"}}, {"whole": {}}, {"whole": {}}, id="atomic"),
        pytest.param(
            {"set": ["a", "b", "c"]}, {"set": ["c", "a", "d"]}, {"set": ["b", "c", "a", "d"]}, id="set-order"
        ),
        pytest.param(
            {"items": [{"name": "a", "value": 1}, {"name": "b", "value": 2}]},
            {"items": [{"name": "c"}, {"name": "b", "value": 3}]},
            {"items": [{"name": "a", "value": 1}, {"name": "c"}, {"name": "b", "value": 3}]},
            id="list-map",
        ),
    ],
)
def test_apply_configuration_is_merged_into_live_value(live: Any, config: Any, merged: Any) -> None:
    assert OF.merge(live, config) == merged


def test_noop_merge_returns_live_value_itself() -> None:
    live = {"items": [{"name": "a", "value": 1}], "labels": {"a": "1"}, "list": ["x"], "free": {"a": [1]}}
    config = {"items": [{"name": "a"}], "labels": {"a": "1"}, "list": ["x"], "free": {"a": [1]}}
    assert OF.merge(live, config) is live


def test_field_set_is_removed_from_value() -> None:
    live = {
        "items": [{"name": "a", "value": 1}, {"name": "b", "value": 2}],
        "labels": {"a": "", "b": ""},
        "text": "",
    }
    fields = {
        "f:items": {'k:{"name":"a"}': {}, 'k:{"name":"b"}': {"f:value": {}}},
        "f:labels": {"f:a": {}},
        "f:text": {},
    }
    assert OF.remove_fields(live, fields) == {"items": [{"name": "b"}], "labels": {"b": ""}}


def test_created_pod_has_same_managed_fields_as_upstream() -> None:
    pod_type = schema.builtin_type(POD)
    assert pod_type is not None
    port = {"containerPort": 80, "protocol": "TCP"}
    container = {"name": "c", "image": "i", "ports": [port], "resources": {}}
    volume = {"name": "v", "emptyDir": {}}
    pod = {"spec": {"containers": [container], "nodeSelector": {"a": "b"}, "volumes": [volume]}}
    # What every Go struct has is there before: spec and containers are no members, volumes are.
    assert pod_type.compare({}, pod).added == {
        "f:spec": {
            "f:containers": {
                'k:{"name":"c"}': {
                    ".": {},
                    "f:name": {},
                    "f:image": {},
                    "f:ports": {
                        ".": {},
                        'k:{"containerPort":80,"protocol":"TCP"}': {
                            ".": {},
                            "f:containerPort": {},
                            "f:protocol": {},
                        },
                    },
                    "f:resources": {},
                }
            },
            "f:nodeSelector": {},
            "f:volumes": {".": {}, 'k:{"name":"v"}': {".": {}, "f:name": {}, "f:emptyDir": {}}},
        }
    }


def test_managed_fields_collapse_when_schema_type_becomes_atomic() -> None:
    fields = {"f:whole": {"f:x": {}, ".": {}}, "f:list": {'v:"a"': {}}, "f:labels": {"f:a": {}}}
    assert OF.reconcile_field_set(fields) == {"f:whole": {}, "f:list": {}, "f:labels": {"f:a": {}}}
    unchanged = {"f:whole": {}, "f:labels": {"f:a": {}}}
    assert OF.reconcile_field_set(unchanged) is unchanged


def test_label_field_set_is_independent_of_earlier_calls() -> None:
    pod = schema.builtin_type(POD)
    for keys in (["b", "a"], ["a", "b"], ["a"], ["b", "a"]):
        added = pod.added_field_set({"metadata": {"labels": dict.fromkeys(keys, keys[0])}})
        assert added["f:metadata"]["f:labels"] == {".": {}, **{f"f:{key}": {} for key in keys}}


def test_field_set_cache_stays_small_for_large_values() -> None:
    pod = schema.builtin_type(POD)
    pod.added_field_set({"metadata": {"labels": {"a": ""}}, "spec": {"nodeSelector": {"a": ""}}})
    tracemalloc.start()
    try:
        for number in range(60):
            name = f"{number}{'x' * 100_000}"
            pod.added_field_set(
                {"metadata": {"labels": {name: ""}}, "spec": {"containers": [{"name": name}]}}
            )
        assert tracemalloc.get_traced_memory()[0] < 3_000_000
    finally:
        tracemalloc.stop()
