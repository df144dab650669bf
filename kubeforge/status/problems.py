"""A problem of a cluster, as `status`, the dashboard and support bundles show it. No I/O."""

import enum
import json
import re
import shlex
from collections.abc import Iterable, Iterator
from typing import Literal

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge import terminal, vault_values

type Topic = Literal["nodes", "pods", "pending", "inventory", "maintenance"]
"""The dashboard's page with the details."""
MAX_SHOWN = 10
"""How many affected objects the text of a problem names. JSON has them all."""
_MAX_QUOTE_LENGTH = 400
_OWNER = re.compile(r"[A-Za-z0-9-]{1,63} [a-z0-9.-]{1,253}")
"""The API server accepts any text as an owner's kind and name."""
_COMMAND = re.compile(r"\bkube(?:forge|ctl) [-a-z]")


class Severity(enum.StrEnum):
    """From the worst to the mildest. Only an error makes the cluster unhealthy."""

    ERROR = "error"
    WORKLOAD = "workload"
    WARNING = "warning"
    NOTICE = "notice"


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """`cause` and `remedy` are sentences, and `affects` names objects, the most important first."""

    severity: Severity = Severity.ERROR
    topic: Topic = "nodes"
    cause: str
    affects: tuple[str, ...] = ()
    remedy: str = ""

    def __str__(self) -> str:
        affects = f"Affects: {'; '.join(self.shown_affects)}." if self.affects else ""
        return " ".join(filter(None, (self.cause, self.remedy, affects)))

    @property
    def shown_affects(self) -> tuple[str, ...]:
        hidden = len(self.affects) - MAX_SHOWN
        return (*self.affects[:MAX_SHOWN], f"and {hidden} more") if hidden > 1 else self.affects


def from_texts(
    texts: Iterable[object],
    severity: Severity = Severity.ERROR,
    topic: Topic = "nodes",
    *,
    affects: tuple[str, ...] = (),
    remedy: str = "",
) -> Iterator[Problem]:
    """Convert messages that other commands print too. `remedy` is for those that do not end in advice."""
    for text in map(str, texts):
        cause, advice = text, remedy
        if command := _COMMAND.search(text):
            end = max(text.rfind(mark, 0, command.start()) for mark in (". ", "; "))
            cause, advice = (f"{text[:end]}.", text[end + 2 :]) if end > 0 else (text, "")
            advice = advice[:1].upper() + advice[1:]
        yield Problem(severity=severity, topic=topic, cause=cause, affects=affects, remedy=advice)


def worst_first(found: Iterable[Problem]) -> tuple[Problem, ...]:
    """Sort by severity, which keeps causes before their symptoms, and keep each text on one line."""
    ranks = {severity: rank for rank, severity in enumerate(Severity)}
    return tuple(
        msgspec.structs.replace(
            problem,
            cause=terminal.escape_line(problem.cause),
            affects=tuple(map(terminal.escape_line, problem.affects)),
            remedy=terminal.escape_line(problem.remedy),
        )
        for problem in sorted(dict.fromkeys(found), key=lambda problem: ranks[problem.severity])
    )


def quote(text: object) -> str:
    """Quote what a tenant or a node wrote, so that it cannot pass for our advice."""
    line = " ".join(vault_values.hide(str(text)).split())
    shortened = f"{line[:_MAX_QUOTE_LENGTH]}..." if line[_MAX_QUOTE_LENGTH:] else line
    return json.dumps(shortened, ensure_ascii=False)


def kubectl(obj: Object, *arguments: str) -> str:
    """Return a command for the object's namespace, in backticks."""
    return f"`{shlex.join(['kubectl', '-n', meta.namespace_of(obj), *arguments])}`"


def owner_of(obj: Object) -> str:
    """Return the kind and name of the workload that controls a pod or ReplicaSet, or an empty string.

    The names of ReplicaSets and of scheduled Jobs show their owners, which saves reading them.
    """
    if not (owner := meta.controller_of(obj)):
        return ""
    kind, name = owner["kind"], owner["name"]
    if not _OWNER.fullmatch(f"{kind} {name}"):
        return "An owner with an invalid name"
    if kind == "ReplicaSet" and (suffix := meta.labels_of(obj).get("pod-template-hash")):
        return f"Deployment {name.removesuffix(f'-{suffix}')}"
    if kind == "Job" and (match := re.fullmatch(r"(.+)-[0-9]{8}", name)):
        return f"CronJob {match[1]}"
    return f"{kind} {name}"
