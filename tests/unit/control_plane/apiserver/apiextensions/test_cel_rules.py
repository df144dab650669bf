"""CEL validation rules in schemas: transition rules, ratcheting, messages and cost budgets."""

from typing import Any

import pytest

from control_plane.apiserver.apiextensions import cel_rules, evaluation


def rule(text: str, **extra: Any) -> list[dict[str, Any]]:
    return [{"rule": text, **extra}]


def compile_spec_rules(spec: dict[str, Any]) -> cel_rules.RuleSet:
    return cel_rules.compile_root_rules({"type": "object", "properties": {"spec": spec}})


def validation_errors(spec: dict[str, Any], new: Any, old: Any = None) -> list[str]:
    before = None if old is None else {"spec": old}
    return [str(error) for error in compile_spec_rules(spec).validate({"spec": new}, before)]


SMALL = {"type": "integer", "x-kubernetes-validations": rule("self < 5", message="too big")}
ITEM = {"type": "object", "properties": {"name": {"type": "string"}, "n": SMALL}}
KEYED = {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({}, "failed rule: self < 5"),
        ({"message": " stay small "}, "stay small"),
        ({"messageExpression": "'no'"}, "no"),
        ({"messageExpression": "''", "message": "instead"}, "instead"),
        ({"messageExpression": "['a'][3]", "message": "instead"}, "instead"),
    ],
)
def test_rule_message_prefers_message_expression_then_message(more: dict[str, Any], message: str) -> None:
    spec = {"type": "integer", "x-kubernetes-validations": rule("self < 5", **more)}
    assert validation_errors(spec, 6) == [f"spec: Invalid value: 6: {message}"]


@pytest.mark.parametrize(
    ("reason", "problem"),
    [
        ("FieldValueRequired", "spec.a: Required value: m"),
        ("FieldValueForbidden", "spec.a: Forbidden: m"),
        ("FieldValueInvalid", "spec.a: Invalid value: m"),
    ],
)
def test_cel_rule_reason_and_field_path_appear_in_field_error(reason: str, problem: str) -> None:
    checks = rule("false", message="m", reason=reason, fieldPath=".a")
    spec = {"type": "object", "properties": {"a": {"type": "string"}}, "x-kubernetes-validations": checks}
    assert validation_errors(spec, {}) == [problem]


def test_transition_rules_correlate_items_of_map_lists() -> None:
    item = {**ITEM, "x-kubernetes-validations": rule("self.n >= oldSelf.n", message="only up")}
    keyed = {"type": "array", "items": item, **KEYED}
    old = [{"name": "a", "n": 1}, {"name": "b", "n": 3}]
    new = [{"name": "b", "n": 2}, {"name": "c", "n": 0}, {"name": "a", "n": 1}]
    assert validation_errors(keyed, new, old) == ["spec[0]: Invalid value: only up"]
    assert validation_errors({"type": "array", "items": item}, new, old) == []


def test_optional_old_self_is_empty_on_create() -> None:
    checks = rule(
        "oldSelf.hasValue() ? self >= oldSelf.value() : self == 0", optionalOldSelf=True, message="m"
    )
    spec = {"type": "integer", "x-kubernetes-validations": checks}
    assert validation_errors(spec, 1) == ["spec: Invalid value: 1: m"]
    assert validation_errors(spec, 0) == []
    assert validation_errors(spec, 1, 2) == ["spec: Invalid value: 1: m"]


def test_ratcheting_turns_failures_on_unchanged_values_into_warnings() -> None:
    spec = {"type": "object", "properties": {"n": SMALL, "other": {"type": "string"}}}
    warned: list[str] = []
    token = evaluation.ratcheted_warnings.set(warned)
    try:
        assert validation_errors(spec, {"n": 9, "other": "x"}, {"n": 9}) == []
        assert warned == ["spec.n: Invalid value: 9: too big"]
        assert validation_errors(spec, {"n": 8}, {"n": 9}) == ["spec.n: Invalid value: 8: too big"]
    finally:
        evaluation.ratcheted_warnings.reset(token)


