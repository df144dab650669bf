"""RBAC: bindings give subjects the rules of roles.

Roles and bindings are followed by subscription and indexed by subject, so that a decision looks only at the
bindings of the user's own names. What a user may do is remembered per (user, namespace, verb, resource) until
any role or binding changes.

Source: kubernetes/plugin/pkg/auth/authorizer/rbac/rbac.go, pkg/registry/rbac/validation/rule.go.
"""

from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from control_plane.api import memo
from control_plane.api.meta import Object
from control_plane.apiserver.authorization import interface, rules
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.storage.interface import Event, Store

GROUP = "rbac.authorization.k8s.io"
NO_OPINION = interface.Decision("no-opinion")
#: The size of the decision cache, which is cleared when it is full.
CACHE_SIZE = 20_000

type Subject = tuple[str, str]
_MANY_RULES = 1000


class Binding(msgspec.Struct, frozen=True):
    """A RoleBinding or (with an empty namespace) a ClusterRoleBinding; ``subjects`` as shown in reasons."""

    namespace: str
    name: str
    role_kind: str
    role_name: str
    subjects: dict[Subject, str]

    def describe(self, subject: Subject) -> str:
        role = f'{self.role_kind} "{self.role_name}" to {self.subjects[subject]}'
        if self.namespace:
            return f'RoleBinding "{self.name}/{self.namespace}" of {role}'
        return f'ClusterRoleBinding "{self.name}" of {role}'


class GrantedRule(msgspec.Struct, frozen=True):
    """A rule that a user holds, with the reason to report when it allows a request."""

    rule: rules.Rule
    reason: str


class _CachedDecisions(msgspec.Struct, frozen=True):
    """The cached decisions for a user, namespace, verb and resource: for all objects, or by name."""

    always: interface.Decision | None
    by_name: dict[str, interface.Decision]
    otherwise: interface.Decision


