"""Fault injection rules, which select the requests to fail and how.

Each rule has its own random generator, so the same seed and requests give the same faults regardless of other
rules.
"""

import fnmatch
import random
from collections.abc import Iterable

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base import configfile
from control_plane.lib.duration import parse_duration

CODES = (409, 429, 500, 503, 504)
#: Cluster components are only affected by rules that set ``users`` or ``userAgents``.
CONTROL_PLANE_USERS = (
    "system:apiserver",
    "system:kube-controller-manager",
    "system:kube-scheduler",
    "system:node:*",
    "system:serviceaccount:kube-system:*",
)
CONTROL_PLANE_AGENTS = ("kube-controller-manager/*", "kube-scheduler/*", "kubelet/*")
_CONFLICT_VERBS = frozenset(("update", "patch", "delete"))
#: Faults that take effect in the handler.
_HANDLER_FAULTS = ("cutWatches", "endWatches", "expireVersions", "failWebhooks")
_WRITE_VERBS = frozenset(("create", "update", "patch", "delete", "deletecollection"))


class Rule(
    msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True, omit_defaults=True
):
    """One fault with its request patterns and frequency. An empty pattern list matches everything.

    Patterns can contain ``*``. ``resources`` look like ``pods``, ``deployments.apps`` or ``pods/status``.
    ``after`` is the number of matching requests to skip first.
    """

    name: str = ""
    verbs: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()
    namespaces: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    user_agents: tuple[str, ...] = ()
    after: int = 0
    count: int | None = None
    probability: float = 1.0

    #: Delays the request. It can be combined with another fault.
    delay: str = ""
    #: Responds with this status code.
    refuse: int | None = None
    #: The Retry-After of a 429, in seconds.
    retry_after: int = 1
    #: The write succeeds, but its response is lost.
    lose_answer: bool = False
    #: Aborts new and running watches after this duration.
    cut_watches: str = ""
    #: Ends watches cleanly after this duration.
    end_watches: str = ""
    #: Fails resumed watches and continued lists as expired.
    expire_versions: bool = False
    #: Invalidates the request's service account token. A new token works.
    expire_tokens: bool = False
    #: Makes the named admission webhooks unreachable for matching requests.
    fail_webhooks: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        fault_types = self.fault_names()
        if len(fault_types) > 1:
            raise ValueError(f"a rule injects one fault, not {' and '.join(fault_types)}; use two rules")
        if not fault_types and not self.delay:
            raise ValueError("the rule injects no fault; add one, for example refuse: 429")
        if self.delay and set(fault_types) & set(_HANDLER_FAULTS):
            raise ValueError(f"delay and {fault_types[0]} cannot be combined; use two rules")
        if self.refuse is not None and self.refuse not in CODES:
            raise ValueError(f"refuse must be one of {', '.join(map(str, CODES))}, not {self.refuse}")
        if not 0 < self.probability <= 1:
            raise ValueError("probability must be more than 0 and at most 1")
        if self.after < 0 or self.retry_after < 0 or (self.count is not None and self.count < 1):
            raise ValueError("after and retryAfter must not be negative, count must be at least 1")
        for text in (self.delay, self.cut_watches, self.end_watches):
            if text and parse_duration(text) < 0:
                raise ValueError(f'"{text}" is negative')

    def fault_names(self) -> list[str]:
        """The names of the fault fields that are set, except ``delay``."""
        is_set_by_name = {
            "refuse": self.refuse is not None,
            "loseAnswer": self.lose_answer,
            "cutWatches": bool(self.cut_watches),
            "endWatches": bool(self.end_watches),
            "expireVersions": self.expire_versions,
            "expireTokens": self.expire_tokens,
            "failWebhooks": bool(self.fail_webhooks),
        }
        return [name for name, is_set in is_set_by_name.items() if is_set]


