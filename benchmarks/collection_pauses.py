"""The longest pause of a full garbage collection in the API server and the controller manager.

    python benchmarks/collection_pauses.py [--scale 1]

Both hold the 10,000 pods of the realistic data set. They run a full collection every ten seconds instead of
every few hours, and log its longest step. The figures are the CPU time of that step, in three collections.
"""

import re
import statistics
import tempfile
import time
from pathlib import Path

import measure

from tests.component.apiserver import running_server
from tests.component.controller_manager.manager import Manager
from tests.support import dataset

_SECONDS = 10
_PERIODS = {
    f"control_plane.component_base.memory.{name}": value
    for name, value in {"INTERVAL": _SECONDS, "_FULL_WHEN_GROWN": 1, "_FULL_AT_THE_LATEST": 1}.items()
}


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="factor for the number of pods")
    options = parser.parse_args()
    report, data = measure.Report(options.out), dataset.Dataset(scale=options.scale)
    with tempfile.TemporaryDirectory(prefix="bench-pauses-") as name:
        launcher = running_server.Launcher(Path(name))
        try:
            server = launcher(periods=_PERIODS, disable_admission_plugins="ServiceAccount")
            # The pods' owners and nodes do not exist, for which two controllers would delete them.
            pods = (pod | {"metadata": pod["metadata"] | {"ownerReferences": []}} for pod in data.pods())
            dataset.load(server.admin.post, data.namespaces(), pods)
            manager = Manager(server, Path(name))
            manager.start("--controllers=*,-podgc", periods=_PERIODS)
            try:
                time.sleep(6 * _SECONDS)
            finally:
                manager.stop()
            for service, log in (("API server", server.log), ("controller manager", manager.log)):
                pauses = [int(value) for value in re.findall(r"paused for at most (\d+) ms", log)[-3:]]
                figures = {"median_ms": statistics.median(pauses), "max_ms": max(pauses)} if pauses else {}
                report.add(service, collections=len(pauses), **figures)
        finally:
            launcher.close()
    report.write()


if __name__ == "__main__":
    main()
