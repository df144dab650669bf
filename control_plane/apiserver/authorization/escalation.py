"""Prevents privilege escalation through roles and bindings.

A role is checked against the writer's own rules; whoever may ``escalate`` (roles) or ``bind`` (bindings) is
exempt, as are ``system:masters``.

Source: kubernetes/pkg/registry/rbac/{escalation_check.go,validation/rule.go,*/policybased/storage.go}.
"""

from collections.abc import Iterable

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver import offloading, request
from control_plane.apiserver.authorization import interface, rbac, rules

GROUP = rbac.GROUP
ROLES = ("roles", "clusterroles")
BINDINGS = ("rolebindings", "clusterrolebindings")
_ALL_RESOURCES = rules.compile_rule({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]})
_ALL_URLS = rules.compile_rule({"verbs": ["*"], "nonResourceURLs": ["*"]})

_IGNORED_METADATA_FIELDS = (
    "ownerReferences",
    "finalizers",
    "managedFields",
    "selfLink",
    "resourceVersion",
    "generation",
)


class EscalationCheck:
    """Checks that users only grant permissions that they hold."""

    def __init__(self, authorizer: interface.Authorizer, resolver: rbac.RBACAuthorizer) -> None:
        self._authorizer = authorizer
        self._rule_resolver = resolver

    async def check(
        self,
        user: request.UserInfo,
        resource: str,
        namespace: str,
        obj: Object,
        old: Object | None,
        *,
        name_in_path: str | None = None,
    ) -> None:
        """Checks a write to a role or binding.

        ``escalate`` is authorized for ``name_in_path``, which is empty for a POST, like the request itself.
        By default it is the name of ``old``.

        Raises: StatusError 403 (or 404: a binding refers to no role).
        """
        if request.MASTERS_GROUP in user.groups or (old is not None and only_gc_fields_changed(obj, old)):
            return
        if resource in ROLES:
            name = meta.name_of(old or {}) if name_in_path is None else name_in_path
            if not await self._is_authorized(user, "escalate", resource, namespace, name):
                await self._check_role(user, resource, namespace, obj, old)
        elif resource in BINDINGS:
            await self._check_binding(user, resource, namespace, obj, old)

    async def _check_role(
        self, user: request.UserInfo, resource: str, namespace: str, obj: Object, old: Object | None
    ) -> None:
        name = meta.name_of(obj)
        problem = await self._describe_missing_rules_in_worker(
            user, namespace, await offloading.run(rules.compile_rules, obj)
        )
        if problem:
            raise errors.forbidden(resource, name, problem, GROUP)
        aggregation_rule = obj.get("aggregationRule") or (old or {}).get("aggregationRule")
        if aggregation_rule and await self._describe_missing_rules_in_worker(
            user, "", (_ALL_RESOURCES, _ALL_URLS)
        ):
            detail = "must have cluster-admin privileges to use the aggregationRule"
            raise errors.forbidden(resource, name, detail, GROUP)

    async def _check_binding(
        self, user: request.UserInfo, resource: str, namespace: str, obj: Object, old: Object | None
    ) -> None:
        reference = obj.get("roleRef") or {}
        kind, role_name = str(reference.get("kind") or ""), str(reference.get("name") or "")
        roles = "clusterroles" if kind == "ClusterRole" else "roles"
        if await self._is_authorized(user, "bind", roles, namespace, role_name):
            return
        granted_rules = self._rule_resolver.role_rules(kind, role_name, namespace)
        if granted_rules is None:
            raise errors.not_found(resource, role_name, GROUP)
        problem = await self._describe_missing_rules_in_worker(user, namespace, granted_rules)
        if problem:
            raise errors.forbidden(resource, meta.name_of(obj), problem, GROUP)

    async def _is_authorized(
        self, user: request.UserInfo, verb: str, resource: str, namespace: str, name: str
    ) -> bool:
        decision = await self._authorizer.authorize(
            interface.AuthorizationAttributes(
                user=user,
                verb=verb,
                is_resource_request=True,
                group=GROUP,
                version="*",
                namespace=namespace,
                resource=resource,
                name=name,
            )
        )
        return decision.allowed

    def describe_missing_rules(
        self, user: request.UserInfo, namespace: str, requested: tuple[rules.Rule, ...]
    ) -> str:
        """Describes the rules in ``requested`` that the user lacks, or returns an empty string."""
        granted_rules, problems = self._rule_resolver.granted_rules(user, namespace)
        return self._describe_uncovered_rules(
            user, [grant.rule for grant in granted_rules], requested, problems
        )

    async def _describe_missing_rules_in_worker(
        self, user: request.UserInfo, namespace: str, requested_rules: tuple[rules.Rule, ...]
    ) -> str:
        """Runs ``describe_missing_rules`` in a worker, because its cost depends on the stored roles."""
        granted_rules, problems = self._rule_resolver.granted_rules(user, namespace)
        owner_rules = [grant.rule for grant in granted_rules]
        return await offloading.offload(
            user.name, self._describe_uncovered_rules, user, owner_rules, requested_rules, problems
        )

    @staticmethod
    def _describe_uncovered_rules(
        user: request.UserInfo,
        owner_rules: list[rules.Rule],
        requested_rules: tuple[rules.Rule, ...],
        problems: Iterable[str],
    ) -> str:
        uncovered_rules = rules.uncovered_rules(owner_rules, requested_rules)
        if not uncovered_rules:
            return ""
        rules_text = "\n".join(
            sorted(rules.format_rule(rule) for rule in rules.compact_rules(uncovered_rules))
        )
        groups = " ".join(f'"{group}"' for group in user.groups)
        text = (
            f'user "{user.name}" (groups=[{groups}]) is attempting to grant RBAC permissions '
            f"not currently held:\n{rules_text}"
        )
        if problems:
            text += f"; resolution errors: [{', '.join(dict.fromkeys(problems))}]"
        return text


def only_gc_fields_changed(obj: Object, old: Object) -> bool:
    """Whether only garbage collection fields change, which needs no escalation check.

    Source: kubernetes/pkg/registry/rbac/helpers.go (IsOnlyMutatingGCFields).
    """
    return _without_gc_fields(obj) == _without_gc_fields(old)


def _without_gc_fields(obj: Object) -> Object:
    metadata = {
        key: value for key, value in meta.metadata(obj).items() if key not in _IGNORED_METADATA_FIELDS
    }
    return {**{key: value for key, value in obj.items() if value not in (None, [], {})}, "metadata": metadata}
