"""Compiles and evaluates the CEL rules in ``x-kubernetes-validations``.

Rules that use ``oldSelf`` only run where an old value can be correlated: by key in map lists, and never in
other lists. Failures on unchanged values are tolerated (ratcheting).

Source: kubernetes/apiextensions-apiserver pkg/apiserver/schema/cel (compilation.go, validation.go); KEP-2876,
KEP-4008.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from control_plane.api import errors
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import fieldpaths, schemas, value_validation
from control_plane.apiserver.apiextensions.evaluation import TooCostly, forgiven
from control_plane.lib.cel import errors as cel_errors
from control_plane.lib.cel import limits, types
from control_plane.lib.cel import schemas as cel_schemas
from control_plane.lib.cel import values as cel_values
from control_plane.lib.cel.environment import Environment, Program

OUT_OF_BUDGET = "validation failed due to running out of cost budget, no further validation rules will be run"
_NO_MORE = "no further validation rules will be run due to call cost exceeds limit for"
_OMITTED = ("object", "array")
#: The cost that may be evaluated on the event loop, which takes a few milliseconds.
_INLINE_COST_LIMIT = 20_000


#: Whether the nearest correlated ancestor is unchanged. Only called when a rule fails.
_Unchanged = Callable[[], bool]


def _changed() -> bool:
    return False


class _Stop(Exception):
    """The cost budget is exhausted, so evaluation ends with the errors found so far."""


class Compiled(NamedTuple):
    """A compiled rule or its compilation error. An empty rule is an error."""

    rule: Object
    program: Program | None
    error: str
    message: Program | None
    message_error: str
    uses_old: bool


def compile_rule(rule: Object, type_: types.Type) -> Compiled:
    text = (rule.get("rule") or "").strip()
    if not text:
        return Compiled(rule, None, "rule is not specified", None, "", False)
    old = types.optional_of(type_) if rule.get("optionalOldSelf") else type_
    environment = Environment.kubernetes().extend({"self": type_, "oldSelf": old}, sized_by=type_)
    try:
        program = environment.compile(rule["rule"], result=types.BOOL)
    except cel_errors.CompileError as error:
        detail = "cel expression must evaluate to a bool" if error.kind == "result" else str(error)
        return Compiled(rule, None, detail, None, "", False)
    message, problem = None, ""
    if (rule.get("messageExpression") or "").strip():
        try:
            message = environment.compile(rule["messageExpression"], result=types.STRING)
        except cel_errors.CompileError as error:
            if error.kind == "result":
                problem = "messageExpression must evaluate to a string"
            else:
                problem = f"messageExpression compilation failed: {error.detail}"
    uses_old = program.uses("oldSelf") or (message is not None and message.uses("oldSelf"))
    return Compiled(rule, program, "", message, problem, uses_old)


def compile_root(schema: Object) -> RuleSet:
    return RuleSet(_Node(schema, is_root=True))


def compile_inner(schema: Object) -> RuleSet:
    """Compiles the rules for a nested value, such as a default."""
    return RuleSet(_Node(schema, is_root=bool(schema.get(schemas.EMBEDDED))))


class RuleSet:
    """All rules of a schema."""

    def __init__(self, node: _Node) -> None:
        self._node = node

    def validate(self, new: Any, old: Any, path: str = "", *, quick: bool = False) -> list[FieldError]:
        """Evaluates the rules. ``old`` is None on creation.

        Raises: TooCostly if ``quick`` is set and evaluation would block the event loop.
        """
        run = _Run(_INLINE_COST_LIMIT if quick else limits.RUNTIME_CEL_COST_BUDGET, quick)
        with contextlib.suppress(_Stop):
            self._node.validate(
                run, new, old, path, value_validation.MISSING if old is None else old, _changed
            )
        return run.found


class _Run:
    """The remaining cost budget and the errors of one evaluation."""

    def __init__(self, budget: int, quick: bool) -> None:
        self.remaining = budget
        self.quick = quick
        self.found: list[FieldError] = []


def _has_rules(schema: Object) -> bool:
    return bool(schema.get(schemas.VALIDATIONS))


class _Node:
    """The rules of a schema node and its children, compiled on first use."""

    def __init__(self, schema: Object, *, is_root: bool) -> None:
        self.schema = schema
        self.is_root = is_root
        self.kind: str = schema.get("type") or ""
        self._rules: list[Compiled] | None = None
        self._convert: cel_schemas.Converter | None = None
        self.fields = {
            name: _Node(field, is_root=bool(field.get(schemas.EMBEDDED)))
            for name, field in schemas.properties(schema).items()
            if schemas.has_outside_junctors(field, _has_rules)
        }
        value, item = schemas.additional(schema), schemas.items(schema)
        self.value = _inner(value)
        self.item = _inner(item)
        self.keys: tuple[str, ...] = ()
        if schema.get(schemas.LIST_TYPE) == "map":
            self.keys = tuple(schema.get(schemas.LIST_MAP_KEYS) or ())

    def _compiled(self) -> list[Compiled]:
        if self._rules is None:
            compiled: list[Compiled] = []
            type_ = cel_schemas.from_schema(self.schema, is_resource_root=self.is_root)
            if type_ is not None:
                compiled = [compile_rule(rule, type_) for rule in self.schema[schemas.VALIDATIONS]]
                self._convert = cel_schemas.converter(type_)
            # Set last, because other threads use the rules and the converter as soon as this is set.
            self._rules = compiled
        return self._rules

    def validate(self, run: _Run, new: Any, old: Any, path: str, was: Any, ancestors: _Unchanged) -> None:
        """Evaluates the rules of this node and its children.

        ``old`` is for transition rules and ``was`` for ratcheting. Without a previous value, ``ancestors``
        decides.
        """
        if new is None:
            return
        if self.schema.get(schemas.VALIDATIONS):
            self._run(run, new, old, path, was, ancestors)
        if isinstance(new, dict):
            self._validate_map(run, new, old, path, was, ancestors)
        elif isinstance(new, list) and self.item is not None:
            before = value_validation.correlated(new, old, self.keys)
            inherited = ancestors if was is value_validation.MISSING else partial(schemas.same, new, was)
            for index, inner in enumerate(new):
                found = value_validation.MISSING if before is None else before[index]
                self.item.validate(
                    run,
                    inner,
                    None if found is value_validation.MISSING else found,
                    f"{path}[{index}]",
                    found if was is not value_validation.MISSING else value_validation.MISSING,
                    inherited,
                )

    def _validate_map(
        self, run: _Run, new: Object, old: Any, path: str, was: Any, ancestors: _Unchanged
    ) -> None:
        before: Mapping[str, Any] = old if isinstance(old, dict) else {}
        inherited: _Unchanged | None = ancestors if was is value_validation.MISSING else None
        for name, inner in new.items():
            node = self.fields.get(name)
            if node is not None:
                where = f"{path}.{name}" if path else name
            elif self.value is not None:
                node, where = self.value, f"{path}[{name}]"
            else:
                continue
            if inherited is None:
                inherited = partial(schemas.same, new, was)
            known = isinstance(was, dict) and name in was
            node.validate(
                run,
                inner,
                before.get(name),
                where,
                was[name] if known else value_validation.MISSING,
                inherited,
            )

    def _run(self, run: _Run, new: Any, old: Any, path: str, was: Any, ancestors: _Unchanged) -> None:
        if run.remaining <= 0:
            if run.quick:
                raise TooCostly
            run.found.append(self._invalid(path, OUT_OF_BUDGET))
            raise _Stop
        compiled = self._compiled()
        convert = self._convert
        seen = new if convert is None else convert(new)
        before = old if old is None or convert is None else convert(old)
        for rule in compiled:
            if rule.error:
                run.found.append(self._invalid(path, f"rule compile error: {rule.error}"))
                continue
            assert rule.program is not None
            optional = bool(rule.rule.get("optionalOldSelf"))
            if rule.uses_old and old is None and not optional:
                continue
            bindings: dict[str, Any] = {"self": seen}
            if optional:
                bindings["oldSelf"] = cel_values.NONE if old is None else cel_values.Optional(True, before)
            elif rule.uses_old:
                bindings["oldSelf"] = before
            if self._holds(run, rule, bindings, path):
                continue
            found = self._failure(run, rule, bindings, new, path)
            if rule.uses_old or not _ratchets(new, was, ancestors):
                run.found.append(found)
            else:
                warned = forgiven.get()
                if warned is not None:
                    warned.append(str(found))

    def _holds(self, run: _Run, rule: Compiled, bindings: Mapping[str, Any], path: str) -> bool:
        """Returns False if the rule evaluates to false. Evaluation errors are recorded here."""
        assert rule.program is not None
        most = min(run.remaining, limits.PER_CALL_LIMIT) if run.quick else limits.PER_CALL_LIMIT
        result, error, cost = rule.program.run(bindings, most)
        if run.quick and cost > run.remaining:
            raise TooCostly
        if error is None and cost <= run.remaining:
            run.remaining -= cost
            return result is True
        name = _rule_text(rule.rule)
        if isinstance(error, cel_errors.CostLimitExceeded):
            run.found.append(self._invalid(path, f"'{error}': {_NO_MORE} rule: {name}"))
            raise _Stop
        if cost > run.remaining:
            run.found.append(self._invalid(path, OUT_OF_BUDGET))
            raise _Stop
        run.remaining -= cost
        if str(error).startswith("no such overload"):
            detail = (
                f"'{error}': call arguments did not match a supported operator, function or macro "
                f"signature for rule: {name}"
            )
        else:
            detail = f"{error} evaluating rule: {name}"
        run.found.append(self._invalid(path, detail))
        return True

    def _invalid(self, path: str, detail: str) -> FieldError:
        return errors.field_invalid(path or "<nil>", self.kind, detail)

    def _failure(
        self, run: _Run, rule: Compiled, bindings: Mapping[str, Any], new: Any, path: str
    ) -> FieldError:
        detail = self._message(run, rule, bindings, path)
        where = path
        if rule.rule.get("fieldPath"):
            try:
                shown, _ = fieldpaths.resolve(rule.rule["fieldPath"], self.schema)
                where = (path + shown).removeprefix(".")
            except fieldpaths.BadFieldPath:
                where = path
        where = where or "<nil>"
        match rule.rule.get("reason"):
            case "FieldValueForbidden":
                return errors.field_forbidden(where, detail)
            case "FieldValueRequired":
                return errors.field_required(where, detail)
            case "FieldValueDuplicate":
                if self.kind in _OMITTED:
                    return FieldError("FieldValueDuplicate", where, "Duplicate value")
                return errors.field_duplicate(where, new)
        if self.kind in _OMITTED:
            return FieldError("FieldValueInvalid", where, f"Invalid value: {detail}")
        return errors.field_invalid(where, new, detail)

    def _message(self, run: _Run, rule: Compiled, bindings: Mapping[str, Any], path: str) -> str:
        if rule.message is not None:
            text, error, cost = rule.message.run(bindings)
            source = msgspec.json.encode(rule.rule["messageExpression"]).decode()
            if isinstance(error, cel_errors.CostLimitExceeded):
                run.found.append(self._invalid(path, f"{_NO_MORE} messageExpression: {source}"))
                raise _Stop
            if cost > run.remaining:
                if run.quick:
                    raise TooCostly
                detail = (
                    "messageExpression evaluation failed due to running out of cost budget, no further "
                    "validation rules will be run"
                )
                run.found.append(self._invalid(path, detail))
                raise _Stop
            run.remaining -= cost
            if error is None and isinstance(text, str):
                text = text.strip()
                fits = len(text.encode()) <= limits.MAX_EVALUATED_MESSAGE_EXPRESSION_SIZE_BYTES
                if text and fits and "\n" not in text:
                    return text
        if rule.rule.get("message"):
            return str(rule.rule["message"]).strip()
        return f"failed rule: {_rule_text(rule.rule)}"


def _inner(schema: Object | None) -> _Node | None:
    if schema is None or not schemas.has_outside_junctors(schema, _has_rules):
        return None
    return _Node(schema, is_root=bool(schema.get(schemas.EMBEDDED)))


def _ratchets(new: Any, was: Any, ancestors: _Unchanged) -> bool:
    if was is not value_validation.MISSING:
        return schemas.same(new, was)
    return ancestors()


def _rule_text(rule: Object) -> str:
    return str(rule.get("message") or rule.get("rule") or "").strip()
