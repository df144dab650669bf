"""Measures what the services use, and decides whether it keeps growing."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

from tests.e2e import machines

#: The machine or address, the service, and what is measured.
Series = tuple[str, str, str]
#: Growth up to the larger of this amount and this share is noise.
_TOLERANCES = {"memory KiB": (4096, 0.05), "files": (5, 0.05), "threads": (2, 0.05), "tasks": (10, 0.05)}
#: containerd's unit also holds the shims, and the processes of logins are not a service.
_SCRIPT = r"""
for unit in $(systemctl list-units --type=service --state=running --plain --no-legend | cut -d ' ' -f 1); do
  case $unit in systemd-*|ssh.*|dbus.*|user@*|*getty*) continue;; esac
  pid=$(systemctl show --value --property MainPID $unit)
  memory=$(awk '/^(RssAnon|VmSwap):/ {sum += $2} END {print sum}' /proc/$pid/status) || continue
  echo ${unit%.service} $pid $memory $(ls /proc/$pid/fd | wc -l) $(ls /proc/$pid/task | wc -l)
done
"""


def of_units(servers: machines.Servers) -> dict[Series, float]:
    """The PID, memory, open files and threads of each unit's main process."""
    return {
        (machine, unit, what): float(value)
        for machine in servers.addresses
        for unit, *values in map(str.split, servers.shell(machine, _SCRIPT).splitlines())
        for what, value in zip(("PID", "memory KiB", "files", "threads"), values, strict=True)
    }


def medians(samples: Sequence[float]) -> list[float]:
    """The median of each third. A leak raises that, but a burst or a client's restart does not move it."""
    size = len(samples)
    return [statistics.median(samples[size * part // 3 : size * (part + 1) // 3]) for part in range(3)]


def keeps_growing(what: str, samples: Sequence[float]) -> bool:
    """A PID must not change at all, because a restart would hide a leak."""
    if what == "PID":
        return len(set(samples)) > 1
    first, second, third = medians(samples)
    amount, share = _TOLERANCES[what]
    return first < second < third and third - first > max(amount, share * first)
