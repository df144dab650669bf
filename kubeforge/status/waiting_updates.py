"""Names the security updates that machines lack, and the machines that need a reboot."""

import collections
from collections.abc import Iterator, Mapping
from pathlib import Path

from kubeforge import waiting
from kubeforge.inventory import model
from kubeforge.rollout import machine_updates
from kubeforge.rollout.machine_updates import Report, list_names
from kubeforge.state import local as states

_OLD_LISTS_DAYS = 14
_CACHE_SECONDS = 120.0
"""A report takes about a second of a machine's CPU, which is too much for each of the dashboard's polls."""
_cache: dict[tuple[Path, str], tuple[float, Report]] = {}


def read(inventory: model.Inventory, machine: model.Machine, state: states.ClusterState) -> Report:
    """Return a machine's report, from apt's lists as they are."""
    key = state.root, machine.name
    if key not in _cache or waiting.now() > _cache[key][0] + _CACHE_SECONDS:
        _cache[key] = waiting.now(), machine_updates.read(inventory, [machine], state)[machine.name]
    return _cache[key][1]


def warnings(reports: Mapping[str, Report]) -> Iterator[str]:
    yield from machine_updates.describe_remaining(reports)
    by_reason, by_error = collections.defaultdict(list), collections.defaultdict(list)
    for name, report in reports.items():
        by_reason[report.reboot_reason()].append(name)
        by_error[report.error.rpartition("\n")[2]].append(name)
    for reason, names in by_reason.items():
        if reason:
            cause = f"A reboot is needed on {list_names(names)}, because {reason}"
            yield f"{cause}. Run: kubeforge reboot --needed"
    for error, names in by_error.items():
        if error:
            yield f"The OS updates of {list_names(names)} were not checked: {error}"
    if names := [name for name, report in reports.items() if report.lists_age > _OLD_LISTS_DAYS * 86400]:
        yield (
            f"apt's package lists on {list_names(names)} have not changed for over {_OLD_LISTS_DAYS} days, "
            "so security updates may be missing. Refresh them with: kubeforge plan --packages=security"
        )
