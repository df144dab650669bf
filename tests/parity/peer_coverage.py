"""Reports how much of upstream's code the scenarios have executed, if its binaries record that.

    python -m tests.parity.peer_coverage DIRECTORY...

Go binaries that were built with ``-cover`` write their counters to the directory in ``GOCOVERDIR``.
"""

import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

AREAS = (
    *(f"pkg/{name}" for name in ("controller", "kubelet", "probe", "volume", "credentialprovider")),
    *(f"pkg/{name}" for name in ("scheduler", "proxy", "registry")),
    "plugin/pkg",
    "k8s.io/apiextensions-apiserver/pkg",
    "k8s.io/apiserver/pkg",
)
#: Generated code, fakes, the types and defaults of configuration files, and metrics.
_NOT_COUNTED = re.compile(
    r"zz_generated|\.pb\.go|fake|mock|/test(ing|util)?/|testing\.go|/apis/config/|/metrics(/|\.go)"
    r"|^pkg/controller/.*/config/"
)


def has_counters(directory: Path) -> bool:
    return any(directory.glob("covcounters.*"))


def report(directories: Sequence[Path]) -> list[str]:
    with tempfile.NamedTemporaryFile("r") as profile:
        inputs = ",".join(map(str, directories))
        subprocess.run(["go", "tool", "covdata", "textfmt", "-i", inputs, "-o", profile.name], check=True)
        return summarize(profile)


def summarize(profile: Iterable[str]) -> list[str]:
    """Returns a line for each area and each package in it, from the lines of Go's coverage profile."""
    sizes: dict[str, int] = {}
    reached: set[str] = set()
    for line in profile:
        if not line.startswith("mode:") and not _NOT_COUNTED.search(
            line := line.removeprefix("k8s.io/kubernetes/")
        ):
            block, statements, count = line.split()
            sizes[block] = int(statements)
            reached |= {block} if int(count) else set()
    total: Counter[tuple[str, str]] = Counter()
    executed: Counter[tuple[str, str]] = Counter()
    for block, statements in sizes.items():
        if area := next((name for name in AREAS if block.startswith(f"{name}/")), ""):
            package, is_nested, _ = block.removeprefix(f"{area}/").partition("/")
            for key in ((area, ""), (area, package if is_nested else ".")):
                total[key] += statements
                executed[key] += statements * (block in reached)
    return [
        f"{f'  {name}' if name else area:<44}{executed[area, name] / count:5.0%} of {count:6} statements"
        for (area, name), count in sorted(total.items())
        if count and executed[area, ""]
    ]


if __name__ == "__main__":
    print(*report([Path(argument) for argument in sys.argv[1:]]), sep="\n")
