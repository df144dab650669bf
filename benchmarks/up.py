"""Times of `kubeforge up`: seconds for each stage, for the first run and for runs on a cluster that is up.

    python benchmarks/up.py [-i inventories/local.yml] [--again 3] [--down] [--keep]

A first run is only measured where no cluster of the inventory exists: `--down` removes it before (all its
data is lost).  Then `up` runs `--again` times more, which must change nothing; medians are printed.  What the
first run finds cached (machine image, wheels, container images) it uses; to measure without, empty the cache
folder (`${XDG_CACHE_HOME:-~/.cache}/kubeforge`) before.  `--keep` leaves the cluster as it is at the end,
otherwise it is removed if this script made it.
"""

from __future__ import annotations

import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

import measure

_STAGE = re.compile(r"^\[ *[\d.]+s\] (\w+): done in ([\d.]+) s(?:, (.*))?$")


def up(inventory: Path) -> tuple[float, dict[str, float], str]:
    """Run `kubeforge up`; return the whole time, each stage's and what converging changed.

    Raises: SystemExit with the end of its output when it fails.
    """
    began = time.perf_counter()
    done = _kubeforge("up", "-i", str(inventory), "--plain")
    seconds = time.perf_counter() - began
    if done.returncode:
        sys.exit(f"up failed with {done.returncode}:\n{done.stdout[-2000:]}{done.stderr}")
    found = [match for line in done.stdout.splitlines() if (match := _STAGE.match(line))]
    changed = next((match[3] or "" for match in found if match[1] == "converge"), "")
    return seconds, {match[1]: float(match[2]) for match in found}, changed


def down(inventory: Path) -> float:
    """Remove the cluster; return the time."""
    began = time.perf_counter()
    done = _kubeforge("down", "-i", str(inventory), "--yes")
    if done.returncode:
        sys.exit(f"down failed with {done.returncode}: {done.stdout}{done.stderr}")
    return time.perf_counter() - began


def _kubeforge(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "kubeforge", *arguments], capture_output=True, text=True, cwd=measure.ROOT
    )


def exists(inventory: Path) -> bool:
    from kubeforge.inventory import load
    from kubeforge.state import local as state

    loaded = load.load(inventory)
    return state.ClusterState.beside(loaded.path, loaded.settings.name).super_kubeconfig.exists()


def main() -> None:
    parser = measure.parser(__doc__)
    parser.add_argument("-i", "--inventory", type=Path, default=measure.ROOT / "inventories/local.yml")
    parser.add_argument("--again", type=int, default=3, help="runs on the cluster that is up")
    parser.add_argument("--down", action="store_true", help="remove the cluster first, with all its data")
    parser.add_argument("--keep", action="store_true", help="leave the cluster up at the end")
    options = parser.parse_args()
    options.inventory = options.inventory.resolve()
    report = measure.Report(options.out)
    if options.down:
        report.add("down", seconds=down(options.inventory))
    mine = not exists(options.inventory)
    if mine:
        seconds, stages, changed = up(options.inventory)
        report.add("up first", seconds=seconds, **stages)
        report.add("up first changed", tasks=changed)
    runs = [up(options.inventory) for _ in range(options.again)]
    if runs:
        medians = {name: statistics.median(run[1][name] for run in runs) for name in runs[0][1]}
        report.add(
            "up again (median)", n=len(runs), seconds=statistics.median(run[0] for run in runs), **medians
        )
        report.add("up again changed", tasks=" | ".join(sorted({run[2] for run in runs})))
    if mine and not options.keep:
        report.add("down", seconds=down(options.inventory))
    report.write()


if __name__ == "__main__":
    main()
