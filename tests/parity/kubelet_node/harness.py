"""Runs each scenario on its own kubelet and API server, in private namespaces. Needs root.

This module is also the program that runs in those namespaces. When it exits, the kernel kills the others.
"""

import asyncio
import json
import pickle
import sys
import traceback
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from control_plane.client import config, rest
from tests.parity.api_server import ApiServer, api_server
from tests.parity.implementations import ROOT, Implementation, running_process
from tests.parity.kubelet_node import machine
from tests.parity.kubelet_node.session import Session

type Script = Callable[[Session], Awaitable[None]]
type Outcomes = dict[str, dict[str, Any]]
#: The key under which a scenario's exception is recorded.
FAILURE = "failure"
_PARALLEL_SCENARIOS = 4
_SCENARIO_SECONDS = 1200
_NAMESPACES = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


def run(
    implementation: Implementation,
    scenarios: Mapping[str, Script],
    directory: Path,
    expected: Outcomes | None = None,
) -> Outcomes:
    """Returns the outcomes by scenario name. An observation ends early once it has the ``expected`` value."""

    def run_scenario(name: str) -> dict[str, Any]:
        workspace = directory / name
        workspace.mkdir(parents=True)
        arguments = implementation, scenarios[name], (expected or {}).get(name, {})
        (workspace / "input.pickle").write_bytes(pickle.dumps(arguments))
        command = [*_NAMESPACES, "env", f"--chdir={ROOT}", sys.executable, "-m", __name__, workspace]
        with running_process(command, log := workspace / "scenario.log") as process:
            assert process.wait(_SCENARIO_SECONDS) == 0, f"See {workspace}:\n{log.read_text()[-4000:]}"
        return json.loads((workspace / "outcome.json").read_text())

    with ThreadPoolExecutor(_PARALLEL_SCENARIOS) as pool:
        return dict(zip(scenarios, pool.map(run_scenario, scenarios), strict=True))


async def _run_script(directory: Path, server: ApiServer) -> None:
    implementation, script, expected = pickle.loads((directory / "input.pickle").read_bytes())
    async with rest.Client(config.load_kubeconfig(str(server.kubeconfig()))) as client:
        session = Session(implementation, server, client, directory, expected)
        await session.open()
        try:
            await script(session)
        except Exception:
            # What has been observed so far usually explains the failure.
            session.outcome[FAILURE] = traceback.format_exc()
        (directory / "outcome.json").write_text(json.dumps(session.outcome))


if __name__ == "__main__":
    machine.prepare()
    with api_server(Implementation("ours", ROOT), Path(sys.argv[1])) as our_api_server:
        asyncio.run(_run_script(Path(sys.argv[1]), our_api_server))
