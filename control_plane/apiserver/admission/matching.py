"""Matches requests against the rules, scope and selectors of admission webhooks and policies.

A configuration is compiled once into ``Criteria``. Matching does no I/O, except to read a namespace that is
not cached yet.

Source: k8s.io/apiserver/pkg/admission/plugin/webhook (generic/webhook.go, predicates/rules, predicates/
namespace, predicates/object), pkg/admission/plugin/policy/matching/matching.go.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

import msgspec

from control_plane.api import errors, meta, scheme, selectors
from control_plane.api.meta import GroupVersionKind, Object
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.objects import Objects

NAMESPACES = "namespaces"
_REGISTRATION_GROUP = "admissionregistration.k8s.io"
#: Admission configuration is exempt from API-based admission, so administrators cannot lock themselves out.
_EXEMPT_RESOURCES = frozenset(
    (
        "MutatingAdmissionPolicy",
        "MutatingAdmissionPolicyBinding",
        "MutatingWebhookConfiguration",
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionPolicyBinding",
        "ValidatingWebhookConfiguration",
    )
)


def is_exempt(attributes: AdmissionAttributes) -> bool:
    """Whether only the webhooks and policies from static manifests apply to this request."""
    return attributes.group == _REGISTRATION_GROUP and attributes.kind.kind in _EXEMPT_RESOURCES


def is_exempt_from_policies(attributes: AdmissionAttributes) -> bool:
    """Policies can protect webhook configurations, because a policy can always be deleted."""
    return is_exempt(attributes) and not attributes.kind.kind.endswith("WebhookConfiguration")


class MatchedResource(msgspec.Struct, frozen=True):
    """The resource that matched: the requested one, or an equivalent one with the same storage."""

    group: str
    version: str
    resource: str
    subresource: str
    kind: GroupVersionKind


def is_other_custom_version(matched: MatchedResource, requested: MatchedResource) -> bool:
    """Whether a request for a custom resource was matched through another of its versions."""
    kind = matched.kind
    return kind != requested.kind and scheme.resource_for_kind(kind.group, kind.version, kind.kind) is None


class Versions(Protocol):
    """Finds the equivalent versions of a resource and converts objects between them."""

    def equivalents(
        self, group: str, version: str, resource: str, subresource: str
    ) -> Sequence[MatchedResource]:
        """Returns the other versions of a resource in order of preference. Most have none."""

    async def convert(self, obj: Object, source: MatchedResource, target: MatchedResource) -> Object:
        """Converts ``obj`` from ``source`` to ``target``.

        Raises: StatusError.
        """

    def check(self, obj: Object, matched: MatchedResource) -> Object:
        """Type-checks a mutated object and drops its unknown fields.

        Raises: StatusError 400.
        """

    def default(self, obj: Object, matched: MatchedResource) -> None:
        """Applies the kind's defaults in place."""


class Rule(msgspec.Struct, frozen=True):
    """A RuleWithOperations. Only policies set ``names``, and an empty set matches all names."""

    operations: frozenset[str]
    groups: frozenset[str]
    versions: frozenset[str]
    resources: tuple[tuple[str, str], ...]
    scope: str = "*"
    names: frozenset[str] = frozenset()

    def matches(self, attributes: AdmissionAttributes, group: str, version: str, resource: str) -> bool:
        """Whether the rule matches the request, treated as one for ``group/version/resource``."""
        return (
            ("*" in self.operations or attributes.operation in self.operations)
            and ("*" in self.groups or group in self.groups)
            and ("*" in self.versions or version in self.versions)
            and self._matches_resource(resource, attributes.subresource)
            and self._matches_scope(attributes, group, resource)
        )

    def _matches_resource(self, resource: str, subresource: str) -> bool:
        return any(
            name in ("*", resource) and rule_subresource in ("*", subresource)
            for name, rule_subresource in self.resources
        )

    def _matches_scope(self, attributes: AdmissionAttributes, group: str, resource: str) -> bool:
        if self.scope == "*":
            return True
        # A request for a Namespace carries its name as namespace, and is still cluster-scoped.
        is_cluster_scoped = not attributes.namespace or (group == "" and resource == NAMESPACES)
        return is_cluster_scoped if self.scope == "Cluster" else not is_cluster_scoped


def parse_rule(rule: Object) -> Rule:
    resources = []
    for text in rule.get("resources") or ():
        name, _, subresource = str(text).partition("/")
        resources.append((name, subresource))
    return Rule(
        operations=frozenset(rule.get("operations") or ()),
        groups=frozenset(rule.get("apiGroups") or ()),
        versions=frozenset(rule.get("apiVersions") or ()),
        resources=tuple(resources),
        scope=rule.get("scope") or "*",
        names=frozenset(rule.get("resourceNames") or ()),
    )


def parse_rules(rules: Iterable[Object] | None) -> tuple[Rule, ...]:
    return tuple(parse_rule(rule) for rule in rules or ())


