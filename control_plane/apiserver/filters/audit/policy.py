"""Loads, validates and evaluates the audit policy.

Source: k8s.io/apiserver/pkg/audit/policy/{checker.go, reader.go}, pkg/apis/audit/validation.
"""

from typing import Any, Final

import msgspec

from control_plane.api import nulls
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base import configfile
from control_plane.component_base.flags import UsageError, read_file

NONE, METADATA, REQUEST, REQUEST_RESPONSE = "None", "Metadata", "Request", "RequestResponse"
LEVELS: Final = (NONE, METADATA, REQUEST, REQUEST_RESPONSE)
RECEIVED, STARTED, COMPLETE, PANIC = "RequestReceived", "ResponseStarted", "ResponseComplete", "Panic"
STAGES: Final = (RECEIVED, STARTED, COMPLETE, PANIC)
API_VERSION: Final = "audit.k8s.io/v1"


class _StrictStruct(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    pass


class GroupResources(_StrictStruct, frozen=True):
    """The resources of one API group that a rule matches."""

    group: str = ""
    resources: tuple[str, ...] = ()
    resource_names: tuple[str, ...] = ()


class Rule(_StrictStruct, frozen=True):
    """Assigns an audit level to matching requests."""

    level: str = ""
    users: tuple[str, ...] = ()
    user_groups: tuple[str, ...] = ()
    verbs: tuple[str, ...] = ()
    resources: tuple[GroupResources, ...] = ()
    namespaces: tuple[str, ...] = ()
    non_resource_urls: tuple[str, ...] = msgspec.field(default=(), name="nonResourceURLs")
    omit_stages: tuple[str, ...] = ()
    omit_managed_fields: bool | None = None

    def matches(self, user: UserInfo, info: RequestInfo) -> bool:
        if self.users and user.name not in self.users:
            return False
        if self.user_groups and not any(group in user.groups for group in self.user_groups):
            return False
        if self.verbs and info.verb not in self.verbs:
            return False
        if self.namespaces or self.resources:
            return info.is_resource_request and self._matches_resource_request(info)
        if self.non_resource_urls:
            return not info.is_resource_request and any(
                _path_matches(url, info.path) for url in self.non_resource_urls
            )
        return True

    def _matches_resource_request(self, info: RequestInfo) -> bool:
        if self.namespaces and info.namespace not in self.namespaces:
            return False
        return not self.resources or any(_resource_matches(entry, info) for entry in self.resources)


class Policy(_StrictStruct, frozen=True):
    """The contents of the audit policy file."""

    api_version: str = ""
    kind: str = ""
    metadata: dict[str, Any] = {}
    rules: tuple[Rule, ...] = ()
    omit_stages: tuple[str, ...] = ()
    omit_managed_fields: bool = False


class Decision(msgspec.Struct, frozen=True):
    """How a request is recorded. ``omit_stages`` are the policy's and the rule's together."""

    level: str
    omit_stages: frozenset[str] = frozenset()
    omit_managed_fields: bool = False

    @property
    def level_index(self) -> int:
        return LEVELS.index(self.level)


_NO_AUDIT: Final = Decision(NONE)


class Evaluator:
    """Finds the first rule that matches a request."""

    def __init__(self, policy: Policy) -> None:
        self._rules = [(rule, _decision_for_rule(policy, rule)) for rule in policy.rules]
        self._default_decision = Decision(NONE, frozenset(policy.omit_stages), policy.omit_managed_fields)

    def evaluate(self, user: UserInfo, info: RequestInfo) -> Decision:
        for rule, decision in self._rules:
            if rule.matches(user, info):
                return decision
        return self._default_decision


def _decision_for_rule(policy: Policy, rule: Rule) -> Decision:
    omit_fields = policy.omit_managed_fields if rule.omit_managed_fields is None else rule.omit_managed_fields
    return Decision(rule.level, frozenset((*policy.omit_stages, *rule.omit_stages)), omit_fields)


def _path_matches(pattern: str, path: str) -> bool:
    if pattern == "*":
        return True
    path = path.rstrip("/") if path != "/" else path
    return path == pattern or (pattern.endswith("*") and path.startswith(pattern[:-1].rstrip("*")))


def _resource_matches(entry: GroupResources, info: RequestInfo) -> bool:
    if entry.group not in ("*", info.group):
        return False
    if not entry.resources:
        return True
    full_resource = f"{info.resource}/{info.subresource}" if info.subresource else info.resource
    if entry.resource_names and info.name not in entry.resource_names:
        return False
    for resource in entry.resources:
        if resource in (full_resource, "*"):
            return True
        if info.subresource and resource.startswith("*/") and resource[2:] == info.subresource:
            return True
        if resource.endswith("/*") and resource[:-2] == info.resource:
            return True
    return False


def load(path: str) -> Policy:
    """Strictly decodes and validates a policy file.

    Raises: UsageError that lists all errors.
    """
    try:
        document = configfile.parse(read_file(path, "audit-policy-file"), path)
    except UsageError as error:
        raise UsageError(f"loading audit policy file: {error}") from error
    if not document:
        raise UsageError(f"loading audit policy file: file was empty: {path}")
    try:
        policy = msgspec.convert(nulls.drop_null_fields(document, Policy), Policy)
    except msgspec.ValidationError as error:
        raise UsageError(f"loading audit policy file: failed decoding file {path!r}: {error}") from error
    problems = validate(policy)
    if problems:
        raise UsageError(f"loading audit policy file: {path}: {'; '.join(problems)}")
    return policy


def validate(policy: Policy) -> list[str]:
    if policy.api_version != API_VERSION or policy.kind != "Policy":
        return [
            f"unknown version {policy.api_version}, Kind={policy.kind}: only {API_VERSION} Policy is known"
        ]
    if not policy.rules:
        return ["loaded illegal policy with 0 rules"]
    problems = _validate_stages(policy.omit_stages, "omitStages")
    for index, rule in enumerate(policy.rules):
        problems += _validate_rule(rule, f"rules[{index}]")
    return problems


def _validate_stages(stages: tuple[str, ...], path: str) -> list[str]:
    return [
        f'{path}[{index}]: Invalid value: "{stage}": allowed stages are {",".join(STAGES)}'
        for index, stage in enumerate(stages)
        if stage not in STAGES
    ]


def _validate_rule(rule: Rule, path: str) -> list[str]:
    problems: list[str] = []
    if rule.level not in LEVELS:
        supported_levels = ", ".join(f'"{level}"' for level in LEVELS)
        problems.append(
            f'{path}.level: Unsupported value: "{rule.level}": supported values: {supported_levels}'
            if rule.level
            else f"{path}.level: Required value"
        )
    if rule.non_resource_urls and (rule.resources or rule.namespaces):
        problems.append(
            f"{path}.nonResourceURLs: Invalid value: rules cannot apply to both regular resources and "
            "non-resource URLs"
        )
    for index, url in enumerate(rule.non_resource_urls):
        prefix = f'{path}.nonResourceURLs[{index}]: Invalid value: "{url}"'
        if url == "*":
            continue
        if not url.startswith("/"):
            problems.append(f'{prefix}: non-resource URL rules must begin with a "/" character')
        if "*" in url[:-1]:
            problems.append(
                f"{prefix}: non-resource URL wildcards '*' must be the final character of the rule"
            )
    for index, entry in enumerate(rule.resources):
        if "/" in entry.group or entry.group != entry.group.lower():
            problems.append(f'{path}.resources[{index}].group: Invalid value: "{entry.group}"')
        if entry.resource_names and not entry.resources:
            problems.append(
                f"{path}.resources[{index}].resourceNames: Invalid value: using resourceNames requires at "
                "least one resource"
            )
    return problems + _validate_stages(rule.omit_stages, f"{path}.omitStages")
