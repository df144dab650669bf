"""CEL types from schemas: names, JSON conversion and their effect on cost estimates."""

from typing import Any

import pytest

from control_plane.lib.cel import errors, schemas, types, values
from control_plane.lib.cel.environment import Budget, Environment

SCHEMA: dict[str, Any] = {
    "type": "object",
    "properties": {
        "replicas": {"type": "integer"},
        "ratio": {"type": "number"},
        "namespace": {"type": "string"},
        "a-b.c/d": {"type": "string"},
        "under__score": {"type": "string"},
        "when": {"type": "string", "format": "date-time"},
        "day": {"type": "string", "format": "date"},
        "lasts": {"type": "string", "format": "duration"},
        "data": {"type": "string", "format": "byte"},
        "port": {"x-kubernetes-int-or-string": True},
        "tags": {"type": "array", "items": {"type": "string", "maxLength": 8}, "maxItems": 10,
                 "x-kubernetes-list-type": "set"},
        "rules": {
            "type": "array",
            "items": {
                "type": "object",
                "properties": {"name": {"type": "string"}, "level": {"type": "integer"}},
            },
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"],
        },
        "labels": {"type": "object", "additionalProperties": {"type": "string"}},
        "anything": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
        "untyped": {"x-kubernetes-preserve-unknown-fields": True},
        "nested": {"type": "object", "x-kubernetes-embedded-resource": True},
    },
}  # fmt: skip
SELF: dict[str, Any] = {
    "metadata": {"name": "x"},
    "replicas": 3,
    "ratio": 2,
    "namespace": "n",
    "a-b.c/d": "v",
    "under__score": "u",
    "when": "2020-02-03T04:05:06Z",
    "day": "2020-02-03",
    "lasts": "1h",
    "data": "aGk=",
    "port": "http",
    "tags": ["a", "b"],
    "rules": [{"name": "one", "level": 1}, {"name": "two", "level": 2}],
    "labels": {"k": "v"},
    "nested": {"metadata": {"name": "inner"}, "kind": "K"},
}


def _environment(schema: dict[str, Any] = SCHEMA) -> Environment:
    type_ = schemas.from_schema(schema, is_resource_root=True)
    assert type_ is not None
    return Environment.kubernetes_base_environment().extend({"self": type_}, sized_by=type_)


@pytest.mark.parametrize(
    "expression",
    [
        "self.replicas + 1 == 4",
        "self.ratio * 1.5 == 3.0",
        "self.__namespace__ == 'n' && has(self.__namespace__)",
        "self.a__dash__b__dot__c__slash__d == 'v'",
        "self.under__underscores__score == 'u'",
        "self.when.getDayOfMonth() == 2 && self.when > timestamp('2020-01-01T00:00:00Z')",
        "self.day.getFullYear() == 2020",
        "self.lasts > duration('30m')",
        "self.data == b'hi'",
        "type(self.port) == string ? self.port == 'http' : false",
        "self.tags == ['b', 'a'] && self.tags + ['a', 'c'] == ['c', 'a', 'b']",
        "size(self.tags + ['c', 'c']) == 3",
        "self.rules + self.rules == self.rules",
        "self.labels.k == 'v' && 'k' in self.labels",
        "self.metadata.name == 'x' && self.nested.metadata.name == 'inner' && self.nested.kind == 'K'",
        "!has(self.metadata.generateName)",
    ],
)
def test_cel_values_are_typed_by_schema(expression: str) -> None:
    assert _environment().compile(expression, result=types.BOOL).evaluate({"self": SELF}) is True


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("self.untyped", "undefined field 'untyped'"),
        ("self.anything.x", "undefined field 'x'"),
        ("self.replicas == 'a'", "found no matching overload for '_==_' applied to '(int, string)'"),
        ("self.metadata.labels", "undefined field 'labels'"),
        ("self.namespace", "undefined field 'namespace'"),
    ],
)
def test_fields_not_in_schema_are_compile_errors(expression: str, message: str) -> None:
    with pytest.raises(errors.CompileError, match=message.replace("(", r"\(").replace(")", r"\)")):
        _environment().compile(expression)


def test_map_list_concatenation_merges_by_key() -> None:
    program = _environment().compile("self.rules + self.rules.map(r, r).filter(r, r.level > 1)")
    assert values.to_json(program.evaluate({"self": SELF})) == SELF["rules"]