class Criteria(msgspec.Struct, frozen=True, kw_only=True):
    """The compiled match criteria of a webhook, policy or binding.

    ``without_rules`` says whether an empty rule list matches every request (bindings) or none (webhooks).
    """

    rules: tuple[Rule, ...] = ()
    exclude_rules: tuple[Rule, ...] = ()
    namespace_selector: selectors.LabelSelector = selectors.EVERYTHING
    object_selector: selectors.LabelSelector = selectors.EVERYTHING
    equivalent: bool = True
    without_rules: bool = False


def parse_selector(selector: Object | None) -> selectors.LabelSelector:
    """An absent selector is defaulted to an empty one, which selects everything."""
    return selectors.from_label_selector(selector if selector is not None else {})


def webhook_criteria(webhook: Object) -> Criteria:
    """Compiles the criteria of one webhook.

    Raises: ValueError for an invalid selector.
    """
    return Criteria(
        rules=parse_rules(webhook.get("rules")),
        namespace_selector=parse_selector(webhook.get("namespaceSelector")),
        object_selector=parse_selector(webhook.get("objectSelector")),
        equivalent=(webhook.get("matchPolicy") or "Equivalent") == "Equivalent",
    )


def policy_criteria(resources: Object | None) -> Criteria:
    """Compiles a policy's ``matchConstraints`` or a binding's ``matchResources``.

    Raises: ValueError.
    """
    constraints: Object = resources or {}
    return Criteria(
        rules=parse_rules(constraints.get("resourceRules")),
        exclude_rules=parse_rules(constraints.get("excludeResourceRules")),
        namespace_selector=parse_selector(constraints.get("namespaceSelector")),
        object_selector=parse_selector(constraints.get("objectSelector")),
        equivalent=(constraints.get("matchPolicy") or "Equivalent") == "Equivalent",
        without_rules=True,
    )


def requested_resource(attributes: AdmissionAttributes) -> MatchedResource:
    """Returns the resource and kind that the client requested."""
    return MatchedResource(
        attributes.group, attributes.version, attributes.resource, attributes.subresource, attributes.kind
    )


class Matcher:
    """Matches requests against criteria, and reads namespace labels from ``objects``."""

    def __init__(self, objects: Objects, versions: Versions) -> None:
        self._object_cache = objects
        self._version_converter = versions

    async def match(self, criteria: Criteria, attributes: AdmissionAttributes) -> MatchedResource | None:
        """Returns the resource version in which the request matches, or None.

        Raises: StatusError 404 if the selector needs a namespace that does not exist.
        """
        # Rules come first: they are cheap, they exclude most requests, and a selector error must only affect
        # requests that match a rule.
        if criteria.exclude_rules and self._match_rules(criteria.exclude_rules, criteria, attributes):
            return None
        if criteria.rules or not criteria.without_rules:
            matched_resource = self._match_rules(criteria.rules, criteria, attributes)
        else:
            matched_resource = requested_resource(attributes)
        if matched_resource is None:
            return None
        if not criteria.object_selector.is_empty and not self._matches_object_selector(
            criteria.object_selector, attributes
        ):
            return None
        if criteria.namespace_selector.is_empty:
            return matched_resource
        return (
            matched_resource
            if await self._matches_namespace_selector(criteria.namespace_selector, attributes)
            else None
        )

    def _match_rules(
        self, rules: tuple[Rule, ...], criteria: Criteria, attributes: AdmissionAttributes
    ) -> MatchedResource | None:
        group, version, resource = attributes.group, attributes.version, attributes.resource
        for rule in rules:
            if rule.matches(attributes, group, version, resource) and (
                not rule.names or attributes.name in rule.names
            ):
                return requested_resource(attributes)
        if not criteria.equivalent:
            return None
        equivalents_resources = self._version_converter.equivalents(
            group, version, resource, attributes.subresource
        )
        if not equivalents_resources:
            return None
        for rule in rules:
            for equivalent_resource in equivalents_resources:
                if rule.matches(
                    attributes,
                    equivalent_resource.group,
                    equivalent_resource.version,
                    equivalent_resource.resource,
                ) and (not rule.names or attributes.name in rule.names):
                    return equivalent_resource
        return None

    @staticmethod
    def _matches_object_selector(selector: selectors.LabelSelector, attributes: AdmissionAttributes) -> bool:
        return any(
            obj is not None and "metadata" in obj and selector.matches(_object_labels(obj))
            for obj in (attributes.object, attributes.old_object)
        )

    async def _matches_namespace_selector(
        self, selector: selectors.LabelSelector, attributes: AdmissionAttributes
    ) -> bool:
        is_namespace = attributes.resource == NAMESPACES and attributes.group == ""
        if not attributes.namespace and not is_namespace:
            # Cluster-scoped objects are never exempted.
            return True
        if is_namespace and not attributes.subresource and attributes.operation in ("CREATE", "UPDATE"):
            # The stored Namespace is outdated or does not exist yet.
            return selector.matches(_object_labels(attributes.object or {}))
        namespace = await self._object_cache.get(NAMESPACES, "", attributes.namespace or attributes.name)
        if namespace is None:
            raise errors.not_found(NAMESPACES, attributes.namespace or attributes.name)
        return selector.matches(_object_labels(namespace))


def _object_labels(obj: Object) -> dict[str, str]:
    labels: Any = meta.metadata(obj).get("labels")
    return labels if isinstance(labels, dict) else {}
