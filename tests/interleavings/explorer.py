"""Runs the cases of a scenario, each in a copy of this process.

One copy runs the scenario undisturbed, and lists its calls. A second one repeats that run, and forks at each
call for each of its faults. So no case pays for the API server's start, or for the steps before its fault.
"""

import asyncio
import gc
import os
import pickle
import resource
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from tests.interleavings import determinism, invariants
from tests.interleavings.cluster import Cluster
from tests.interleavings.run import Run
from tests.interleavings.user import Scenario

#: Ends a case that loops without waiting. A case needs less than a second.
_MAX_CPU_SECONDS = 120


class Case(NamedTuple):
    scenario: str
    call: str = ""
    fault: str = ""

    def __str__(self) -> str:
        return "|".join(self).rstrip("|")


class Result(NamedTuple):
    case: Case
    problems: list[str]
    trace: list[str]


class Undisturbed(NamedTuple):
    result: Result
    cases: list[Case]
    work: dict[str, int]


class Explorer:
    def __init__(self, directory: Path) -> None:
        self._cluster = Cluster(directory)
        determinism.install()
        self._loop = determinism.Loop()
        self._loop.run_until_complete(self._cluster.start())
        self._reply_pipe = -1
        gc.disable()

    def run_undisturbed(self, scenario: Scenario) -> Undisturbed:
        if (reply := self._fork()) is None:
            self._reply(lambda: self._explore(scenario, [], {}))
        if isinstance(reply, str):
            return Undisturbed(Result(Case(scenario.name), [reply], []), [], {})
        return reply

    def run_cases(self, scenario: Scenario, cases: list[Case], work: dict[str, int]) -> list[Result]:
        if (reply := self._fork()) is None:
            self._reply(lambda: self._explore(scenario, cases, work))
        return [Result(Case(scenario.name), [reply], [])] if isinstance(reply, str) else reply

    def _explore(self, scenario: Scenario, cases: list[Case], work: dict[str, int]):
        """Returns `Undisturbed` if there are no cases, and otherwise their results."""
        waiting_calls: list[tuple[str, asyncio.Future[str]]] = []

        async def choose_fault(call: str) -> str:
            waiting_calls.append((call, fault := self._loop.create_future()))
            self._loop.stop()  # A running loop cannot be forked.
            return await fault

        run = Run(self._cluster, scenario, choose_fault)
        task = self._loop.create_task(run.run())
        task.add_done_callback(lambda _: self._loop.stop())

        def release_calls(case: Case) -> None:
            for call, fault in waiting_calls:
                if not fault.done():
                    fault.set_result(case.fault if call == case.call else "")
            waiting_calls.clear()

        def finish(case: Case) -> Result:
            while not task.done():
                release_calls(case)
                self._loop.run_forever()
            task.result()
            if case.fault and not run.has_removed_something:
                run.problems += invariants.check_work(run.work_done(), work)
            return Result(case, list(dict.fromkeys(run.problems)), run.trace)

        results, remaining = [], dict.fromkeys(cases)
        while not task.done() and (remaining or not cases):
            self._loop.run_forever()
            for case in [case for case in remaining if case.call in dict(waiting_calls)]:
                del remaining[case]
                if (reply := self._fork()) is None:
                    self._reply(lambda case=case: finish(case))
                results.append(Result(case, [reply], []) if isinstance(reply, str) else reply)
            release_calls(Case(scenario.name))
        if cases:
            return results + [
                Result(case, ["the scenario does not make this call"], []) for case in remaining
            ]
        result = finish(Case(scenario.name))
        faults = run.faults()
        cases = [Case(scenario.name, call, fault) for call in faults for fault in faults[call]]
        return Undisturbed(result, cases, dict(run.work_done()))

    def _fork(self):
        """Returns None in the child, and the child's reply in the parent. A string is an error."""
        reader, writer = os.pipe()
        if (pid := determinism.fork()) == 0:
            os.close(reader)
            self._reply_pipe = writer
            resource.setrlimit(resource.RLIMIT_CPU, (_MAX_CPU_SECONDS, _MAX_CPU_SECONDS))
            return None
        os.close(writer)
        with open(reader, "rb") as pipe:
            data = pipe.read()
        _, status = os.waitpid(pid, 0)
        return pickle.loads(data) if data else f"the case was killed (status {status}); it may loop forever"

    def _reply(self, function: Callable[[], object]) -> None:
        """Sends the function's result to the parent, and exits."""
        try:
            try:
                reply = function()
            except Exception:
                reply = f"the harness has failed: {traceback.format_exc()}"
            with open(self._reply_pipe, "wb") as pipe:
                pickle.dump(reply, pipe)
        finally:
            os._exit(0)
