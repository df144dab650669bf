"""The shortcuts for custom resources give the results of the plain code, for generated schemas and writes."""

import collections
import contextlib
import copy
import json
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.api import memo
from control_plane.api.errors import FieldError, StatusError
from control_plane.api.meta import GroupVersionKind
from control_plane.apiserver.apiextensions import (
    cel_rules,
    compiled,
    evaluation,
    listtypes,
    pruning,
    quick_validation,
    rule_cache,
    schemas,
    value_validation,
)
from control_plane.lib.cel import limits, program
from tests.unit.control_plane.apiserver.apiextensions.generated_resources import Generator, Schema

type Write = tuple[Any, Any]


def histories(count: int) -> Iterator[tuple[int, Schema, list[Write]]]:
    for seed in range(count):
        generator = Generator(seed)
        schema = generator.root_schema()
        yield seed, schema, generator.history(schema, 8)


def test_quick_validation_accepts_only_what_full_validation_accepts() -> None:
    outcomes: collections.Counter[tuple[bool, bool]] = collections.Counter()
    for seed, schema, writes in histories(600):
        is_valid = quick_validation.compile_root_predicate(schema)
        check = value_validation.compile_root_schema(schema)
        for new, old in writes:
            field_errors: list[FieldError] = []
            check(new, "", field_errors, value_validation.MISSING if old is None else old)
            outcomes[is_valid(new, old), not field_errors] += 1
            assert not outcomes[True, False], (seed, field_errors)
    assert outcomes[False, False] > 1000
    assert outcomes[True, True] > 10 * outcomes[False, True]


def test_quick_validation_does_not_ratchet_a_forbidden_field_of_a_changed_object() -> None:
    spec = {"type": "object", "properties": {"a": {"type": "integer"}}, "additionalProperties": False}
    is_valid = quick_validation.compile_root_predicate({"type": "object", "properties": {"spec": spec}})
    old = {"spec": {"a": 1, "z": 1}}
    assert is_valid({**old, "status": {}}, old)
    assert not is_valid({"spec": {"a": 2, "z": 1}}, old)


def test_object_is_reported_as_pruned_only_if_pruning_changes_nothing() -> None:
    outcomes: collections.Counter[bool] = collections.Counter()
    for seed, schema, writes in histories(600):
        is_pruned, prune = pruning.compile_root_predicate(schema), pruning.compile_root_pruner(schema)
        for new, _ in writes:
            pruned = copy.deepcopy(new)
            prune(pruned, "", [])
            assert is_pruned(new) == (pruned == new), seed
            outcomes[pruned == new] += 1
    assert min(outcomes[True], outcomes[False]) > 300


def test_duplicate_list_items_are_found_as_without_shortcuts(monkeypatch: pytest.MonkeyPatch) -> None:
    error_count = 0
    for seed, schema, writes in histories(300):
        if (check := listtypes.compile_list_type_validator(schema)) is None:
            continue
        for new, old in writes:
            new_errors: list[FieldError] = []
            old_errors: list[FieldError] = []
            with monkeypatch.context() as patch:
                patch.setattr(listtypes, "are_plainly_unique", lambda items, keys: False)
                check(new, "", new_errors)
                check(old, "", old_errors)
            expected = [] if old_errors else new_errors
            assert listtypes.find_new_duplicates(check, new, old) == expected, seed
            error_count += len(expected)
    assert error_count > 50


@pytest.mark.parametrize("keys", [None, ("port",)])
def test_numbers_of_a_long_list_are_not_hashed(keys: tuple[str, ...] | None) -> None:
    """Their hashes are predictable, so a client could choose ones that take quadratic time in a set."""

    class Number(float):
        def __hash__(self) -> int:
            pytest.fail("a number was hashed")

    items = ["text", *map(Number, range(1000))]
    assert not listtypes.are_plainly_unique([{"port": item} for item in items] if keys else items, keys)


