"""Parses ansible-playbook's events, and derives failures and change counts. No I/O."""

import json
from collections.abc import Iterable
from typing import Any

import msgspec

_SUDO_PROMPT_HINT = "KubeForge cannot answer this sudo; allow passwordless sudo, or use ansible_user: root"
_HINTS = (
    ("unknown sudo prompt", _SUDO_PROMPT_HINT),
    # Ansible reports these two timeouts as an unreachable machine.
    ("waiting for privilege escalation prompt", _SUDO_PROMPT_HINT),
    ("Timed out waiting for become success", _SUDO_PROMPT_HINT),
    (
        "unreachable",
        "the machine is unreachable over SSH; bring it back and run the command again to resume",
    ),
    ("No space left", "free some disk space on the machine and run the command again"),
    (
        "Could not get lock",
        "another package manager is running on the machine; let it finish and run the command again",
    ),
    (
        "Failed to update apt cache",
        "the machine cannot reach its package mirror; check its network and apt sources",
    ),
    ("Temporary failure resolving", "the machine cannot resolve names; check its /etc/resolv.conf"),
    ("Unable to fetch", "the machine cannot reach its package mirror; check its network and apt sources"),
    (
        "No package matching",
        "the package is not in the machine's apt sources; add the distribution's main repository",
    ),
    ("Incorrect sudo password", "correct ansible_become_password, or the password that you entered for -K"),
    ("Missing sudo password", "add -K, set ansible_become_password or allow passwordless sudo"),
)


class Diff(msgspec.Struct, frozen=True, kw_only=True):
    """One change of content; `before` and `after` are text, `prepared` a ready-made description."""

    path: str = ""
    before: Any = ""
    after: Any = ""
    before_header: str = ""
    after_header: str = ""
    prepared: str = ""


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One line from the callback; which fields are set depends on `event`."""

    event: str
    name: str = ""
    host: str = ""
    task: str = ""
    action: str = ""
    status: str = ""
    seconds: float = 0.0
    left: int = 0
    handler: bool = False
    hidden: bool = False
    tags: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    output: dict[str, Any] = {}
    diff: tuple[Diff, ...] = ()
    hosts: dict[str, dict[str, int]] = {}
    rendered_call: str = ""


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """A step that failed on a machine."""

    machine: str
    step: str
    cause: str
    excerpt: str
    hint: str


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """Counts for each machine when the playbook ended."""

    changed: dict[str, int]
    ok: dict[str, int]


def parse(line: str) -> Event:
    """Read one line from the callback.

    Raises: msgspec.MsgspecError.
    """
    return msgspec.convert(json.loads(line), Event)


def collect_failures(events: Iterable[Event]) -> list[Failure]:
    """Return the failing steps, the first for each machine."""
    by_machine: dict[str, Failure] = {}
    for event in events:
        if (
            event.event == "result"
            and event.status in ("failed", "unreachable")
            and event.host not in by_machine
        ):
            by_machine[event.host] = failure_from_event(event)
    return list(by_machine.values())


def failure_from_event(event: Event) -> Failure:
    """Convert a failed result to a cause, an output excerpt and a hint."""
    if event.hidden:
        cause, excerpt = "failed; its output is hidden because it may contain secrets", ""
    else:
        cause = _failure_cause(event.output)
        parts = [_to_text(event.output.get(key)) for key in ("stderr", "module_stderr", "stdout")]
        excerpt = "\n".join(text for text in parts if text)
        # Our own steps put a service's last log lines below the first line of their message.
        excerpt = excerpt or _to_text(event.output.get("msg")).partition("\n")[2]
        if cause == "non-zero return code" or cause.startswith("MODULE FAILURE"):
            cause = _last_line(excerpt) or cause
        if event.status == "unreachable" and "Host key verification failed" in excerpt:
            cause = "ssh does not trust its host key"
    text = f"{event.status} {cause} {excerpt}"
    hint = next(
        (hint for marker, hint in _HINTS if marker in text),
        "fix the cause and run the command again; it resumes at this step",
    )
    return Failure(
        machine=event.host, step=step_name(event.task), cause=cause, excerpt=_tail(excerpt, 20), hint=hint
    )


def step_name(task: str) -> str:
    """Return a task's display name, shortening Ansible's name for role argument validation."""
    return task.partition(" - ")[0].replace("Validating arguments against arg spec 'main'", "Check arguments")


def summarize_events(events: Iterable[Event]) -> Summary:
    hosts: dict[str, dict[str, int]] = {}
    for event in events:
        if event.event == "stats":
            hosts = event.hosts
    return Summary(
        changed={name: counts.get("changed", 0) for name, counts in sorted(hosts.items())},
        ok={name: counts.get("ok", 0) for name, counts in sorted(hosts.items())},
    )


def _to_text(value: Any) -> str:
    if isinstance(value, list):
        return "\n".join(str(item) for item in value)
    return str(value or "").strip()


def _failure_cause(output: dict[str, Any]) -> str:
    """Return a module's message on one line, with the first items if it introduces a list."""
    lines = [line.strip() for line in _to_text(output.get("msg") or output.get("reason")).splitlines()]
    if lines and lines[0].endswith(":"):
        return " ".join([lines[0], "; ".join(dict.fromkeys(lines[1:4]))])
    return lines[0] if lines else "failed"


def _last_line(text: str) -> str:
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    return lines[-1] if lines else ""


def _tail(text: str, lines: int) -> str:
    return "\n".join(text.splitlines()[-lines:])