class RBACAuthorizer:
    """Authorizes requests by Roles, ClusterRoles and their bindings."""

    def __init__(self, store: Store) -> None:
        self._rules_by_role: dict[tuple[str, str], tuple[rules.Rule, ...]] = {}
        self._rules_by_cluster_role: dict[str, tuple[rules.Rule, ...]] = {}
        #: namespace ("" for cluster-wide) → subject → binding's name → binding
        self._bindings_by_namespace: dict[str, dict[Subject, dict[str, Binding]]] = {"": {}}
        self._bindings_by_key: dict[tuple[str, str], Binding] = {}
        self._granted_rules_cache: memo.Memo[tuple[Any, ...], tuple[tuple[GrantedRule, ...], tuple[str, ...]]]
        self._granted_rules_cache = memo.Memo(CACHE_SIZE)
        self._decision_cache: memo.Memo[tuple[Any, ...], _CachedDecisions] = memo.Memo(CACHE_SIZE)
        self._unsubscribe_callbacks: tuple[Callable[[], None], ...] = (
            store.subscribe("clusterroles", self._on_cluster_role),
            store.subscribe("roles", self._on_role),
            store.subscribe("clusterrolebindings", self._on_binding),
            store.subscribe("rolebindings", self._on_binding),
        )

    def close(self) -> None:
        for unsubscribe in self._unsubscribe_callbacks:
            unsubscribe()

    # -- following the store

    def _on_cluster_role(self, event: Event) -> None:
        self._clear_caches()
        if event.type == "DELETED":
            self._rules_by_cluster_role.pop(event.entry.name, None)
        else:
            self._rules_by_cluster_role[event.entry.name] = rules.compile_rules(event.entry.decode())

    def _on_role(self, event: Event) -> None:
        self._clear_caches()
        key = (event.entry.namespace, event.entry.name)
        if event.type == "DELETED":
            self._rules_by_role.pop(key, None)
        else:
            self._rules_by_role[key] = rules.compile_rules(event.entry.decode())

    def _on_binding(self, event: Event) -> None:
        self._clear_caches()
        key = (event.entry.namespace, event.entry.name)
        old_binding = self._bindings_by_key.pop(key, None)
        if old_binding is not None:
            self._unindex_binding(old_binding)
        if event.type != "DELETED":
            binding = parse_binding(event.entry.decode())
            self._bindings_by_key[key] = binding
            for subject in binding.subjects:
                index = self._bindings_by_namespace.setdefault(binding.namespace, {})
                index.setdefault(subject, {})[binding.name] = binding

    def _unindex_binding(self, binding: Binding) -> None:
        if not binding.subjects:
            return
        index = self._bindings_by_namespace[binding.namespace]
        for subject in binding.subjects:
            subject_bindings = index[subject]
            del subject_bindings[binding.name]
            if not subject_bindings:
                del index[subject]
        if binding.namespace and not index:
            del self._bindings_by_namespace[binding.namespace]

    def _clear_caches(self) -> None:
        self._granted_rules_cache.clear()
        self._decision_cache.clear()

    # -- decisions

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        return self.authorize_sync(attributes)

    def authorize_sync(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        user = attributes.user
        key: tuple[Any, ...]
        if attributes.is_resource_request:
            key = (
                user.name, user.groups, attributes.namespace, attributes.verb,
                attributes.group, attributes.resource, attributes.subresource,
            )  # fmt: skip
        else:
            key = (user.name, user.groups, attributes.verb, attributes.path)
        decisions = self._decision_cache.get(key)
        if decisions is None:
            decisions = self._decision_cache.store(key, self._compute_decisions(attributes))
        if decisions.always is not None:
            return decisions.always
        return decisions.by_name.get(attributes.name, decisions.otherwise)

    def _compute_decisions(self, attributes: interface.AuthorizationAttributes) -> _CachedDecisions:
        verb, subresource = attributes.verb, attributes.subresource
        namespace = attributes.namespace if attributes.is_resource_request else ""
        granted_rules, problems = self.granted_rules(attributes.user, namespace)
        full_resource = f"{attributes.resource}/{subresource}" if subresource else attributes.resource
        by_name: dict[str, interface.Decision] = {}
        for grant in granted_rules:
            rule = grant.rule
            if not attributes.is_resource_request:
                if rule.matches_url(verb, attributes.path):
                    return _CachedDecisions(interface.Decision("allow", grant.reason), {}, NO_OPINION)
            elif rule.matches_resource(verb, attributes.group, full_resource, subresource):
                decision = interface.Decision("allow", grant.reason)
                if not rule.resource_names:
                    return _CachedDecisions(decision if not by_name else None, by_name, decision)
                for name in rule.resource_names:
                    by_name.setdefault(name, decision)
        fallback = NO_OPINION
        if problems:
            fallback = interface.Decision("no-opinion", f"RBAC: {format_aggregate_error(problems)}")
        return _CachedDecisions(None, by_name, fallback)

    def granted_rules(
        self, user: UserInfo, namespace: str
    ) -> tuple[tuple[GrantedRule, ...], tuple[str, ...]]:
        """Every rule that ``user`` has in ``namespace`` ("": cluster-wide), and what could not be
        resolved."""
        key = (user.name, user.groups, namespace)
        cached_rules = self._granted_rules_cache.get(key)
        if cached_rules is None:
            cached_rules = self._granted_rules_cache.store(key, self._collect_granted_rules(user, namespace))
        return cached_rules

    def _collect_granted_rules(
        self, user: UserInfo, namespace: str
    ) -> tuple[tuple[GrantedRule, ...], tuple[str, ...]]:
        granted_rules: list[GrantedRule] = []
        seen_rule_ids: set[int] = set()
        problems: list[str] = []
        for binding, subject in self._bindings_of(user, namespace):
            bound_rules = self.role_rules(binding.role_kind, binding.role_name, binding.namespace)
            if bound_rules is None:
                resource = f"{binding.role_kind.lower()}.{GROUP}"
                problems.append(f'{resource} "{binding.role_name}" not found')
                continue
            # Further bindings to a role add nothing, and many of them would multiply a large one.
            if len(granted_rules) > _MANY_RULES and id(bound_rules) in seen_rule_ids:
                continue
            seen_rule_ids.add(id(bound_rules))
            reason = f"RBAC: allowed by {binding.describe(subject)}"
            granted_rules.extend(GrantedRule(rule, reason) for rule in bound_rules)
        return tuple(granted_rules), tuple(problems)

    def _bindings_of(self, user: UserInfo, namespace: str) -> Iterator[tuple[Binding, Subject]]:
        subjects = [("User", user.name), *(("Group", group) for group in user.groups)]
        for scope in ("", namespace) if namespace else ("",):
            index = self._bindings_by_namespace.get(scope)
            if not index:
                continue
            seen: set[str] = set()
            for subject in subjects:
                for name, binding in (index.get(subject) or {}).items():
                    if name not in seen:
                        seen.add(name)
                        yield binding, subject

    def role_rules(self, kind: str, name: str, namespace: str) -> tuple[rules.Rule, ...] | None:
        """Rules of the role that a binding in ``namespace`` refers to; ``None`` if there is no such role."""
        if kind == "ClusterRole":
            return self._rules_by_cluster_role.get(name)
        return self._rules_by_role.get((namespace, name))

    def rules_for(self, user: UserInfo, namespace: str) -> interface.Rules:
        granted_rules, problems = self.granted_rules(user, namespace)
        resource_rules: list[Object] = []
        url_rules: list[Object] = []
        for grant in granted_rules:
            rule = grant.rule
            if rule.resources:
                rule_json = rules.rule_to_object(rule)
                rule_json.pop("nonResourceURLs", None)
                resource_rules.append(rule_json)
            if rule.non_resource_urls:
                url_rules.append(
                    {"verbs": sorted(rule.verbs), "nonResourceURLs": list(rule.non_resource_urls)}
                )
        problem = format_aggregate_error(problems) if problems else ""
        return interface.Rules(resource_rules, url_rules, False, problem)


def parse_binding(obj: Object) -> Binding:
    metadata = obj["metadata"]
    namespace = metadata.get("namespace") or ""
    reference = obj.get("roleRef") or {}
    subjects: dict[Subject, str] = {}
    for subject in obj.get("subjects") or ():
        kind, name = subject.get("kind"), subject.get("name") or ""
        if kind == "ServiceAccount":
            # A ServiceAccount subject defaults to the RoleBinding's namespace.
            owner = subject.get("namespace") or namespace
            if owner:
                key = ("User", f"system:serviceaccount:{owner}:{name}")
                subjects.setdefault(key, f'ServiceAccount "{name}/{owner}"')
        elif kind in ("User", "Group"):
            subjects.setdefault((kind, name), f'{kind} "{name}"')
    return Binding(
        namespace, metadata["name"], reference.get("kind") or "", reference.get("name") or "", subjects
    )


def format_aggregate_error(problems: tuple[str, ...]) -> str:
    """Formats messages like upstream's aggregate errors."""
    distinct_problems = list(dict.fromkeys(problems))
    return distinct_problems[0] if len(distinct_problems) == 1 else "[" + ", ".join(distinct_problems) + "]"
