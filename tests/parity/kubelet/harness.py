"""Runs scenarios on a kubelet, in batches that each get their own namespaces and API server. Needs root."""

import json
import math
import pickle
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.parity.implementations import ROOT, Implementation, running_process
from tests.parity.kubelet.scenarios import Scenario

type Outcomes = dict[str, dict[str, str]]
#: More pods at once would overflow a kubelet's queue of events.
_BATCH_SIZE = 100
_PARALLEL_BATCHES = 4
_BATCH_SECONDS = 3000
_UNSHARE = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def run(
    implementation: Implementation,
    scenarios: Sequence[Scenario],
    directory: Path,
    expected: Outcomes | None = None,
) -> Outcomes:
    """Returns the outcomes by scenario name. A stage ends early once it has the ``expected`` outcomes."""
    count = math.ceil(len(scenarios) / _BATCH_SIZE)

    def run_batch(number: int) -> Outcomes:
        workspace = directory / f"batch-{number}"
        workspace.mkdir(parents=True)
        batch = (implementation, list(scenarios[number::count]), expected or {})
        (workspace / "input.pickle").write_bytes(pickle.dumps(batch))
        program = ["env", f"--chdir={ROOT}", sys.executable, "-m", "tests.parity.kubelet.batch", workspace]
        log = workspace / "batch.log"
        with running_process([*_UNSHARE, *program], log) as process:
            assert process.wait(_BATCH_SECONDS) == 0, f"See {workspace}:\n{log.read_text()[-4000:]}"
        return json.loads((workspace / "outcomes.json").read_text())

    with ThreadPoolExecutor(_PARALLEL_BATCHES) as pool:
        return {
            name: outcome for batch in pool.map(run_batch, range(count)) for name, outcome in batch.items()
        }
