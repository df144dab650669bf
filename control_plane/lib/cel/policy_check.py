"""Type-checks an admission policy's expressions for the warnings in its status.

Policies are validated with untyped objects. Here they are compiled again against the kinds that their rules
match. A failure is a warning, never an error.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/validating/typechecking.go.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from control_plane.api.meta import GroupVersionKind, Object
from control_plane.lib.cel import admission, errors
from control_plane.lib.cel.environment import Environment
from control_plane.lib.cel.types import Type

MAX_TYPES: Final = 10


class RuleResource(NamedTuple):
    """A resource as a rule names it."""

    group: str
    version: str
    resource: str


class Kinds(NamedTuple):
    """Lookups from a resource to its kind, and from a kind to its CEL type."""

    of_resource: Callable[[RuleResource], GroupVersionKind | None]
    type_of: Callable[[GroupVersionKind], Type | None]


def rule_resources(policy: Object) -> list[RuleResource]:
    """Returns the resources that the rules name without wildcards, sorted within each rule."""
    constraints = (policy.get("spec") or {}).get("matchConstraints") or {}
    unique_resources: dict[RuleResource, None] = {}
    for rule in constraints.get("resourceRules") or ():
        groups, versions = sorted(rule.get("apiGroups") or ()), sorted(rule.get("apiVersions") or ())
        if any("*" in name for name in (*groups, *versions)):
            continue
        names = sorted(name for name in rule.get("resources") or () if "*" not in name and "/" not in name)
        for group in groups:
            for version in versions:
                for name in names:
                    unique_resources[RuleResource(group, version, name)] = None
    return list(unique_resources)


def param_kind(policy: Object) -> GroupVersionKind | None:
    param_kind = (policy.get("spec") or {}).get("paramKind")
    if param_kind is None:
        return None
    group, _, version = (param_kind.get("apiVersion") or "").rpartition("/")
    return GroupVersionKind(group, version, param_kind.get("kind") or "")


def expression_warnings(policy: Object, kinds: Kinds) -> list[Object]:
    """The `expressionWarnings` of a policy's status."""
    declared_types = _matched_kind_types(policy, kinds)
    spec: Object = policy.get("spec") or {}
    result: list[Object] = []
    if not declared_types:
        return result
    param = param_kind(policy)
    params = None if param is None else kinds.type_of(param)
    for index, validation in enumerate(spec.get("validations") or ()):
        for field in ("expression", "messageExpression"):
            source = validation.get(field) or ""
            if not source:
                continue
            warning = _type_check_warning(source, spec.get("variables") or (), declared_types, params)
            if warning:
                result.append({"fieldRef": f"spec.validations[{index}].{field}", "warning": warning})
    return result


def _matched_kind_types(policy: Object, kinds: Kinds) -> list[tuple[GroupVersionKind, Type]]:
    matched_kinds: dict[GroupVersionKind, None] = {}
    for resource in rule_resources(policy):
        kind = kinds.of_resource(resource)
        if kind is not None:
            matched_kinds[kind] = None
        if len(matched_kinds) == MAX_TYPES:
            break
    pairs = ((kind, kinds.type_of(kind)) for kind in sorted(matched_kinds))
    return [(kind, type_) for kind, type_ in pairs if type_ is not None]


def _type_check_warning(
    source: str,
    variables: Iterable[Mapping[str, Any]],
    declared_types: list[tuple[GroupVersionKind, Type]],
    params: Type | None,
) -> str:
    messages = []
    for kind, type_ in declared_types:
        problem = _compile_error_text(source, variables, type_, params)
        if problem:
            messages.append(f"{kind.api_version}, Kind={kind.kind}: {problem}\n")
    return "\n".join(messages)


def _compile_error_text(
    source: str, variables: Iterable[Mapping[str, Any]], object_type: Type, params: Type | None
) -> str:
    variable_types = {"object": object_type, "oldObject": object_type}
    if params is not None:
        variable_types["params"] = params

    def build_environment(with_authorizer: bool) -> Environment:
        return admission.build_admission_environment(params is not None, True, False).extend(variable_types)

    compiler = admission.Compiler(build_environment)
    for variable in variables:
        try:
            compiler.declare_variable(variable.get("name") or "", variable.get("expression") or "")
        except errors.CompileError:
            # The variable is now declared as dyn, so the expression can still be checked.
            continue
    try:
        compiler.check(source)
    except errors.CompileError as error:
        return error.detail
    return ""