class Document(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A list of rules. Without a ``seed``, one is chosen and reported so that a run can be repeated."""

    rules: tuple[Rule, ...] = ()
    seed: int | None = None


class Request(msgspec.Struct, frozen=True):
    """The request attributes that rules match. ``continues`` marks a resumed watch or list."""

    info: RequestInfo
    user: UserInfo
    user_agent: str = ""
    continues: bool = False


def parse(data: bytes, source: str) -> Document:
    """Parses rules from YAML or JSON.

    Raises: UsageError, with the field that is wrong.
    """
    document = configfile.parse(data, source)
    return configfile.decode({} if document is None else document, Document, source)


class ActiveRule:
    """An active rule with its counters and random generator."""

    def __init__(self, rule: Rule, chances: random.Random) -> None:
        self.rule = rule
        self.matched_count = self.injected_count = 0
        self._rng = chances

    def matches_request(self, request: Request) -> bool:
        rule, info, user, agent = self.rule, request.info, request.user.name, request.user_agent
        if not info.is_resource_request:
            return False
        if not (rule.users or rule.user_agents) and (
            _matches_any_pattern(CONTROL_PLANE_USERS, user)
            or _matches_any_pattern(CONTROL_PLANE_AGENTS, agent)
        ):
            return False
        return (
            (not rule.users or _matches_any_pattern(rule.users, user))
            and (not rule.user_agents or _matches_any_pattern(rule.user_agents, agent))
            and (not rule.verbs or info.verb in rule.verbs)
            and (
                not rule.resources
                or any(_matches_any_pattern(rule.resources, name) for name in _resource_names(info))
            )
            and (not rule.namespaces or _matches_any_pattern(rule.namespaces, info.namespace))
            and (not rule.names or _matches_any_pattern(rule.names, info.name))
            and _is_fault_plausible(rule, request)
        )

    def should_inject(self, request: Request) -> bool:
        """Counts the request and decides whether to inject the fault."""
        if not self.matches_request(request):
            return False
        rule = self.rule
        self.matched_count += 1
        # Draw for every match, so that the limits do not shift the random sequence.
        is_selected = self._rng.random() < rule.probability
        if self.matched_count <= rule.after or self.is_exhausted or not is_selected:
            return False
        self.injected_count += 1
        return True

    @property
    def is_exhausted(self) -> bool:
        count = self.rule.count
        if count is None and self.rule.expire_tokens:
            count = 1  # Otherwise the replacement token would expire too.
        return count is not None and self.injected_count >= count

    def status_report(self) -> Object:
        return {
            **msgspec.to_builtins(self.rule),
            "matched": self.matched_count,
            "happened": self.injected_count,
        }


class RuleSet:
    """The active rules of one document."""

    def __init__(self, document: Document) -> None:
        self.seed = random.getrandbits(31) if document.seed is None else document.seed
        self.rules = [
            ActiveRule(rule, random.Random(f"{self.seed}/{index}"))
            for index, rule in enumerate(document.rules)
        ]

    def status_report(self) -> Object:
        return {"seed": self.seed, "rules": [active_rule.status_report() for active_rule in self.rules]}


def _matches_any_pattern(patterns: Iterable[str], text: str) -> bool:
    return any(fnmatch.fnmatchcase(text, pattern) for pattern in patterns)


def _resource_names(info: RequestInfo) -> tuple[str, str]:
    """Returns the resource's name without and with its group, such as ``deployments.apps/status``."""
    suffix = f"/{info.subresource}" if info.subresource else ""
    group = f".{info.group}" if info.group else ""
    return info.resource + suffix, info.resource + group + suffix


def _is_fault_plausible(rule: Rule, request: Request) -> bool:
    """Whether a real API server could fail this request in this way."""
    verb = request.info.verb
    if rule.refuse == 409:
        return verb in _CONFLICT_VERBS
    if rule.cut_watches or rule.end_watches:
        return verb == "watch"
    if rule.expire_versions:
        return request.continues
    if rule.lose_answer:
        return verb in _WRITE_VERBS
    return True
