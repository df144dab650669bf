"""Type-checks an admission policy's expressions for the warnings in its status.

Policies are validated with untyped objects. Here they are compiled again against the kinds that their rules
match. A failure is a warning, never an error.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/validating/typechecking.go.
"""

from __future__ import annotations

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


def resources(policy: Object) -> list[RuleResource]:
    """Returns the resources that the rules name without wildcards, sorted within each rule."""
    constraints = (policy.get("spec") or {}).get("matchConstraints") or {}
    found: dict[RuleResource, None] = {}
    for rule in constraints.get("resourceRules") or ():
        groups, versions = sorted(rule.get("apiGroups") or ()), sorted(rule.get("apiVersions") or ())
        if any("*" in name for name in (*groups, *versions)):
            continue
        plain = sorted(name for name in rule.get("resources") or () if "*" not in name and "/" not in name)
        for group in groups:
            for version in versions:
                for name in plain:
                    found[RuleResource(group, version, name)] = None
    return list(found)


def param_kind(policy: Object) -> GroupVersionKind | None:
    kind = (policy.get("spec") or {}).get("paramKind")
    if kind is None:
        return None
    group, _, version = (kind.get("apiVersion") or "").rpartition("/")
    return GroupVersionKind(group, version, kind.get("kind") or "")


def warnings(policy: Object, kinds: Kinds) -> list[Object]:
    """The `expressionWarnings` of a policy's status."""
    declared = _declared(policy, kinds)
    spec: Object = policy.get("spec") or {}
    found: list[Object] = []
    if not declared:
        return found
    param = param_kind(policy)
    params = None if param is None else kinds.type_of(param)
    for index, validation in enumerate(spec.get("validations") or ()):
        for field in ("expression", "messageExpression"):
            source = validation.get(field) or ""
            if not source:
                continue
            told = _told(source, spec.get("variables") or (), declared, params)
            if told:
                found.append({"fieldRef": f"spec.validations[{index}].{field}", "warning": told})
    return found


def _declared(policy: Object, kinds: Kinds) -> list[tuple[GroupVersionKind, Type]]:
    chosen: dict[GroupVersionKind, None] = {}
    for named in resources(policy):
        kind = kinds.of_resource(named)
        if kind is not None:
            chosen[kind] = None
        if len(chosen) == MAX_TYPES:
            break
    pairs = ((kind, kinds.type_of(kind)) for kind in sorted(chosen))
    return [(kind, type_) for kind, type_ in pairs if type_ is not None]


def _told(
    source: str,
    variables: Iterable[Mapping[str, Any]],
    declared: list[tuple[GroupVersionKind, Type]],
    params: Type | None,
) -> str:
    told = []
    for kind, type_ in declared:
        problem = _problem(source, variables, type_, params)
        if problem:
            told.append(f"{kind.api_version}, Kind={kind.kind}: {problem}\n")
    return "\n".join(told)


def _problem(source: str, variables: Iterable[Mapping[str, Any]], object_: Type, params: Type | None) -> str:
    typed = {"object": object_, "oldObject": object_}
    if params is not None:
        typed["params"] = params

    def environment(authorizer: bool) -> Environment:
        return admission.environment(params is not None, True, False).extend(typed)

    compiler = admission.Compiler(environment)
    for variable in variables:
        try:
            compiler.variable(variable.get("name") or "", variable.get("expression") or "")
        except errors.CompileError:
            # The variable is now declared as dyn, so the expression can still be checked.
            continue
    try:
        compiler.check(source)
    except errors.CompileError as error:
        return error.detail
    return ""
