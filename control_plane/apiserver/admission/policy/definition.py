"""Parses admission policies and bindings whenever they change.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/{generic,validating,mutating}/accessor.go.
"""

from typing import Any, Final

import msgspec

from control_plane.api import meta, selectors
from control_plane.api.meta import Object
from control_plane.apiserver.admission import matching

_NAMESPACE_FIELDS: Final = ("metadata", "spec", "status")


class Condition(msgspec.Struct, frozen=True):
    """A named CEL expression: a match condition or a variable."""

    name: str
    expression: str


class Validation(msgspec.Struct, frozen=True):
    """A validation expression with the message and reason for a failure."""

    expression: str
    message: str
    message_expression: str
    reason: str


class Annotation(msgspec.Struct, frozen=True):
    """An audit annotation whose value comes from an expression."""

    key: str
    expression: str


class Mutation(msgspec.Struct, frozen=True):
    """A mutation expression. ``patch_type`` is JSONPatch or ApplyConfiguration."""

    patch_type: str
    expression: str


class ParamKind(msgspec.Struct, frozen=True):
    """The kind of a policy's parameter objects."""

    api_version: str
    kind: str

    def __str__(self) -> str:
        """Formats the kind as upstream's messages do."""
        return f"&ParamKind{{APIVersion:{self.api_version},Kind:{self.kind},}}"


class ParamRef(msgspec.Struct, frozen=True):
    """Selects parameter objects by name or selector. With ``deny``, finding none is an error."""

    name: str
    namespace: str
    selector: selectors.LabelSelector | None
    deny: bool


class Policy(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """A parsed policy. ``problem`` is set if its match constraints are invalid."""

    name: str
    criteria: matching.Criteria
    param_kind: ParamKind | None
    conditions: tuple[Condition, ...]
    variables: tuple[Condition, ...]
    validations: tuple[Validation, ...] = ()
    annotations: tuple[Annotation, ...] = ()
    mutations: tuple[Mutation, ...] = ()
    fail_open: bool = False
    reinvoke: bool = False
    problem: str = ""


class Binding(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """A parsed binding, which applies a policy to resources and supplies its parameters."""

    name: str
    policy: str
    criteria: matching.Criteria
    param_ref: ParamRef | None
    actions: tuple[str, ...] = ()
    problem: str = ""


def _parse_conditions(items: Any) -> tuple[Condition, ...]:
    return tuple(Condition(item.get("name") or "", item.get("expression") or "") for item in items or ())


def _parse_match_criteria(resources: Object | None) -> tuple[matching.Criteria, str]:
    try:
        return matching.policy_criteria(resources), ""
    except ValueError as error:
        rules = matching.parse_rules((resources or {}).get("resourceRules"))
        return matching.Criteria(rules=rules, without_rules=True), str(error)


def parse_policy(obj: Object) -> Policy:
    spec: Object = obj.get("spec") or {}
    criteria, problem = _parse_match_criteria(spec.get("matchConstraints"))
    param_kind = spec.get("paramKind")
    return Policy(
        name=meta.name_of(obj),
        criteria=criteria,
        param_kind=None
        if param_kind is None
        else ParamKind(param_kind.get("apiVersion") or "", param_kind.get("kind") or ""),
        conditions=_parse_conditions(spec.get("matchConditions")),
        variables=_parse_conditions(spec.get("variables")),
        validations=tuple(
            Validation(
                item.get("expression") or "",
                item.get("message") or "",
                item.get("messageExpression") or "",
                item.get("reason") or "",
            )
            for item in spec.get("validations") or ()
        ),
        annotations=tuple(
            Annotation(item.get("key") or "", item.get("valueExpression") or "")
            for item in spec.get("auditAnnotations") or ()
        ),
        mutations=tuple(_parse_mutation(item) for item in spec.get("mutations") or ()),
        fail_open=spec.get("failurePolicy") == "Ignore",
        reinvoke=spec.get("reinvocationPolicy") == "IfNeeded",
        problem=problem,
    )


def _parse_mutation(item: Object) -> Mutation:
    body = item.get("jsonPatch") or item.get("applyConfiguration") or {}
    return Mutation(item.get("patchType") or "", body.get("expression") or "")


def parse_binding(obj: Object) -> Binding:
    spec: Object = obj.get("spec") or {}
    criteria, problem = _parse_match_criteria(spec.get("matchResources"))
    ref = spec.get("paramRef")
    param_ref = None
    if ref is not None:
        selector = ref.get("selector")
        try:
            param_selector = None if selector is None else selectors.from_label_selector(selector)
        except ValueError as error:
            param_selector, problem = None, str(error)
        param_ref = ParamRef(
            name=ref.get("name") or "",
            namespace=ref.get("namespace") or "",
            selector=param_selector,
            deny=ref.get("parameterNotFoundAction") == "Deny",
        )
    return Binding(
        name=meta.name_of(obj),
        policy=spec.get("policyName") or "",
        criteria=criteria,
        param_ref=param_ref,
        actions=tuple(spec.get("validationActions") or ()),
        problem=problem,
    )


def namespace_object(namespace: Object | None) -> Object | None:
    """Returns ``namespaceObject``: the Namespace without its kind, managed fields and owners."""
    if namespace is None:
        return None
    result: Object = {name: namespace[name] for name in _NAMESPACE_FIELDS if name in namespace}
    metadata = dict(result.get("metadata") or {})
    metadata.pop("managedFields", None)
    metadata.pop("ownerReferences", None)
    result["metadata"] = metadata
    return result