def test_value_of_wrong_type_gives_evaluation_error() -> None:
    program = _environment().compile("self.tags.all(t, t.startsWith('a')) && self.when.getHours() == 1")
    for invalid in (None, 1, "x", [1], {"a": 1}):
        with pytest.raises(errors.EvaluationError):
            program.evaluate({"self": {"tags": invalid, "when": invalid}})


@pytest.mark.parametrize(
    ("properties", "expression", "most"),
    [
        pytest.param({"a": {"type": "string", "maxLength": 10}}, "self.a == 'abc'", 3, id="short-literal"),
        pytest.param({"a": {"type": "string", "maxLength": 10}}, "self.a == self.a", 8, id="max-length"),
        pytest.param(
            {"a": {"type": "string", "maxLength": 10}},
            "url(self.a).getHost().contains('a')",
            11,
            id="url-part",
        ),
        pytest.param({"a": {"type": "string"}}, "self.a == self.a", 314577, id="any-string"),
        pytest.param(
            {"a": {"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 10}}},
            "self.a.all(x, x == x)",
            93,
            id="max-items",
        ),
        pytest.param(
            {"a": {"type": "array", "items": {"type": "integer"}}},
            "self.a.all(x, x > 1)",
            7864318,
            id="any-list",
        ),
        pytest.param(
            {"a": {"type": "object", "maxProperties": 3, "additionalProperties": {"type": "integer"}}},
            "self.a.all(k, self.a[k] > 1)",
            27,
            id="map",
        ),
        pytest.param(
            {"a": {"type": "string", "enum": ["x", "yyyyyyyyyyyyyyyyyyyy"]}},
            "self.a.contains(self.a)",
            8,
            id="enum",
        ),
    ],
)
def test_cost_estimates_use_schema_limits(properties: dict[str, Any], expression: str, most: int) -> None:
    program = _environment({"type": "object", "properties": properties}).compile(expression)
    assert program.cost_estimate.max == most


def test_built_in_kinds_have_cel_types() -> None:
    deployment = schemas.from_definition("io.k8s.api.apps.v1.Deployment")
    assert deployment is not None
    environment = Environment.kubernetes_base_environment().extend({"object": deployment})
    environment.compile("object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'", result=types.BOOL)
    with pytest.raises(errors.CompileError, match="undefined field 'replicsa'"):
        environment.compile("object.spec.replicsa > 1")


@pytest.mark.parametrize(
    ("name", "identifier"),
    [("a", "a"), ("if", "__if__"), ("a__b", "a__underscores__b"), ("1a", None), ("a$", None), ("", None)],
)
def test_property_names_are_escaped_to_cel_identifiers(name: str, identifier: str | None) -> None:
    assert schemas.escape_property_name(name) == identifier


def test_evaluations_share_one_cost_budget() -> None:
    environment = Environment.kubernetes_base_environment().extend({"l": types.list_of(types.INT)})
    program = environment.compile("l.all(x, x < 0 || x >= 0)")
    budget = Budget(1_000)
    bindings = {"l": list(range(50))}
    program.evaluate(bindings, budget)
    assert 0 < budget.remaining < 700
    with pytest.raises(errors.BudgetExceeded, match="running out of cost budget"):
        for _ in range(5):
            program.evaluate(bindings, budget)


def test_single_evaluation_is_stopped_at_cost_limit() -> None:
    environment = Environment.kubernetes_base_environment().extend({"l": types.list_of(types.INT)})
    program = environment.compile("l.all(a, l.all(b, l.all(c, a + b + c >= 0))) || true")
    with pytest.raises(errors.CostLimitExceeded, match="operation cancelled: actual cost limit exceeded"):
        program.evaluate({"l": list(range(200))})


def test_lazy_bindings_are_evaluated_once_and_cache_errors() -> None:
    environment = Environment.kubernetes_base_environment().extend({"v": types.INT})
    calls: list[int] = []

    def failing_binding() -> int:
        calls.append(1)
        raise errors.EvaluationError("broken")

    lazy = values.Lazy(failing_binding)
    assert environment.compile("v > 1 || true").evaluate({"v": lazy}) is True
    with pytest.raises(errors.EvaluationError, match="broken"):
        environment.compile("v > 1").evaluate({"v": lazy})
    assert calls == [1]
    assert environment.compile("1 > 2").uses_variable("v") is False