def test_ratcheting_in_atomic_list_requires_whole_list_unchanged() -> None:
    list_schema = {"type": "array", "items": ITEM}
    spec = {"type": "object", "properties": {"l": list_schema, "other": {"type": "string"}}}
    invalid = {"name": "a", "n": 9}
    assert validation_errors(spec, {"l": [invalid], "other": "x"}, {"l": [invalid]}) == []
    assert validation_errors(spec, {"l": [invalid, {"name": "b", "n": 1}]}, {"l": [invalid]}) == [
        "spec.l[0].n: Invalid value: 9: too big"
    ]
    keyed = {"type": "object", "properties": {"l": {**list_schema, **KEYED}}}
    assert validation_errors(keyed, {"l": [{"name": "b", "n": 1}, invalid]}, {"l": [invalid]}) == []


def test_cel_evaluation_errors_name_failing_rule() -> None:
    spec = {
        "type": "object",
        "properties": {"l": {"type": "array", "items": {"type": "integer"}}},
        "x-kubernetes-validations": rule("self.l[3] == 1"),
    }
    (problem,) = validation_errors(spec, {"l": []})
    assert problem.endswith("evaluating rule: self.l[3] == 1")
    int_or_string = {"x-kubernetes-int-or-string": True}
    mixed = {
        "type": "object",
        "properties": {"a": int_or_string},
        "x-kubernetes-validations": rule("self.a < 5"),
    }
    (problem,) = validation_errors(mixed, {"a": "x"})
    assert "call arguments did not match a supported operator, function or macro signature" in problem


def test_exceeding_cel_cost_budget_stops_with_one_error() -> None:
    checks = rule("self.all(x, self.exists_one(y, x == y))") * 3
    spec = {"type": "array", "items": {"type": "integer"}, "x-kubernetes-validations": checks}
    (problem,) = validation_errors(spec, list(range(2000)))
    assert "no further validation rules will be run due to call cost exceeds limit for rule" in problem
    compiled_rules = compile_spec_rules(spec)
    with pytest.raises(evaluation.TooExpensiveError):
        compiled_rules.validate({"spec": list(range(300))}, None, quick=True)
    assert compiled_rules.validate({"spec": list(range(300))}, None) == []


def test_cel_rules_are_enforced_during_concurrent_compilation(monkeypatch: pytest.MonkeyPatch) -> None:
    compiled_rules = compile_spec_rules(SMALL)
    concurrent: list[object] = []

    def interrupt(*arguments: Any) -> Any:
        monkeypatch.undo()
        concurrent.extend(compiled_rules.validate({"spec": 6}, None))
        return cel_rules.compile_rule(*arguments)

    monkeypatch.setattr(cel_rules, "compile_rule", interrupt)
    (problem,) = compiled_rules.validate({"spec": 6}, None)
    assert concurrent == [problem]


def test_byte_field_is_decoded_once_even_if_its_content_is_base64() -> None:
    spec = {"type": "string", "format": "byte", "x-kubernetes-validations": rule("self == b'YWJj'")}
    assert validation_errors(spec, "WVdKag==") == []


@pytest.mark.parametrize("text", ["self.limit.n == oldSelf.limit.n", "self.limit.n != 5"])
def test_rule_that_reads_a_stored_null_does_not_block_updates_of_other_fields(text: str) -> None:
    limit = {"type": "object", "properties": {"n": {"type": "integer", "nullable": True}}}
    properties = {"limit": limit, "name": {"type": "string"}}
    spec = {"type": "object", "properties": properties, "x-kubernetes-validations": rule(text)}
    stored = {"limit": {"n": None}}
    error = f'spec: Invalid value: "object": no such key: n evaluating rule: {text}'
    assert validation_errors(spec, stored, {"limit": {"n": None}}) == []
    assert validation_errors(spec, stored | {"name": "new"}, stored) == [error]
    assert validation_errors(spec, {"limit": {}}, {"limit": {}}) == [error]
