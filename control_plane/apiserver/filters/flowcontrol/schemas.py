"""Matches requests against FlowSchemas.

Source: k8s.io/apiserver/pkg/util/flowcontrol/rule.go.
"""

from collections.abc import Callable, Iterable, Sequence

from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestInfo, UserInfo

Digest = Callable[[UserInfo, RequestInfo], bool]
_SERVICE_ACCOUNT_PREFIX = "system:serviceaccount:"


class FlowSchema:
    """A compiled FlowSchema. ``distinguisher_method`` is ByUser, ByNamespace, or empty for a single flow."""

    __slots__ = (
        "_rules",
        "distinguisher_method",
        "matching_precedence",
        "name",
        "priority_level_name",
        "uid",
    )

    def __init__(self, obj: Object) -> None:
        spec, metadata = obj.get("spec") or {}, obj["metadata"]
        self.name: str = metadata["name"]
        self.uid: str = metadata.get("uid") or ""
        self.priority_level_name: str = (spec.get("priorityLevelConfiguration") or {}).get("name") or ""
        self.matching_precedence = int(spec.get("matchingPrecedence") or 1000)
        self.distinguisher_method: str = (spec.get("distinguisherMethod") or {}).get("type") or ""
        self._rules = [_Rule(rule) for rule in spec.get("rules") or ()]

    def matches(self, user: UserInfo, info: RequestInfo) -> bool:
        return any(rule.matches(user, info) for rule in self._rules)

    def flow_distinguisher(self, user: UserInfo, info: RequestInfo) -> str:
        if self.distinguisher_method == "ByUser":
            return user.name
        return info.namespace if self.distinguisher_method == "ByNamespace" else ""


def sort_by_precedence(schemas: Iterable[FlowSchema]) -> list[FlowSchema]:
    """Sorts the schemas by matching precedence."""
    return sorted(schemas, key=lambda schema: (schema.matching_precedence, schema.name))


class _Rule:
    def __init__(self, rule: Object) -> None:
        self._subjects: Sequence[Object] = rule.get("subjects") or ()
        self._resource_rules: Sequence[Object] = rule.get("resourceRules") or ()
        self._non_resource_rules: Sequence[Object] = rule.get("nonResourceRules") or ()

    def matches(self, user: UserInfo, info: RequestInfo) -> bool:
        if not any(_matches_subject(subject, user) for subject in self._subjects):
            return False
        if info.is_resource_request:
            return any(_matches_resource_rule(rule, info) for rule in self._resource_rules)
        return any(_matches_non_resource_rule(rule, info) for rule in self._non_resource_rules)


def _matches_subject(subject: Object, user: UserInfo) -> bool:
    match subject.get("kind"):
        case "User":
            return (subject.get("user") or {}).get("name") in ("*", user.name)
        case "Group":
            name = (subject.get("group") or {}).get("name")
            return name == "*" or name in user.groups
        case "ServiceAccount":
            account = subject.get("serviceAccount") or {}
            namespace, name = account.get("namespace"), account.get("name")
            if name == "*":
                return user.name.startswith(f"{_SERVICE_ACCOUNT_PREFIX}{namespace}:")
            return user.name == f"{_SERVICE_ACCOUNT_PREFIX}{namespace}:{name}"
        case _:
            return False


def _contains_or_wildcard(values: Sequence[str], value: str) -> bool:
    return value in values or "*" in values


def _matches_resource_rule(rule: Object, info: RequestInfo) -> bool:
    if not _contains_or_wildcard(rule.get("verbs") or (), info.verb):
        return False
    if not _contains_or_wildcard(rule.get("apiGroups") or (), info.group):
        return False
    resource = f"{info.resource}/{info.subresource}" if info.subresource else info.resource
    if not _contains_or_wildcard(rule.get("resources") or (), resource):
        return False
    if info.namespace:
        return _contains_or_wildcard(rule.get("namespaces") or (), info.namespace)
    return bool(rule.get("clusterScope"))


def _matches_non_resource_rule(rule: Object, info: RequestInfo) -> bool:
    if not _contains_or_wildcard(rule.get("verbs") or (), info.verb):
        return False
    for url in rule.get("nonResourceURLs") or ():
        if url in ("*", info.path):
            return True
        # Unlike in RBAC, a URL also covers the paths below it without a wildcard.
        if info.path.startswith(url.removesuffix("*").removesuffix("/") + "/"):
            return True
    return False
