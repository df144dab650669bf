"""Reads back the command of a unit that `templates/service.j2` wrote, to run it outside of systemd."""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, NamedTuple

UNITS = "/etc/systemd/system"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""systemd's default PATH."""
_WORD = re.compile(r'"((?:[^"\\]|\\.)*)"|(\S+)')
_ESCAPE = re.compile(r"\\(.)|(%)%|(\$)\$")
_CONTROL = {"n": "\n", "r": "\r", "t": "\t"}


class Command(NamedTuple):
    """A unit's ExecStart, User and Environment."""

    words: list[str]
    user: str
    environment: dict[str, str]

    def flag(self, name: str) -> str:
        """Return the last value of a flag, or "" if it is not set."""
        values = [argument.partition("=")[2] for argument in self.words if argument.startswith(f"--{name}=")]
        return values[-1] if values else ""

    def options(self) -> dict[str, Any]:
        """Return the arguments of `subprocess` that run it as the unit's user."""
        options: dict[str, Any] = {"cwd": "/", "env": {"PATH": PATH, **self.environment}}
        if self.user:
            user = pwd.getpwnam(self.user)
            groups = os.getgrouplist(self.user, user.pw_gid)
            options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": groups, "umask": 0o077}
        return options


def _unescape(match: re.Match[str]) -> str:
    return _CONTROL.get(match[1], match[1]) if match[1] else match[2] or match[3]


def parse(text: str) -> Command:
    """Parse a unit file. Source: systemd.syntax(7), systemd.service(5)."""
    lines = [line.partition("=")[::2] for line in text.replace(" \\\n", " ").split("\n")]
    values = dict(lines)
    argv = [
        quoted_word or unquoted_word
        for quoted_word, unquoted_word in _WORD.findall(values.get("ExecStart", ""))
    ]
    return Command(
        [_ESCAPE.sub(_unescape, argument) for argument in argv],
        values.get("User", ""),
        dict(value.partition("=")[::2] for key, value in lines if key == "Environment"),
    )


def read_unit_command(name: str) -> Command:
    """Return the command on disk; it has no words for a unit that comes from a package."""
    try:
        with open(f"{UNITS}/{name}.service", encoding="utf-8") as file:
            return parse(file.read())
    except FileNotFoundError:
        return parse("")


@contextmanager
def with_credentials(name: str, argv: list[str]) -> Iterator[tuple[list[str], list[int]]]:
    """Yield arguments that name copies of the unit's LoadCredential files, and the descriptors to pass on.

    systemd's own copies belong to the running process, so they can be outdated or missing.
    """
    descriptors = []
    with ExitStack() as files:
        with suppress(FileNotFoundError), open(f"{UNITS}/{name}.service", encoding="utf-8") as unit:
            for key, source in re.findall(r"^LoadCredential=(.+?):(.+)$", unit.read(), re.MULTILINE):
                copy = files.enter_context(open(os.memfd_create(key), "wb", buffering=0))
                with open(source, "rb") as original:
                    copy.write(original.read())
                descriptors.append(copy.fileno())
                path = f"/run/credentials/{name}.service/{key}"
                argv = [word.replace(path, f"/proc/self/fd/{copy.fileno()}") for word in argv]
        yield argv, descriptors
