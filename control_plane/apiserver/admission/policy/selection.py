"""Selects the policies, bindings and parameters that apply to a request.

Source: k8s.io/apiserver/pkg/admission/plugin/policy/generic/policy_dispatcher.go.
"""

from collections.abc import AsyncIterator
from typing import Protocol

import msgspec

from control_plane.api import errors, meta, scheme
from control_plane.api.meta import Object
from control_plane.api.structured import schema as structured
from control_plane.apiserver.admission import matching
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.matching import MatchedResource
from control_plane.apiserver.admission.objects import Objects
from control_plane.apiserver.admission.policy.definition import Binding, ParamKind, Policy
from control_plane.apiserver.admission.policy.source import Hook


class Kinds(matching.Versions, Protocol):
    """Looks up the currently served kinds, including custom resources."""

    def resource_for_kind(self, group: str, version: str, kind: str) -> scheme.Resource | None: ...

    async def to_served_version(self, obj: Object, resource: scheme.Resource) -> Object:
        """Converts a stored object to the resource's version."""

    def field_manager_type(self, matched: MatchedResource) -> structured.Type | None:
        """Returns the server-side apply type that controls merging."""


class ConfigurationError(Exception):
    """A policy or binding is misconfigured. The failure policy decides the outcome."""

    def __init__(self, message: str, binding: Binding | None = None) -> None:
        subject = "policy" if binding is None else "binding"
        super().__init__(f"failed to configure {subject}: {message}")
        self.binding = binding


class PolicyInvocation(msgspec.Struct, frozen=True):
    """A policy, a binding and an optional parameter object to evaluate together."""

    hook: Hook
    binding: Binding
    matched: MatchedResource
    params: Object | None


class Selector:
    """Matches a policy and its bindings against a request and resolves their parameters."""

    def __init__(self, objects: Objects, kinds: Kinds) -> None:
        self._object_cache = objects
        self._matcher = matching.Matcher(objects, kinds)
        self.kind_resolver = kinds

    async def select_invocations(
        self, hook: Hook, attributes: AdmissionAttributes
    ) -> AsyncIterator[tuple[Binding, list[PolicyInvocation]] | ConfigurationError]:
        """Yields the evaluations for each matching binding, or its configuration error."""
        policy = hook.policy
        try:
            matched_resource = await self._matcher.match(policy.criteria, attributes)
        except errors.StatusError as error:
            yield ConfigurationError(error.message)
            return
        if matched_resource is None:
            return
        if policy.problem:
            yield ConfigurationError(policy.problem)
            return
        try:
            resource = self._param_resource(policy)
        except ConfigurationError as problem:
            yield problem
            return
        for binding in hook.bindings:
            try:
                binding_params = await self._match_binding(policy, binding, resource, attributes)
            except ConfigurationError as problem:
                yield problem
                continue
            if binding_params is not None:
                yield (
                    binding,
                    [PolicyInvocation(hook, binding, matched_resource, params) for params in binding_params],
                )

    def _param_resource(self, policy: Policy) -> scheme.Resource | None:
        param_kind = policy.param_kind
        if param_kind is None:
            return None
        group, _, version = param_kind.api_version.rpartition("/")
        resource = self.kind_resolver.resource_for_kind(group, version, param_kind.kind)
        if resource is None:
            raise ConfigurationError(
                f"failed to find resource referenced by paramKind: '{_format_gvk(param_kind)}'"
            )
        return resource

    async def _match_binding(
        self,
        policy: Policy,
        binding: Binding,
        resource: scheme.Resource | None,
        attributes: AdmissionAttributes,
    ) -> list[Object | None] | None:
        """Returns the binding's parameters, or None if it does not match the request.

        Raises: ConfigurationError.
        """
        try:
            matched_resource = await self._matcher.match(binding.criteria, attributes)
        except errors.StatusError as error:
            raise ConfigurationError(error.message, binding) from error
        if matched_resource is None:
            return None
        if binding.problem:
            raise ConfigurationError(binding.problem, binding)
        if resource is None or binding.param_ref is None:
            # A reference without a kind is ignored; a kind without a reference leaves params null.
            return [None]
        params = await self._resolve_params(binding, resource, attributes)
        if not params and binding.param_ref.deny:
            raise ConfigurationError(
                "no params found for policy binding with `Deny` parameterNotFoundAction", binding
            )
        return list(params)

    async def _resolve_params(
        self, binding: Binding, resource: scheme.Resource, attributes: AdmissionAttributes
    ) -> list[Object]:
        ref = binding.param_ref
        assert ref is not None
        namespace = ""
        if resource.namespaced:
            namespace = ref.namespace or attributes.namespace
            if not namespace:
                raise ConfigurationError(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                    binding,
                )
        elif ref.namespace:
            raise ConfigurationError(
                "paramRef.namespace must not be provided for a cluster-scoped `paramKind`", binding
            )
        prefix = resource.storage_prefix
        if ref.name:
            param = await self._object_cache.get(prefix, namespace, ref.name)
            params = [] if param is None else [param]
        elif ref.selector is not None:
            selector = ref.selector
            params = [
                obj
                for obj in self._object_cache.list(prefix, namespace)
                if selector.matches(meta.metadata(obj).get("labels"))
            ]
        else:
            raise ConfigurationError("one of name or selector must be provided", binding)
        return [await self.kind_resolver.to_served_version(obj, resource) for obj in params]

    async def get_namespace(self, attributes: AdmissionAttributes) -> Object | None:
        """Returns the request's Namespace, or None for a cluster-scoped request.

        Raises: StatusError: the namespace is gone.
        """
        if (attributes.kind.kind == "Namespace" and not attributes.kind.group) or not attributes.namespace:
            return None
        namespace = await self._object_cache.get(matching.NAMESPACES, "", attributes.namespace)
        if namespace is None:
            raise errors.not_found(matching.NAMESPACES, attributes.namespace)
        return namespace


def _format_gvk(kind: ParamKind) -> str:
    group, _, version = kind.api_version.rpartition("/")
    return f"{group}/{version}, Kind={kind.kind}"
