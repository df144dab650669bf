"""ABAC: a file of policies, one JSON object per line, read once at start.

Source: kubernetes/pkg/auth/authorizer/abac/abac.go, pkg/apis/abac (v0, v1beta1).
"""

from collections.abc import Iterator
from pathlib import Path

import msgspec

from control_plane.apiserver.authorization import interface
from control_plane.apiserver.request import ALL_AUTHENTICATED, UserInfo

ALLOW = interface.Decision("allow")
NO_MATCH = interface.Decision("no-opinion", "No policy matched.")
_GROUP_VERSION = "abac.authorization.kubernetes.io/v1beta1"
_READ_ONLY = ("get", "list", "watch")


class Policy(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """One ABAC policy line, in which ``*`` is a wildcard."""

    user: str = ""
    group: str = ""
    readonly: bool = False
    api_group: str = msgspec.field(default="", name="apiGroup")
    resource: str = ""
    namespace: str = ""
    non_resource_path: str = msgspec.field(default="", name="nonResourcePath")

    def matches_subject(self, user: UserInfo) -> bool:
        if self.user and self.user not in ("*", user.name):
            return False
        if self.group and self.group != "*" and self.group not in user.groups:
            return False
        return bool(self.user or self.group)

    def matches(self, attributes: interface.AuthorizationAttributes) -> bool:
        if not self.matches_subject(attributes.user):
            return False
        if self.readonly and attributes.verb not in _READ_ONLY:
            return False
        if attributes.is_resource_request:
            return (
                self.namespace in ("*", attributes.namespace)
                and self.resource in ("*", attributes.resource)
                and self.api_group in ("*", attributes.group)
            )
        pattern = self.non_resource_path
        if pattern in ("*", attributes.path):
            return True
        return pattern.endswith("*") and attributes.path.startswith(pattern.rstrip("*"))


class _VersionedPolicy(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    api_version: str = ""
    kind: str = ""
    metadata: dict[str, object] = {}
    spec: Policy = Policy()


class _UnversionedPolicy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The legacy policy format without an apiVersion."""

    user: str = ""
    group: str = ""
    readonly: bool = False
    resource: str = ""
    namespace: str = ""

    def to_policy(self) -> Policy:
        """Converts the policy. Omitted fields are wildcards, and no subject means all authenticated users."""
        is_wildcard = "*" in (self.user, self.group) or not (self.user or self.group)
        return Policy(
            user="" if is_wildcard else self.user,
            group=ALL_AUTHENTICATED if is_wildcard else self.group,
            readonly=self.readonly,
            api_group="*",
            namespace=self.namespace or "*",
            resource=self.resource or "*",
            non_resource_path="" if self.namespace or self.resource else "*",
        )


class ABACAuthorizer:
    """Allows a request if any ABAC policy matches it."""

    def __init__(self, policies: tuple[Policy, ...]) -> None:
        self._policies = policies

    async def authorize(self, attributes: interface.AuthorizationAttributes) -> interface.Decision:
        return ALLOW if any(policy.matches(attributes) for policy in self._policies) else NO_MATCH

    def rules_for(self, user: UserInfo, namespace: str) -> interface.Rules:
        resources: list[dict[str, object]] = []
        urls: list[dict[str, object]] = []
        for policy in self._policies:
            if not policy.matches_subject(user) or policy.namespace not in ("*", namespace):
                continue
            verbs = list(_READ_ONLY) if policy.readonly else ["*"]
            if policy.resource:
                resources.append(
                    {"verbs": verbs, "apiGroups": [policy.api_group], "resources": [policy.resource]}
                )
            if policy.non_resource_path:
                urls.append({"verbs": verbs, "nonResourceURLs": [policy.non_resource_path]})
        return interface.Rules(resources, urls, False)


def load(path: str) -> ABACAuthorizer:
    """Reads the policy file.

    Raises: OSError, ValueError with the line that is wrong.
    """
    return ABACAuthorizer(tuple(_parse_policies(path, Path(path).read_text())))


def _parse_policies(path: str, text: str) -> Iterator[Policy]:
    for number, line in enumerate(text.splitlines(), 1):
        stripped_line = line.strip()
        if not stripped_line or stripped_line.startswith("#"):
            continue
        try:
            policy_document = msgspec.json.decode(line, type=dict)
            if "kind" in policy_document or "apiVersion" in policy_document:
                policy_line = msgspec.json.decode(line, type=_VersionedPolicy)
                if (policy_line.api_version, policy_line.kind) != (_GROUP_VERSION, "Policy"):
                    raise ValueError(
                        f'no kind "{policy_line.kind}" is registered for version "{policy_line.api_version}"'
                    )
                yield _expand_wildcard_subject(policy_line.spec)
            else:
                yield msgspec.json.decode(line, type=_UnversionedPolicy).to_policy()
        except ValueError as error:
            raise ValueError(f"error reading policy file {path}, line {number}: {line}: {error}") from error


def _expand_wildcard_subject(policy: Policy) -> Policy:
    """Replaces a wildcard user or group with ``system:authenticated``."""
    if "*" in (policy.user, policy.group):
        return msgspec.structs.replace(policy, user="", group=ALL_AUTHENTICATED)
    return policy
