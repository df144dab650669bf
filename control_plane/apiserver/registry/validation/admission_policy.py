"""Validation of admission policies and their bindings; their expressions must compile.

Source: kubernetes/kubernetes pkg/apis/admissionregistration/validation/validation.go.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions, webhooks
from control_plane.apiserver.registry.validation.common import Found

if TYPE_CHECKING:
    from control_plane.lib.cel import admission
    from control_plane.lib.cel.types import Type

_MAX_ANNOTATIONS = 20
_MAX_ANNOTATION_EXPRESSION = 5 * 1024
_MAX_CONDITIONS = 64
_REASONS = ("Forbidden", "Invalid", "RequestEntityTooLarge")
_MUTABLE = ("*", "CONNECT", "CREATE", "UPDATE")
_ACTIONS = ("Audit", "Deny", "Warn")
_PATCH_TYPES = ("ApplyConfiguration", "JSONPatch")
_REINVOCATION = ("IfNeeded", "Never")
_IDENTIFIER = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")
_NOT_IDENTIFIERS = frozenset(
    ("true", "false", "null", "in", "as", "break", "const", "continue", "else", "for", "function", "if",
     "import", "let", "loop", "package", "namespace", "return", "var", "void", "while")
)  # fmt: skip


def _required(value: object, values: Sequence[str], path: str, found: Found) -> None:
    if value is None:
        found.append(errors.field_required(path))
    elif value not in values:
        found.append(errors.field_not_supported(path, value, values))


def _param_kind(kind: Object, path: str, found: Found) -> None:
    api_version, name = kind.get("apiVersion") or "", kind.get("kind") or ""
    if not api_version:
        found.append(errors.field_required(f"{path}.apiVersion"))
    elif api_version.count("/") > 1:
        text = f"unexpected GroupVersion string: {api_version}"
        found.append(errors.field_invalid(f"{path}.apiVersion", api_version, text))
    else:
        group, _, version = api_version.rpartition("/")
        if group and (problems := validation_names.is_dns1123_subdomain(group)):
            found.append(errors.field_invalid(f"{path}.apiVersion", group, ",".join(problems)))
        if not version:
            text = "version must be specified"
            found.append(errors.field_invalid(f"{path}.apiVersion", api_version, text))
        elif problems := validation_names.is_dns1035_label(version):
            found.append(errors.field_invalid(f"{path}.apiVersion", version, ",".join(problems)))
    if not name:
        found.append(errors.field_required(f"{path}.kind"))
    elif problems := validation_names.is_dns1035_label(name.lower()):
        text = "may have mixed case, but should otherwise match: " + ",".join(problems)
        found.append(errors.field_invalid(f"{path}.kind", name, text))


def _match_resources(resources: Object | None, path: str, found: Found) -> None:
    if resources is None:
        return
    _required(resources.get("matchPolicy"), ("Equivalent", "Exact"), f"{path}.matchPolicy", found)
    for name in ("namespaceSelector", "objectSelector"):
        if resources.get(name) is None:
            found.append(errors.field_required(f"{path}.{name}"))
        else:
            common.label_selector(resources[name], f"{path}.{name}", found)
    for field in ("resourceRules", "excludeResourceRules"):
        for index, rule in enumerate(resources.get(field) or ()):
            where = f"{path}.{field}[{index}]"
            seen: set[str] = set()
            for number, name in enumerate(rule.get("resourceNames") or ()):
                place = f"{where}.resourceNames[{number}]"
                for message in validation_names.is_path_segment_name(name):
                    found.append(errors.field_invalid(place, name, message))
                if name in seen:
                    found.append(errors.field_duplicate(place, name))
                seen.add(name)
            webhooks.rule_with_operations(rule, where, found)


def _mutable(resources: Object | None, path: str, found: Found) -> None:
    """Rejects operations that cannot be mutated, such as DELETE."""
    for rule in (resources or {}).get("resourceRules") or ():
        for operation in rule.get("operations") or ():
            if operation not in _MUTABLE:
                where = f"{path}.resourceRules.operations"
                found.append(errors.field_not_supported(where, operation, _MUTABLE))


class _Expressions:
    """Compiles the expressions of one policy, variables before those that use them."""

    def __init__(self, params: bool, mutation: bool, composed: bool, found: Found) -> None:
        from control_plane.lib.cel import admission, errors

        self.admission = admission
        self.error = errors.CompileError
        self.found = found
        self.mutation = mutation
        self.compiler = admission.compiler(params=params, mutation=mutation, composed=composed)
        self.conditions = admission.compiler(params=params)

    def check(self, path: str, source: str, compile_: Callable[[], object]) -> None:
        try:
            compile_()
        except self.error as error:
            self.found.append(errors.field_invalid(path, source, str(error)))

    def expression(
        self, path: str, source: str, result: tuple[Type, ...] | None, *, authorizer: bool = True
    ) -> None:
        self.check(path, source, lambda: self.compiler.compile(source, result, authorizer=authorizer))


def match_conditions(
    wanted: Sequence[Any], path: str, found: Found, compiler: admission.Compiler | None = None
) -> None:
    """Validates match conditions. The default ``compiler`` has no ``params`` variable."""
    from control_plane.lib.cel import admission
    from control_plane.lib.cel import errors as cel_errors

    compiler = compiler or admission.compiler(params=False)
    if len(wanted) > _MAX_CONDITIONS:
        found.append(errors.field_too_many(path, len(wanted), _MAX_CONDITIONS))
    names: set[str] = set()
    for index, condition in enumerate(wanted):
        where = f"{path}[{index}]"
        source = (condition.get("expression") or "").strip()
        if not source:
            found.append(errors.field_required(f"{where}.expression"))
        else:
            try:
                compiler.compile(source, admission.CONDITION)
            except cel_errors.CompileError as error:
                found.append(errors.field_invalid(f"{where}.expression", source, str(error)))
        name = condition.get("name") or ""
        if not name:
            found.append(errors.field_required(f"{where}.name"))
            continue
        for message in validation_names.is_qualified_name(name):
            found.append(errors.field_invalid(f"{where}.name", name, message))
        if name in names:
            found.append(errors.field_duplicate(f"{where}.name", name))
        names.add(name)


def _common(spec: Object, expressions: _Expressions, found: Found, same_conditions: bool) -> None:
    """Validates the fields that validating and mutating policies share."""
    _required(spec.get("failurePolicy"), ("Fail", "Ignore"), "spec.failurePolicy", found)
    if spec.get("paramKind") is not None:
        _param_kind(spec["paramKind"], "spec.paramKind", found)
    constraints = spec.get("matchConstraints")
    if constraints is None:
        found.append(errors.field_required("spec.matchConstraints"))
    else:
        _match_resources(constraints, "spec.matchConstraints", found)
        if not constraints.get("resourceRules"):
            found.append(errors.field_required("spec.matchConstraints.resourceRules"))
    if expressions.mutation:
        _mutable(constraints, "spec.matchConstraints", found)
    wanted = spec.get("matchConditions") or ()
    if wanted and not same_conditions:
        match_conditions(wanted, "spec.matchConditions", found, expressions.conditions)
    for index, variable in enumerate(spec.get("variables") or ()):
        _variable(variable, f"spec.variables[{index}]", expressions)


def _variable(variable: Object, path: str, expressions: _Expressions) -> None:
    found = expressions.found
    name, source = variable.get("name") or "", variable.get("expression") or ""
    if not name.strip():
        found.append(errors.field_required(f"{path}.name", "name is not specified"))
    elif not _IDENTIFIER.fullmatch(name) or name in _NOT_IDENTIFIERS:
        found.append(errors.field_invalid(f"{path}.name", name, "must be a valid CEL identifier"))
    if not source.strip():
        found.append(errors.field_required(f"{path}.expression", "expression is not specified"))
    else:
        expressions.check(f"{path}.expression", source, lambda: expressions.compiler.variable(name, source))


def _validation(validation: Object, path: str, expressions: _Expressions) -> None:
    found, admission = expressions.found, expressions.admission
    source = validation.get("expression") or ""
    if not source.strip():
        found.append(errors.field_required(f"{path}.expression", "expression is not specified"))
    else:
        expressions.expression(f"{path}.expression", source, admission.CONDITION)
    message_source = validation.get("messageExpression") or ""
    if message_source and not message_source.strip():
        text = "must be non-empty if specified"
        found.append(errors.field_invalid(f"{path}.messageExpression", message_source, text))
    elif message_source:
        where = f"{path}.messageExpression"
        expressions.expression(where, message_source, admission.MESSAGE, authorizer=False)
    message = validation.get("message") or ""
    if message and not message.strip():
        text = "must be non-empty if specified"
        found.append(errors.field_invalid(f"{path}.message", message, text))
    elif "\n" in message.strip() or "\r" in message.strip():
        text = "message must not contain line breaks"
        found.append(errors.field_invalid(f"{path}.message", message, text))
    reason = validation.get("reason")
    if reason is not None and reason not in _REASONS:
        found.append(errors.field_not_supported(f"{path}.reason", reason, _REASONS))


def _annotations(items: Sequence[Any], policy: str, expressions: _Expressions) -> None:
    found = expressions.found
    if len(items) > _MAX_ANNOTATIONS:
        text = f"must not have more than {_MAX_ANNOTATIONS} auditAnnotations"
        found.append(errors.field_invalid("spec.auditAnnotations", list(items), text))
    keys: set[str] = set()
    for index, item in enumerate(items):
        path = f"spec.auditAnnotations[{index}]"
        key, source = item.get("key") or "", item.get("valueExpression") or ""
        if policy:
            for message in validation_names.is_qualified_name(f"{policy}/{key}"):
                found.append(errors.field_invalid(f"{path}.key", f"{policy}/{key}", message))
        else:
            found.append(errors.field_invalid(f"{path}.key", key, "requires metadata.name be non-empty"))
        where, stripped = f"{path}.valueExpression", source.strip()
        if not stripped:
            found.append(errors.field_required(where, "valueExpression is not specified"))
        elif len(stripped.encode()) > _MAX_ANNOTATION_EXPRESSION:
            text = f"must not exceed {_MAX_ANNOTATION_EXPRESSION} bytes in length"
            found.append(errors.field_required(where, text))
        else:
            expressions.expression(where, stripped, expressions.admission.ANNOTATION)
        if key in keys:
            found.append(errors.field_duplicate(f"{path}.key", key))
        keys.add(key)


def validating_policy(obj: Object, old: Object | None = None) -> list[FieldError]:
    found: Found = []
    spec: Object = obj.get("spec") or {}
    expressions = _Expressions(spec.get("paramKind") is not None, False, bool(spec.get("variables")), found)
    _common(spec, expressions, found, _same_conditions(spec, old))
    validations, annotations = spec.get("validations") or (), spec.get("auditAnnotations") or ()
    if not validations and not annotations:
        text = "validations or auditAnnotations must contain at least one item"
        found.append(errors.field_required("spec.validations", text))
        found.append(errors.field_required("spec.auditAnnotations", text))
        return found
    for index, validation in enumerate(validations):
        _validation(validation, f"spec.validations[{index}]", expressions)
    _annotations(annotations, (obj.get("metadata") or {}).get("name") or "", expressions)
    return found


def status_update(new: Object, old: Object) -> list[FieldError]:
    found: Found = []
    conditions.conditions((new.get("status") or {}).get("conditions"), "status.conditions", found)
    return found


def mutating_policy(obj: Object, old: Object | None = None) -> list[FieldError]:
    found: Found = []
    spec: Object = obj.get("spec") or {}
    expressions = _Expressions(spec.get("paramKind") is not None, True, True, found)
    _common(spec, expressions, found, _same_conditions(spec, old))
    mutations = spec.get("mutations") or ()
    if not mutations:
        text = "mutations must contain at least one item"
        found.append(errors.field_required("spec.mutations", text))
    for index, mutation in enumerate(mutations):
        _mutation(mutation, f"spec.mutations[{index}]", expressions)
    policy = spec.get("reinvocationPolicy")
    if not policy:
        found.append(errors.field_required("spec.reinvocationPolicy"))
    elif policy not in _REINVOCATION:
        found.append(errors.field_not_supported("spec.reinvocationPolicy", policy, _REINVOCATION))
    return found


def _mutation(mutation: Object, path: str, expressions: _Expressions) -> None:
    found, admission = expressions.found, expressions.admission
    kind = mutation.get("patchType") or ""
    fields = {"ApplyConfiguration": "applyConfiguration", "JSONPatch": "jsonPatch"}
    if not kind:
        found.append(errors.field_required(f"{path}.patchType"))
        return
    if kind not in fields:
        found.append(errors.field_not_supported(f"{path}.patchType", kind, _PATCH_TYPES))
        return
    results = {"ApplyConfiguration": admission.APPLY_CONFIGURATION, "JSONPatch": admission.JSON_PATCH}
    where = f"{path}.{fields[kind]}"
    if mutation.get(fields[kind]) is None:
        found.append(errors.field_required(where, f"must be specified when patchType is {kind}"))
    elif source := (mutation[fields[kind]].get("expression") or "").strip():
        expressions.expression(f"{where}.expression", source, results[kind])
    else:
        found.append(errors.field_required(f"{where}.expression"))
    for other, field in fields.items():
        if other != kind and mutation.get(field) is not None:
            text = f"must not be specified when patchType is {kind}"
            found.append(errors.field_invalid(f"{path}.{field}", f"{{{field}}}", text))


def _same_conditions(spec: Object, old: Object | None) -> bool:
    """Whether the match conditions are unchanged and so need no validation."""
    if old is None:
        return False
    before: Object = old.get("spec") or {}
    return all(spec.get(field) == before.get(field) for field in ("paramKind", "matchConditions"))


def _param_ref(ref: Object, path: str, found: Found) -> None:
    name, selector = ref.get("name") or "", ref.get("selector")
    exclusive = "name and selector are mutually exclusive"
    if name:
        for message in validation_names.is_path_segment_name(name):
            found.append(errors.field_invalid(f"{path}.name", name, message))
        if selector is not None:
            found.append(errors.field_forbidden(f"{path}.name", exclusive))
    if selector is not None:
        common.label_selector(selector, f"{path}.selector", found)
        if name:
            found.append(errors.field_forbidden(f"{path}.selector", exclusive))
    if not name and selector is None:
        found.append(errors.field_required(path, "one of name or selector must be specified"))
    action = ref.get("parameterNotFoundAction")
    if not action:
        found.append(errors.field_required(f"{path}.parameterNotFoundAction"))
    elif action not in ("Deny", "Allow"):
        where = f"{path}.parameterNotFoundAction"
        found.append(errors.field_not_supported(where, action, ("Deny", "Allow")))


def _actions(actions: Sequence[Any], path: str, found: Found) -> None:
    seen: set[str] = set()
    for index, action in enumerate(actions):
        if action not in _ACTIONS:
            found.append(errors.field_not_supported(f"{path}[{index}]", action, _ACTIONS))
        if action in seen:
            found.append(errors.field_duplicate(f"{path}[{index}]", action))
        seen.add(action)
    if {"Deny", "Warn"} <= seen:
        text = (
            "must not contain both Deny and Warn (repeating the same validation failure information in the "
            "API response and headers serves no purpose)"
        )
        found.append(errors.field_invalid(path, list(actions), text))
    if not seen:
        found.append(errors.field_required(path, "at least one validation action is required"))


def _binding(obj: Object, validating: bool) -> list[FieldError]:
    found: Found = []
    spec: Object = obj.get("spec") or {}
    policy = spec.get("policyName") or ""
    if not policy:
        found.append(errors.field_required("spec.policyName"))
    else:
        for message in validation_names.is_dns1123_subdomain(policy):
            found.append(errors.field_invalid("spec.policyName", policy, message))
    if spec.get("paramRef") is not None:
        _param_ref(spec["paramRef"], "spec.paramRef", found)
    _match_resources(spec.get("matchResources"), "spec.matchResources", found)
    if validating:
        _actions(spec.get("validationActions") or (), "spec.validationActions", found)
    else:
        _mutable(spec.get("matchResources"), "spec.matchResources", found)
    return found


def validating_binding(obj: Object) -> list[FieldError]:
    return _binding(obj, True)


def mutating_binding(obj: Object) -> list[FieldError]:
    return _binding(obj, False)
