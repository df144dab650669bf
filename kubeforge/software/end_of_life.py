"""Warns about etcd and containerd versions that their projects no longer support.

`SCRIPT` runs on a machine and changes nothing. Everything else here is pure.

Source: https://github.com/containerd/containerd/blob/main/RELEASES.md,
https://etcd.io/docs/v3.7/op-guide/versioning/, https://etcd.io/blog/2026/etcd-370-beta/
"""

import datetime
from collections.abc import Iterable, Iterator, Mapping
from string.templatelib import Template

from kubeforge.inventory import model
from kubeforge.software import installed

LAST_SUPPORTED_DAY = {
    ("etcd", "3.3"): datetime.date(2021, 6, 15),  # the release of 3.5, by etcd's support policy
    ("etcd", "3.4"): datetime.date(2026, 5, 15),
    ("etcd", "3.5"): datetime.date(2027, 7, 8),  # one year after the release of 3.7
    ("containerd", "1.4"): datetime.date(2022, 3, 3),
    ("containerd", "1.5"): datetime.date(2023, 2, 28),
    ("containerd", "1.6"): datetime.date(2025, 8, 23),
    ("containerd", "1.7"): datetime.date(2026, 9, 30),  # upstream gives only the month
    ("containerd", "2.0"): datetime.date(2027, 3, 31),  # upstream gives only the month
    ("containerd", "2.1"): datetime.date(2026, 7, 3),
    ("containerd", "2.2"): datetime.date(2026, 11, 6),
    ("containerd", "2.3"): datetime.date(2028, 4, 30),
    ("containerd", "2.4"): datetime.date(2027, 5, 16),
}
"""By program and minor version, as published in December 2026. Other versions cause no warning."""

# On arm64, etcd before 3.5 does not even print its version without the variable.
SCRIPT = Template("""
ETCD_UNSUPPORTED_ARCH=arm64 timeout 5 etcd --version 2>/dev/null | sed -n 's/^etcd Version: /version-etcd=/p'
timeout 5 containerd --version 2>/dev/null | awk '{print "version-containerd=" $3}'
""")

_MACHINES_SHOWN = 5


def parse(lines: Iterable[str]) -> dict[str, str]:
    """Return the minor version of each installed program from `SCRIPT` and `installed.SCRIPT`."""
    programs = installed.parse(lines)
    return {
        name: programs[name].version.rpartition(".")[0] for name in ("etcd", "containerd") if name in programs
    }


def end_of_life_warnings(
    inventory: model.Inventory, versions: Mapping[str, Mapping[str, str]], today: datetime.date
) -> Iterator[str]:
    """Yield one warning for each unsupported version that the cluster uses.

    `versions` has the result of `parse` by machine name.
    """
    is_upstream = inventory.settings.software.source == "upstream"
    remedy = "Raise its version in `software.versions`" if is_upstream else "Set `software.source: upstream`"
    users = {
        "etcd": inventory.etcd,
        "containerd": () if inventory.settings.container_runtime.endpoint else inventory.cluster,
    }
    for (program, version), last_day in LAST_SUPPORTED_DAY.items():
        names = [
            machine.name
            for machine in users[program]
            if versions.get(machine.name, {}).get(program) == version
        ]
        if names and today > last_day:
            suffix = f" and {len(names) - _MACHINES_SHOWN} more" if len(names) > _MACHINES_SHOWN else ""
            yield (
                f"{program} {version} on {', '.join(names[:_MACHINES_SHOWN])}{suffix} reached its "
                f"upstream end of life on {last_day}. {remedy} and run `kubeforge up`. See docs/software.md."
            )