@pytest.fixture
def evaluated_rules(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Records the source of each expression that runs."""
    sources: list[str] = []
    run = program.Program.run

    def record_and_run(self: program.Program, *arguments: Any) -> Any:
        sources.append(self.source)
        return run(self, *arguments)

    monkeypatch.setattr(program.Program, "run", record_and_run)
    return sources


def evaluate(node: cel_rules._Node, new: Any, old: Any, budget: int) -> tuple[list[str], list[str], int]:
    """Returns the errors, the warnings and the remaining cost budget."""
    run, warnings = cel_rules._Evaluation("", False), list[str]()
    run.remaining_budget = budget
    token = evaluation.ratcheted_warnings.set(warnings)
    with contextlib.suppress(cel_rules._CostBudgetExhausted):
        node.validate(run, new, old, "", value_validation.MISSING if old is None else old, lambda: False)
    evaluation.ratcheted_warnings.reset(token)
    return list(map(str, run.field_errors)), warnings, run.remaining_budget


def test_cached_cel_rules_give_the_same_errors_warnings_and_cost(evaluated_rules: list[str]) -> None:
    counts: collections.Counter[str] = collections.Counter()
    for seed, schema, writes in histories(150):
        cached, plain = cel_rules.compile_root_rules(schema)._root_node, cel_rules._Node(schema, is_root=True)
        for new, old in writes:
            cost = 10**7 - evaluate(plain, new, old, 10**7)[2]
            # The budget runs out at the last rule, just after it, or halfway.
            for budget in (10**7, cost - 1, cost, cost + 1, cost // 2):
                evaluated_rules.clear()
                field_errors, warnings, _ = expected = evaluate(plain, new, old, budget)
                counts.update(plain=len(evaluated_rules), errors=len(field_errors), warnings=len(warnings))
                evaluated_rules.clear()
                assert evaluate(cached, new, old, budget) == expected, seed
                counts.update(cached=len(evaluated_rules))
    assert min(counts.values()) > 500
    assert counts["cached"] < 0.8 * counts["plain"]


def spec_rules(*rules: str, **fields: Schema) -> cel_rules.RuleSet:
    properties = {"n": {"type": "integer"}, **fields}
    spec = {
        "type": "object",
        "properties": properties,
        schemas.VALIDATIONS: [{"rule": rule} for rule in rules],
    }
    return cel_rules.compile_root_rules({"type": "object", "properties": {"spec": spec}})


def test_status_update_evaluates_only_the_transition_rules_of_the_spec(evaluated_rules: list[str]) -> None:
    rules = spec_rules(
        "self.n >= oldSelf.n", name={"type": "string", schemas.VALIDATIONS: [{"rule": "self != ''"}]}
    )
    old = {"spec": {"n": 1, "name": "a"}}
    assert rules.validate(old, None) == []
    assert evaluated_rules == ["self != ''"]
    assert rules.validate({**old, "status": {}}, old) == []
    assert evaluated_rules == ["self != ''", "self.n >= oldSelf.n"]


def test_rule_added_to_a_crd_applies_to_values_that_passed_before() -> None:
    obj = {"spec": {"n": 1}}
    assert spec_rules("self.n > 0").validate(obj, None) == []
    assert len(spec_rules("self.n > 1").validate(obj, None)) == 1


def test_namespaces_share_no_cached_rule_results(evaluated_rules: list[str]) -> None:
    rules = spec_rules("self.n > 0")
    for namespace in "aabb":
        assert rules.validate({"metadata": {"namespace": namespace}, "spec": {"n": 1}}, None) == []
    assert len(evaluated_rules) == 2


def test_rule_cache_is_bounded_for_all_crds_together(monkeypatch: pytest.MonkeyPatch) -> None:
    costs: memo.Memo[bytes, int] = memo.Memo(10)
    monkeypatch.setattr(rule_cache, "_top_level_costs", costs)
    for number in range(25):
        spec_rules("true").validate({"spec": {"n": number, "text": "x" * 1000}}, None)
    assert 0 < len(costs) <= 10
    assert {len(key) for key in costs} == {32}


def test_cached_rules_count_against_the_budget_but_not_the_event_loop_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    numbers = {"type": "array", "items": {"type": "integer"}}
    rules = spec_rules("self.all.all(x, self.all.exists_one(y, x == y))", all=numbers)
    obj = {"spec": {"all": list(range(100))}}
    with pytest.raises(evaluation.TooExpensiveError):
        rules.validate(obj, None, quick=True)
    assert rules.validate(obj, None) == rules.validate(obj, obj, quick=True) == []
    monkeypatch.setattr(limits, "RUNTIME_CEL_COST_BUDGET", 1000)
    assert [cel_rules.OUT_OF_BUDGET in str(error) for error in rules.validate(obj, obj)] == [True]


def test_many_rules_without_cost_leave_the_event_loop() -> None:
    items = {"type": "array", "items": {"type": "integer", schemas.VALIDATIONS: [{"rule": "true"}] * 10}}
    with pytest.raises(evaluation.TooExpensiveError):
        spec_rules("true", items=items).validate({"spec": {"items": list(range(1000))}}, None, quick=True)


@pytest.mark.parametrize(
    "number",
    ["1", "1.0", "-0.0", "1.5", "1e2", "1E20", "1e21", "1e999", "9223372036854775807", "9223372036854775808"],
)
@pytest.mark.parametrize("text", ["", "1" * 19])
def test_numbers_are_normalized_alike_in_json_bodies_and_patch_results(number: str, text: str) -> None:
    kind = GroupVersionKind("example.com", "v1", "Tab")
    schema = compiled.CompiledSchema(lambda: b"{}", "v1", preserve_unknown=True)
    body = f'{{"apiVersion":"example.com/v1","kind":"Tab","text":"{text}","spec":[{number}]}}'
    outcomes = []
    for read in (
        lambda: schema.decode(body.encode(), "", kind, check_duplicates=True),
        lambda: schema.check(json.loads(body), kind),
    ):
        try:
            outcomes.append(repr(read().obj))
        except StatusError as error:
            outcomes.append(str(error.code))
    assert outcomes[0] == outcomes[1]


def test_schema_that_is_slow_three_times_is_validated_in_a_worker_for_a_minute() -> None:
    now = cpu_seconds = 0.0
    slow_runs = evaluation.SlowRuns(lambda: now, lambda: cpu_seconds)
    for seconds in (1, 0.001, 1, 0.001, 1):
        assert not slow_runs.needs_worker
        with slow_runs.measure():
            cpu_seconds += seconds
    assert slow_runs.needs_worker
    now = 61
    assert not slow_runs.needs_worker
