"""The chain of authorizers.

``system:masters`` is checked first, so that administrators can always fix a broken policy.

Source: k8s.io/apiserver/pkg/authorization/{union,authorizerfactory,metrics}.
"""

from collections.abc import Sequence
from typing import Protocol

import msgspec

from control_plane.apiserver import request
from control_plane.apiserver.authorization import interface, metrics


class ModeAuthorizer(interface.Authorizer, interface.RuleResolver, Protocol):
    """One authorization mode."""


class NamedAuthorizer(msgspec.Struct, frozen=True):
    """An authorizer with its metric labels. Decisions are only counted if it has a ``type``.

    ``name`` also prefixes the reason when it has no opinion.
    """

    authorizer: ModeAuthorizer
    type: str = ""
    name: str = ""


class UnionAuthorizer:
    """Calls the authorizers in order until one allows or denies the request."""

    def __init__(self, modes: Sequence[NamedAuthorizer]) -> None:
        self.replace_authorizers(modes)

    def replace_authorizers(self, modes: Sequence[NamedAuthorizer]) -> None:
        """Replaces the chain of authorizers."""
        self._authorizers = tuple((mode.authorizer, mode) for mode in modes)

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        reasons: list[str] = []
        problems: list[str] = []
        for authorizer, mode in self._authorizers:
            decision = await authorizer.authorize(attributes)
            if decision.verdict != "no-opinion":
                if mode.type:
                    outcome = "allowed" if decision.verdict == "allow" else "denied"
                    metrics.DECISIONS.record_decision(mode.type, mode.name, outcome)
                return decision
            if decision.reason:
                reasons.append(f"{mode.name}: {decision.reason}")
            if decision.error:
                problems.append(decision.error)
        return interface.Decision("no-opinion", "\n".join(reasons), format_aggregate_error(problems))

    def rules_for(self, user: request.UserInfo, namespace: str) -> interface.Rules:
        resource_rules: list[dict[str, object]] = []
        url_rules: list[dict[str, object]] = []
        problems: list[str] = []
        is_incomplete = False
        for authorizer, _ in self._authorizers:
            resolved_rules = authorizer.rules_for(user, namespace)
            resource_rules += resolved_rules.resource
            url_rules += resolved_rules.non_resource
            is_incomplete = is_incomplete or resolved_rules.incomplete
            if resolved_rules.error:
                problems.append(resolved_rules.error)
        return interface.Rules(resource_rules, url_rules, is_incomplete, format_aggregate_error(problems))


def format_aggregate_error(problems: Sequence[str]) -> str:
    """Formats messages like upstream's aggregate errors."""
    distinct_problems = list(dict.fromkeys(problems))
    if len(distinct_problems) < 2:
        return distinct_problems[0] if distinct_problems else ""
    return "[" + ", ".join(distinct_problems) + "]"


class PrivilegedGroups:
    """Allows every request from members of the given groups."""

    def __init__(self, *groups: str) -> None:
        self._groups = frozenset(groups)

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        if self._groups.intersection(attributes.user.groups):
            return interface.Decision("allow")
        return interface.Decision("no-opinion")

    def rules_for(self, user: request.UserInfo, namespace: str) -> interface.Rules:
        return interface.Rules([], [], False)


class AlwaysAllow:
    """Allows every request."""

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        return interface.Decision("allow")

    def rules_for(self, user: request.UserInfo, namespace: str) -> interface.Rules:
        resources: dict[str, object] = {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}
        return interface.Rules([resources], [{"verbs": ["*"], "nonResourceURLs": ["*"]}], False)


class AlwaysDeny:
    """Never allows a request."""

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        return interface.Decision("no-opinion", "Everything is forbidden.")

    def rules_for(self, user: request.UserInfo, namespace: str) -> interface.Rules:
        return interface.Rules([], [], False)
