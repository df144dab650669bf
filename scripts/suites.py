"""Runs suites of tests/suites.toml, and ends with one line for each.

It stops at the first failed suite unless KEEP_GOING is set. The failures are repeated before those lines,
because a CI system may show only the end of the output. The Makefile calls it, with its variables in the
environment. A suite with several tiers runs once for each, or only for TIER.

Results of the third tier are recorded. With --continue all results are, and suites that have passed on the
same code are left out unless RERUN is set.

Usage: suites.py [--continue] SUITE|tier1|tier2|tier3...
"""

import datetime
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from xml.etree import ElementTree

from scripts import suite_results, suite_table
from scripts.suite_runner import Result, Runner
from scripts.suite_table import Suite, is_on

_CLUSTER_LABEL, _STATE_LABEL = "io.kubeforge.cluster", "io.kubeforge.state"


class Recorder:
    """Records the results of whole suites on committed code, and says why it leaves others out."""

    def __init__(self, root: Path, reports: Path, suites: Sequence[Suite]) -> None:
        self._root, self._reports, self._is_full = root, reports, is_on(os.environ, "FULL")
        self._names = {suite.name for suite in suites}
        #: By suite, why its result is not recorded.
        self.obstacles: dict[str, str] = {}
        for suite in suites:
            if variables := suite_table.narrowing_variables(suite, os.environ):
                self.obstacles[suite.name] = f"it runs with {', '.join(variables)}"
        try:
            if suites:
                self._code = suite_results.current_code(root)
        except suite_results.UnknownCode as error:
            self.obstacles = dict.fromkeys(self._names, str(error))

    def earlier_pass(self, suite: Suite) -> suite_results.Entry | None:
        entry = suite_results.read(self._root).get(suite.name)
        if suite.name in self.obstacles or not entry or (self._is_full and not entry.full):
            return None
        return entry if (entry.result, entry.digest) == ("passed", self._code.digest) else None

    def add(self, result: Result) -> None:
        name = result.suite.name
        if name not in self._names or name in self.obstacles or result.interrupted:
            return
        tests, skipped = _count_tests(self._reports / f"{name}.xml")
        if self._has_code_changed():
            self.obstacles[name] = "the code has changed during the run"
        elif skipped and not result.failed and (skipped == tests or os.geteuid() != 0):
            self.obstacles[name] = "all tests were skipped, or some without root"
        else:
            entry = suite_results.Entry(
                "failed" if result.failed else "passed",
                note=f"It skipped {skipped} of {tests} tests." if skipped else "",
                commit=self._code.commit,
                digest=self._code.digest,
                date=f"{datetime.datetime.now(datetime.UTC):%Y-%m-%d}",
                seconds=round(result.seconds),
                full=self._is_full,
            )
            suite_results.record(self._root, name, entry)

    def _has_code_changed(self) -> bool:
        try:
            return suite_results.current_code(self._root).digest != self._code.digest
        except suite_results.UnknownCode:
            return True


def _count_tests(report: Path) -> tuple[int, int]:
    """Returns the number of all tests, and of the skipped ones."""
    if not report.exists():
        return 0, 0
    cases = list(ElementTree.parse(report).iter("testcase"))
    return len(cases), sum(case.find("skipped") is not None for case in cases)


def write_report(result: Result, reports: Path) -> None:
    """Writes JUnit XML with a single test case for a suite that has written none, such as the linters."""
    path, name = reports / f"{result.suite.name}.xml", result.suite.name
    if path.exists() or result.interrupted or (result.skipped and not result.failed):
        return
    seconds = f"{result.seconds:.1f}"
    counts = {"tests": "1", "failures": str(int(result.failed))}
    report = ElementTree.Element("testsuite", counts, name=name, time=seconds)
    case = ElementTree.SubElement(report, "testcase", classname="suites", name=name, time=seconds)
    if result.failed:
        ElementTree.SubElement(case, "failure", message=result.skipped or f"See {name}.log.")
    ElementTree.ElementTree(report).write(path, encoding="utf-8")


def leftover_machines(podman_json: str) -> list[str]:
    """Returns the containers whose cluster has its state in a temporary directory of pytest."""
    containers = json.loads(podman_json or "[]")
    return [item["Names"][0] for item in containers if "/pytest-" in item["Labels"].get(_STATE_LABEL, "")]


def _refuse_leftover_machines() -> None:
    """After a reboot they are still there, and `up` would fail because the cluster's name is in use."""
    if not shutil.which("podman"):
        return
    command = ["podman", "ps", "--all", "--format=json", f"--filter=label={_CLUSTER_LABEL}"]
    if names := leftover_machines(subprocess.run(command, capture_output=True, text=True).stdout):
        sys.exit(
            "Machines of another test run exist. If that run has ended, remove them:\n"
            f"    podman rm --force --volumes {' '.join(names)}"
        )


def _summarize(results: Sequence[Result], recorder: Recorder, seconds: float) -> None:
    for result in results:
        if result.failed and result.output and len(results) > 1:
            print(f"== failures of {result.suite.make_command}", *result.failure_lines(), sep="\n")
    print()
    for result in results:
        obstacle = "" if result.skipped else recorder.obstacles.get(result.suite.name)
        print(f"{result.suite.name:26}{result}{f'; not recorded, because {obstacle}' if obstacle else ''}")
    print(f"{'total':26}{round(seconds) // 60} min {round(seconds) % 60} s")


def main(arguments: Sequence[str], root: Path = suite_table.ROOT) -> int:
    started, reports, continues = time.monotonic(), root / "build/junit", "--continue" in arguments
    names = [argument for argument in arguments if argument != "--continue"]
    suites = suite_table.select(suite_table.load_suites(root), names, os.environ.get("TIER", ""))
    recorder = Recorder(root, reports, [suite for suite in suites if continues or suite.tier == 3])
    for obstacle in sorted(set(recorder.obstacles.values())):
        affected = [name for name, reason in recorder.obstacles.items() if reason == obstacle]
        subject = "this run" if len(affected) == len(suites) else ", ".join(sorted(affected))
        print(f"== Not recording {subject}, because {obstacle}.", flush=True)
    results = {}
    if continues and not is_on(os.environ, "RERUN"):
        for suite in suites:
            if entry := recorder.earlier_pass(suite):
                reason = f"it passed on the same code ({entry.commit}, {entry.date}); RERUN=1 runs it anyway"
                results[suite.name] = Result(suite, skipped=reason)
                print(f"== Skipping {suite.name}: {reason}", flush=True)
    pending = [suite for suite in suites if suite.name not in results]
    if continues and any(
        "need-kubectl" in suite.needs or "need-packages" in suite.needs for suite in pending
    ):
        _refuse_leftover_machines()
    reports.mkdir(parents=True, exist_ok=True)
    for suite in pending:
        (reports / f"{suite.name}.xml").unlink(missing_ok=True)
    runner = Runner(root, reports, recorder.add)
    for result in runner.run(pending):
        write_report(result, reports)
        results[result.suite.name] = result
    _summarize([results[suite.name] for suite in suites], recorder, time.monotonic() - started)
    if runner.stop_signal:
        return 128 + runner.stop_signal
    return int(any(result.failed for result in results.values()))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
