"""Validation of admission policies and their bindings; their expressions must compile.

Source: kubernetes/kubernetes pkg/apis/admissionregistration/validation/validation.go.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any

from control_plane.api import errors, validation_names
from control_plane.api.errors import FieldError
from control_plane.api.meta import Object
from control_plane.apiserver.registry.validation import common, conditions, webhooks
from control_plane.apiserver.registry.validation.common import FieldErrors
lazy from control_plane.lib.cel import admission
lazy from control_plane.lib.cel import errors as cel_errors
lazy from control_plane.lib.cel.types import Type

_MAX_ANNOTATIONS = 20
_MAX_ANNOTATION_EXPRESSION = 5 * 1024
_MAX_CONDITIONS = 64
_REASONS = ("Forbidden", "Invalid", "RequestEntityTooLarge")
_MUTATING_OPERATIONS = ("*", "CONNECT", "CREATE", "UPDATE")
_ACTIONS = ("Audit", "Deny", "Warn")
_PATCH_TYPES = ("ApplyConfiguration", "JSONPatch")
_REINVOCATION = ("IfNeeded", "Never")
_IDENTIFIER = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")
_CEL_RESERVED_WORDS = frozenset(
    ("true", "false", "null", "in", "as", "break", "const", "continue", "else", "for", "function", "if",
     "import", "let", "loop", "package", "namespace", "return", "var", "void", "while")
)  # fmt: skip


def _validate_required_choice(
    value: object, values: Sequence[str], path: str, field_errors: FieldErrors
) -> None:
    if value is None:
        field_errors.append(errors.field_required(path))
    elif value not in values:
        field_errors.append(errors.field_not_supported(path, value, values))


def _validate_param_kind(param_kind: Object, path: str, field_errors: FieldErrors) -> None:
    api_version, name = param_kind.get("apiVersion") or "", param_kind.get("kind") or ""
    if not api_version:
        field_errors.append(errors.field_required(f"{path}.apiVersion"))
    elif api_version.count("/") > 1:
        text = f"unexpected GroupVersion string: {api_version}"
        field_errors.append(errors.field_invalid(f"{path}.apiVersion", api_version, text))
    else:
        group, _, version = api_version.rpartition("/")
        if group and (problems := validation_names.is_dns1123_subdomain(group)):
            field_errors.append(errors.field_invalid(f"{path}.apiVersion", group, ",".join(problems)))
        if not version:
            text = "version must be specified"
            field_errors.append(errors.field_invalid(f"{path}.apiVersion", api_version, text))
        elif problems := validation_names.is_dns1035_label(version):
            field_errors.append(errors.field_invalid(f"{path}.apiVersion", version, ",".join(problems)))
    if not name:
        field_errors.append(errors.field_required(f"{path}.kind"))
    elif problems := validation_names.is_dns1035_label(name.lower()):
        text = "may have mixed case, but should otherwise match: " + ",".join(problems)
        field_errors.append(errors.field_invalid(f"{path}.kind", name, text))


def _validate_match_resources(resources: Object | None, path: str, field_errors: FieldErrors) -> None:
    if resources is None:
        return
    _validate_required_choice(
        resources.get("matchPolicy"), ("Equivalent", "Exact"), f"{path}.matchPolicy", field_errors
    )
    for name in ("namespaceSelector", "objectSelector"):
        if resources.get(name) is None:
            field_errors.append(errors.field_required(f"{path}.{name}"))
        else:
            common.validate_label_selector(resources[name], f"{path}.{name}", field_errors)
    for field in ("resourceRules", "excludeResourceRules"):
        for index, rule in enumerate(resources.get(field) or ()):
            rule_path = f"{path}.{field}[{index}]"
            seen: set[str] = set()
            for number, name in enumerate(rule.get("resourceNames") or ()):
                field_path = f"{rule_path}.resourceNames[{number}]"
                for message in validation_names.is_path_segment_name(name):
                    field_errors.append(errors.field_invalid(field_path, name, message))
                if name in seen:
                    field_errors.append(errors.field_duplicate(field_path, name))
                seen.add(name)
            webhooks.validate_rule_with_operations(rule, rule_path, field_errors)


def _validate_mutating_operations(resources: Object | None, path: str, field_errors: FieldErrors) -> None:
    """Rejects operations that cannot be mutated, such as DELETE."""
    for rule in (resources or {}).get("resourceRules") or ():
        for operation in rule.get("operations") or ():
            if operation not in _MUTATING_OPERATIONS:
                field_path = f"{path}.resourceRules.operations"
                field_errors.append(errors.field_not_supported(field_path, operation, _MUTATING_OPERATIONS))


class _ExpressionValidator:
    """Compiles the expressions of one policy, variables before those that use them."""

    def __init__(self, params: bool, mutation: bool, composed: bool, field_errors: FieldErrors) -> None:
        self.field_errors = field_errors
        self.is_mutating = mutation
        self.compiler = admission.create_compiler(params=params, mutation=mutation, composed=composed)
        self.condition_compiler = admission.create_compiler(params=params)

    def check(self, path: str, source: str, compile_: Callable[[], object]) -> None:
        try:
            compile_()
        except cel_errors.CompileError as error:
            self.field_errors.append(errors.field_invalid(path, source, str(error)))

    def validate_expression(
        self, path: str, source: str, result: tuple[Type, ...] | None, *, authorizer: bool = True
    ) -> None:
        self.check(path, source, lambda: self.compiler.compile(source, result, authorizer=authorizer))


def validate_match_conditions(
    condition_list: Sequence[Any],
    path: str,
    field_errors: FieldErrors,
    compiler: admission.Compiler | None = None,
) -> None:
    """Validates match conditions. The default ``compiler`` has no ``params`` variable."""
    compiler = compiler or admission.create_compiler(params=False)
    if len(condition_list) > _MAX_CONDITIONS:
        field_errors.append(errors.field_too_many(path, len(condition_list), _MAX_CONDITIONS))
    names: set[str] = set()
    for index, condition in enumerate(condition_list):
        item_path = f"{path}[{index}]"
        source = (condition.get("expression") or "").strip()
        if not source:
            field_errors.append(errors.field_required(f"{item_path}.expression"))
        else:
            try:
                compiler.compile(source, admission.CONDITION)
            except cel_errors.CompileError as error:
                field_errors.append(errors.field_invalid(f"{item_path}.expression", source, str(error)))
        name = condition.get("name") or ""
        if not name:
            field_errors.append(errors.field_required(f"{item_path}.name"))
            continue
        for message in validation_names.is_qualified_name(name):
            field_errors.append(errors.field_invalid(f"{item_path}.name", name, message))
        if name in names:
            field_errors.append(errors.field_duplicate(f"{item_path}.name", name))
        names.add(name)


def _validate_common_policy_fields(
    spec: Object, expressions: _ExpressionValidator, field_errors: FieldErrors, same_conditions: bool
) -> None:
    """Validates the fields that validating and mutating policies share."""
    _validate_required_choice(
        spec.get("failurePolicy"), ("Fail", "Ignore"), "spec.failurePolicy", field_errors
    )
    if spec.get("paramKind") is not None:
        _validate_param_kind(spec["paramKind"], "spec.paramKind", field_errors)
    constraints = spec.get("matchConstraints")
    if constraints is None:
        field_errors.append(errors.field_required("spec.matchConstraints"))
    else:
        _validate_match_resources(constraints, "spec.matchConstraints", field_errors)
        if not constraints.get("resourceRules"):
            field_errors.append(errors.field_required("spec.matchConstraints.resourceRules"))
    if expressions.is_mutating:
        _validate_mutating_operations(constraints, "spec.matchConstraints", field_errors)
    condition_list = spec.get("matchConditions") or ()
    if condition_list and not same_conditions:
        validate_match_conditions(
            condition_list, "spec.matchConditions", field_errors, expressions.condition_compiler
        )
    for index, variable in enumerate(spec.get("variables") or ()):
        _validate_variable(variable, f"spec.variables[{index}]", expressions)


def _validate_variable(variable: Object, path: str, expressions: _ExpressionValidator) -> None:
    field_errors = expressions.field_errors
    name, source = variable.get("name") or "", variable.get("expression") or ""
    if not name.strip():
        field_errors.append(errors.field_required(f"{path}.name", "name is not specified"))
    elif not _IDENTIFIER.fullmatch(name) or name in _CEL_RESERVED_WORDS:
        field_errors.append(errors.field_invalid(f"{path}.name", name, "must be a valid CEL identifier"))
    if not source.strip():
        field_errors.append(errors.field_required(f"{path}.expression", "expression is not specified"))
    else:
        expressions.check(
            f"{path}.expression", source, lambda: expressions.compiler.declare_variable(name, source)
        )


def _validate_validation_rule(validation: Object, path: str, expressions: _ExpressionValidator) -> None:
    field_errors = expressions.field_errors
    source = validation.get("expression") or ""
    if not source.strip():
        field_errors.append(errors.field_required(f"{path}.expression", "expression is not specified"))
    else:
        expressions.validate_expression(f"{path}.expression", source, admission.CONDITION)
    message_source = validation.get("messageExpression") or ""
    if message_source and not message_source.strip():
        text = "must be non-empty if specified"
        field_errors.append(errors.field_invalid(f"{path}.messageExpression", message_source, text))
    elif message_source:
        field_path = f"{path}.messageExpression"
        expressions.validate_expression(field_path, message_source, admission.MESSAGE, authorizer=False)
    message = validation.get("message") or ""
    if message and not message.strip():
        text = "must be non-empty if specified"
        field_errors.append(errors.field_invalid(f"{path}.message", message, text))
    elif "\n" in message.strip() or "\r" in message.strip():
        text = "message must not contain line breaks"
        field_errors.append(errors.field_invalid(f"{path}.message", message, text))
    reason = validation.get("reason")
    if reason is not None and reason not in _REASONS:
        field_errors.append(errors.field_not_supported(f"{path}.reason", reason, _REASONS))


def _validate_audit_annotations(items: Sequence[Any], policy: str, expressions: _ExpressionValidator) -> None:
    field_errors = expressions.field_errors
    if len(items) > _MAX_ANNOTATIONS:
        text = f"must not have more than {_MAX_ANNOTATIONS} auditAnnotations"
        field_errors.append(errors.field_invalid("spec.auditAnnotations", list(items), text))
    keys: set[str] = set()
    for index, item in enumerate(items):
        path = f"spec.auditAnnotations[{index}]"
        key, source = item.get("key") or "", item.get("valueExpression") or ""
        if policy:
            for message in validation_names.is_qualified_name(f"{policy}/{key}"):
                field_errors.append(errors.field_invalid(f"{path}.key", f"{policy}/{key}", message))
        else:
            field_errors.append(
                errors.field_invalid(f"{path}.key", key, "requires metadata.name be non-empty")
            )
        field_path, stripped_source = f"{path}.valueExpression", source.strip()
        if not stripped_source:
            field_errors.append(errors.field_required(field_path, "valueExpression is not specified"))
        elif len(stripped_source.encode()) > _MAX_ANNOTATION_EXPRESSION:
            text = f"must not exceed {_MAX_ANNOTATION_EXPRESSION} bytes in length"
            field_errors.append(errors.field_required(field_path, text))
        else:
            expressions.validate_expression(field_path, stripped_source, admission.ANNOTATION)
        if key in keys:
            field_errors.append(errors.field_duplicate(f"{path}.key", key))
        keys.add(key)


def validate_validating_policy(obj: Object, old: Object | None = None) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec: Object = obj.get("spec") or {}
    expression_validator = _ExpressionValidator(
        spec.get("paramKind") is not None, False, bool(spec.get("variables")), field_errors
    )
    _validate_common_policy_fields(
        spec, expression_validator, field_errors, _has_unchanged_match_conditions(spec, old)
    )
    validations, annotations = spec.get("validations") or (), spec.get("auditAnnotations") or ()
    if not validations and not annotations:
        text = "validations or auditAnnotations must contain at least one item"
        field_errors.append(errors.field_required("spec.validations", text))
        field_errors.append(errors.field_required("spec.auditAnnotations", text))
        return field_errors
    for index, validation in enumerate(validations):
        _validate_validation_rule(validation, f"spec.validations[{index}]", expression_validator)
    _validate_audit_annotations(
        annotations, (obj.get("metadata") or {}).get("name") or "", expression_validator
    )
    return field_errors


def validate_status_update(new: Object, old: Object) -> list[FieldError]:
    field_errors: FieldErrors = []
    conditions.validate_conditions(
        (new.get("status") or {}).get("conditions"), "status.conditions", field_errors
    )
    return field_errors


def validate_mutating_policy(obj: Object, old: Object | None = None) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec: Object = obj.get("spec") or {}
    expression_validator = _ExpressionValidator(spec.get("paramKind") is not None, True, True, field_errors)
    _validate_common_policy_fields(
        spec, expression_validator, field_errors, _has_unchanged_match_conditions(spec, old)
    )
    mutations = spec.get("mutations") or ()
    if not mutations:
        text = "mutations must contain at least one item"
        field_errors.append(errors.field_required("spec.mutations", text))
    for index, mutation in enumerate(mutations):
        _validate_mutation(mutation, f"spec.mutations[{index}]", expression_validator)
    policy = spec.get("reinvocationPolicy")
    if not policy:
        field_errors.append(errors.field_required("spec.reinvocationPolicy"))
    elif policy not in _REINVOCATION:
        field_errors.append(errors.field_not_supported("spec.reinvocationPolicy", policy, _REINVOCATION))
    return field_errors


def _validate_mutation(mutation: Object, path: str, expressions: _ExpressionValidator) -> None:
    field_errors = expressions.field_errors
    mutation_type = mutation.get("patchType") or ""
    fields = {"ApplyConfiguration": "applyConfiguration", "JSONPatch": "jsonPatch"}
    if not mutation_type:
        field_errors.append(errors.field_required(f"{path}.patchType"))
        return
    if mutation_type not in fields:
        field_errors.append(errors.field_not_supported(f"{path}.patchType", mutation_type, _PATCH_TYPES))
        return
    results = {"ApplyConfiguration": admission.APPLY_CONFIGURATION, "JSONPatch": admission.JSON_PATCH}
    field_path = f"{path}.{fields[mutation_type]}"
    if mutation.get(fields[mutation_type]) is None:
        field_errors.append(
            errors.field_required(field_path, f"must be specified when patchType is {mutation_type}")
        )
    elif source := (mutation[fields[mutation_type]].get("expression") or "").strip():
        expressions.validate_expression(f"{field_path}.expression", source, results[mutation_type])
    else:
        field_errors.append(errors.field_required(f"{field_path}.expression"))
    for patch_type, field in fields.items():
        if patch_type != mutation_type and mutation.get(field) is not None:
            text = f"must not be specified when patchType is {mutation_type}"
            field_errors.append(errors.field_invalid(f"{path}.{field}", f"{{{field}}}", text))


def _has_unchanged_match_conditions(spec: Object, old: Object | None) -> bool:
    """Whether the match conditions are unchanged and so need no validation."""
    if old is None:
        return False
    old_spec: Object = old.get("spec") or {}
    return all(spec.get(field) == old_spec.get(field) for field in ("paramKind", "matchConditions"))


def _validate_param_ref(ref: Object, path: str, field_errors: FieldErrors) -> None:
    name, selector = ref.get("name") or "", ref.get("selector")
    exclusive_message = "name and selector are mutually exclusive"
    if name:
        for message in validation_names.is_path_segment_name(name):
            field_errors.append(errors.field_invalid(f"{path}.name", name, message))
        if selector is not None:
            field_errors.append(errors.field_forbidden(f"{path}.name", exclusive_message))
    if selector is not None:
        common.validate_label_selector(selector, f"{path}.selector", field_errors)
        if name:
            field_errors.append(errors.field_forbidden(f"{path}.selector", exclusive_message))
    if not name and selector is None:
        field_errors.append(errors.field_required(path, "one of name or selector must be specified"))
    action = ref.get("parameterNotFoundAction")
    if not action:
        field_errors.append(errors.field_required(f"{path}.parameterNotFoundAction"))
    elif action not in ("Deny", "Allow"):
        field_path = f"{path}.parameterNotFoundAction"
        field_errors.append(errors.field_not_supported(field_path, action, ("Deny", "Allow")))


def _validate_validation_actions(actions: Sequence[Any], path: str, field_errors: FieldErrors) -> None:
    seen: set[str] = set()
    for index, action in enumerate(actions):
        if action not in _ACTIONS:
            field_errors.append(errors.field_not_supported(f"{path}[{index}]", action, _ACTIONS))
        if action in seen:
            field_errors.append(errors.field_duplicate(f"{path}[{index}]", action))
        seen.add(action)
    if {"Deny", "Warn"} <= seen:
        text = (
            "must not contain both Deny and Warn (repeating the same validation failure information in the "
            "API response and headers serves no purpose)"
        )
        field_errors.append(errors.field_invalid(path, list(actions), text))
    if not seen:
        field_errors.append(errors.field_required(path, "at least one validation action is required"))


def _validate_binding(obj: Object, is_validating: bool) -> list[FieldError]:
    field_errors: FieldErrors = []
    spec: Object = obj.get("spec") or {}
    policy = spec.get("policyName") or ""
    if not policy:
        field_errors.append(errors.field_required("spec.policyName"))
    else:
        for message in validation_names.is_dns1123_subdomain(policy):
            field_errors.append(errors.field_invalid("spec.policyName", policy, message))
    if spec.get("paramRef") is not None:
        _validate_param_ref(spec["paramRef"], "spec.paramRef", field_errors)
    _validate_match_resources(spec.get("matchResources"), "spec.matchResources", field_errors)
    if is_validating:
        _validate_validation_actions(
            spec.get("validationActions") or (), "spec.validationActions", field_errors
        )
    else:
        _validate_mutating_operations(spec.get("matchResources"), "spec.matchResources", field_errors)
    return field_errors


def validate_validating_binding(obj: Object) -> list[FieldError]:
    return _validate_binding(obj, True)


def validate_mutating_binding(obj: Object) -> list[FieldError]:
    return _validate_binding(obj, False)
