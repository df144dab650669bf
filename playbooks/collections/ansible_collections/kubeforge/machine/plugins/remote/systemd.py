"""Thin wrappers around systemctl and journalctl."""

from __future__ import annotations

import glob
import re
import subprocess
import time

PROPERTIES = (
    "LoadState",
    "ActiveState",
    "SubState",
    "UnitFileState",
    "NeedDaemonReload",
    "InactiveExitTimestampMonotonic",
    "StateChangeTimestampMonotonic",
    "FragmentPath",
    "DropInPaths",
    "MainPID",
    "NRestarts",
    "Job",
)
RUNNING = ("active", "activating", "reloading")
UNLOADABLE = ("masked", "bad-setting", "error")
"""The load states of a unit whose file is empty, incomplete or malformed."""
LINKS = "/etc/systemd/system/*.wants"
_STACK_LINE = re.compile(
    r"goroutine \d+ .*\]:$|\t\S+\.(go|s):\d+|created by \S+|[\w./%-]+\.\S*\(.*\)$|panic\("
)
_STACK_FIELD = re.compile(r',"stacktrace":".*"')
PREFETCHED: dict[str, dict[str, str]] = {}
"""The properties of units, while a program that changes nothing asks for many."""


def show(name: str) -> dict[str, str]:
    """Return the unit's properties; an unknown unit has LoadState `not-found`."""
    return show_all([name])[name]


def show_all(names: list[str]) -> dict[str, dict[str, str]]:
    """Return the properties of each unit, by one call."""
    if all(name in PREFETCHED for name in names):
        return {name: dict(PREFETCHED[name]) for name in names}
    result = subprocess.run(
        ["systemctl", "show", f"--property={','.join(PROPERTIES)}", *names],
        capture_output=True,
        text=True,
        check=False,
    )
    blocks = dict(zip(names, result.stdout.split("\n\n"), strict=False))
    return {name: parse_unit_properties(name, blocks.get(name, "")) for name in names}


def parse_unit_properties(name: str, text: str) -> dict[str, str]:
    """Parse the output of `systemctl show` for one unit."""
    values = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
    if values.get("UnitFileState") in ("enabled", "disabled"):
        # systemd caches this state, and we enable and disable units without a daemon-reload.
        file = name if name.endswith((".socket", ".timer")) else f"{name}.service"
        values["UnitFileState"] = "enabled" if glob.glob(f"{LINKS}/{file}") else "disabled"
    return values


def has_damaged_files(properties: dict[str, str]) -> bool:
    """Return whether systemd would refuse to start or enable the unit."""
    return properties.get("LoadState") in UNLOADABLE or properties.get("UnitFileState") == "bad"


def systemctl(*arguments: str, timeout: float = 120) -> str:
    """Run systemctl. Return its error message, or an empty string on success."""
    try:
        result = subprocess.run(
            ["systemctl", *arguments], capture_output=True, text=True, check=False, timeout=timeout
        )
    except subprocess.TimeoutExpired:
        return f"systemctl {arguments[0]} took over {timeout:.0f} s"
    return (
        ""
        if result.returncode == 0
        else (result.stderr.strip() or f"systemctl {arguments[0]}: exit code {result.returncode}")
    )


def unit_event_time(properties: dict[str, str], event: str) -> float:
    """Return the Unix time of an event, `InactiveExit` (began to start) or `StateChange`; 0 if it never
    happened.
    """
    monotonic_seconds = int(properties.get(f"{event}TimestampMonotonic") or 0) / 1e6
    # A busy machine can pause this process between the two clocks, which only ever lowers their difference.
    boot_time = max(time.time() - time.monotonic() for _ in range(3))
    return boot_time + monotonic_seconds if monotonic_seconds else 0.0


def _journalctl(*arguments: str) -> str:
    command = ["journalctl", "-q", "-ocat", *arguments]
    return subprocess.run(command, capture_output=True, errors="replace", check=False).stdout


def readable_lines(text: str, count: int) -> str:
    """Return the last lines of a log, without Go's stack traces."""
    lines = (_STACK_FIELD.sub("", line) for line in text.splitlines() if not _STACK_LINE.match(line))
    return "\n".join([line for line in lines if line.strip()][-count:]).strip()


def journal(name: str, lines: int = 15) -> str:
    """Return the unit's last journal lines, without dates and host name."""
    return readable_lines(_journalctl(f"--lines={lines + 200}", f"--unit={name}"), lines)


def recent_output(name: str, seconds: float) -> str:
    """Return what the service itself has logged within `seconds`, without the lines of systemd."""
    # With --since, --lines selects the first lines instead of the last in some versions.
    return _journalctl(f"--since=-{seconds:.0f}s", f"_SYSTEMD_UNIT={name}.service")


def own_journal(name: str, seconds: float) -> str:
    """Return the last lines of `recent_output`."""
    return readable_lines(recent_output(name, seconds), 15)
