"""Rules: which requests meet with an accident, and with which. Pure, but for the counters of ``Running``.

A rule's chances are drawn from its own generator, one for each request that it matches: the same seed and the
same requests give the same accidents, whatever other rules there are.
"""

from __future__ import annotations

import fnmatch
import random
from collections.abc import Iterable

import msgspec

from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestInfo, UserInfo
from control_plane.component_base import configfile
from control_plane.lib.duration import parse_duration

CODES = (409, 429, 500, 503, 504)
#: These run the cluster, not the test: only a rule with ``users`` or ``userAgents`` concerns them.
OWN_USERS = (
    "system:apiserver",
    "system:kube-controller-manager",
    "system:kube-scheduler",
    "system:node:*",
    "system:serviceaccount:kube-system:*",
)
OWN_AGENTS = ("kube-controller-manager/*", "kube-scheduler/*", "kubelet/*")
_CONFLICTING = frozenset(("update", "patch", "delete"))
#: Accidents of what comes after the request was let in.
_BEHIND = ("cutWatches", "endWatches", "expireVersions", "failWebhooks")
_WRITING = frozenset(("create", "update", "patch", "delete", "deletecollection"))


class Rule(
    msgspec.Struct, frozen=True, kw_only=True, rename="camel", forbid_unknown_fields=True, omit_defaults=True
):
    """Who and what is matched (patterns with ``*``; an empty list matches all), how often, and one accident.

    ``resources`` are plurals, with their group or without, and with the subresource (``pods``,
    ``deployments.apps``, ``pods/status``). ``after``: so many matching requests pass first.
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

    #: Waits so long first; may stand beside another accident.
    delay: str = ""
    #: Answers with this code.
    refuse: int | None = None
    #: Seconds that a 429 asks to wait.
    retry_after: int = 1
    #: The write takes effect, but its answer never arrives.
    lose_answer: bool = False
    #: Watches break off after so long, those that run too.
    cut_watches: str = ""
    #: Watches end in good order after so long, as they do every few minutes.
    end_watches: str = ""
    #: A watch or a list that goes on from an earlier answer is told that this is too old.
    expire_versions: bool = False
    #: The service account's token is not valid any more; a new one is.
    expire_tokens: bool = False
    #: Admission webhooks of these names do not answer for the matched requests.
    fail_webhooks: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        accidents = self.accidents()
        if len(accidents) > 1:
            raise ValueError(f"a rule injects one fault, not {' and '.join(accidents)}; use two rules")
        if not accidents and not self.delay:
            raise ValueError("the rule injects no fault; add one, for example refuse: 429")
        if self.delay and set(accidents) & set(_BEHIND):
            raise ValueError(f"delay and {accidents[0]} cannot be combined; use two rules")
        if self.refuse is not None and self.refuse not in CODES:
            raise ValueError(f"refuse must be one of {', '.join(map(str, CODES))}, not {self.refuse}")
        if not 0 < self.probability <= 1:
            raise ValueError("probability must be more than 0 and at most 1")
        if self.after < 0 or self.retry_after < 0 or (self.count is not None and self.count < 1):
            raise ValueError("after and retryAfter must not be negative, count must be at least 1")
        for text in (self.delay, self.cut_watches, self.end_watches):
            if text and parse_duration(text) < 0:
                raise ValueError(f'"{text}" is negative')

    def accidents(self) -> list[str]:
        """The fields that say what happens, ``delay`` aside."""
        found = {
            "refuse": self.refuse is not None,
            "loseAnswer": self.lose_answer,
            "cutWatches": bool(self.cut_watches),
            "endWatches": bool(self.end_watches),
            "expireVersions": self.expire_versions,
            "expireTokens": self.expire_tokens,
            "failWebhooks": bool(self.fail_webhooks),
        }
        return [name for name, given in found.items() if given]


class Document(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """``seed``: none: drawn, and told by ``Running.report``, so that a failure can be repeated."""

    rules: tuple[Rule, ...] = ()
    seed: int | None = None


class Request(msgspec.Struct, frozen=True):
    """What rules look at. ``continues``: a watch or a list that goes on from an earlier answer."""

    info: RequestInfo
    user: UserInfo
    user_agent: str = ""
    continues: bool = False


def parse(data: bytes, where: str) -> Document:
    """YAML or JSON. Raises: UsageError, with the field that is wrong."""
    document = configfile.parse(data, where)
    return configfile.decode({} if document is None else document, Document, where)


class Running:
    """A rule at work."""

    def __init__(self, rule: Rule, chances: random.Random) -> None:
        self.rule = rule
        self.matched = self.happened = 0
        self._chances = chances

    def concerns(self, request: Request) -> bool:
        rule, info, user, agent = self.rule, request.info, request.user.name, request.user_agent
        if not info.is_resource_request:
            return False
        if not (rule.users or rule.user_agents) and (_fits(OWN_USERS, user) or _fits(OWN_AGENTS, agent)):
            return False
        return (
            (not rule.users or _fits(rule.users, user))
            and (not rule.user_agents or _fits(rule.user_agents, agent))
            and (not rule.verbs or info.verb in rule.verbs)
            and (not rule.resources or any(_fits(rule.resources, name) for name in _names(info)))
            and (not rule.namespaces or _fits(rule.namespaces, info.namespace))
            and (not rule.names or _fits(rule.names, info.name))
            and _possible(rule, request)
        )

    def happens(self, request: Request) -> bool:
        """Whether it does this time; counts."""
        if not self.concerns(request):
            return False
        rule = self.rule
        self.matched += 1
        # Drawn for every match, so that the others' places do not depend on these limits.
        drawn = self._chances.random() < rule.probability
        if self.matched <= rule.after or self.spent or not drawn:
            return False
        self.happened += 1
        return True

    @property
    def spent(self) -> bool:
        count = self.rule.count
        if count is None and self.rule.expire_tokens:
            count = 1  # or the next token would be the next to expire
        return count is not None and self.happened >= count

    def report(self) -> Object:
        return {**msgspec.to_builtins(self.rule), "matched": self.matched, "happened": self.happened}


class RuleSet:
    """The rules of one document at work."""

    def __init__(self, document: Document) -> None:
        self.seed = random.getrandbits(31) if document.seed is None else document.seed
        self.rules = [
            Running(rule, random.Random(f"{self.seed}/{index}")) for index, rule in enumerate(document.rules)
        ]

    def report(self) -> Object:
        return {"seed": self.seed, "rules": [running.report() for running in self.rules]}


def _fits(patterns: Iterable[str], text: str) -> bool:
    return any(fnmatch.fnmatchcase(text, pattern) for pattern in patterns)


def _names(info: RequestInfo) -> tuple[str, str]:
    """``deployments/status`` and ``deployments.apps/status``."""
    below = f"/{info.subresource}" if info.subresource else ""
    group = f".{info.group}" if info.group else ""
    return info.resource + below, info.resource + group + below


def _possible(rule: Rule, request: Request) -> bool:
    """Whether upstream's server could have this accident with such a request."""
    verb = request.info.verb
    if rule.refuse == 409:
        return verb in _CONFLICTING
    if rule.cut_watches or rule.end_watches:
        return verb == "watch"
    if rule.expire_versions:
        return request.continues
    if rule.lose_answer:
        return verb in _WRITING
    return True
