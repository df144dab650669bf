"""Runs suites of tests/suites.toml, and ends with one line for each.

It stops at the first failed suite unless KEEP_GOING is set. The failures are repeated before those lines,
because a CI system may show only the end of the output. The Makefile calls it, with its variables in the
environment.

Usage: suites.py SUITE|tier1|tier2|tier3...
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
import tomllib
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).parents[1]
_FAILURE = re.compile(r"^(?:(?:FAILED|ERROR) tests/|E  |molecule: |fatal: |failed: )|: error: ")
_PYTEST = 'pytest() { .venv/bin/pytest --junitxml="$JUNIT_XML" "$@"; }'


@dataclass(frozen=True)
class Suite:
    """One entry of the table, which describes the fields."""

    name: str
    about: str
    run: str
    tier: int | None = None
    needs: Sequence[str] = ()
    root: bool = False
    background: bool = False


@dataclass(frozen=True)
class Result:
    suite: Suite
    seconds: float = 0
    failed: bool = False
    #: Why the suite did not run.
    skipped: str = ""
    output: str = ""
    #: The share of the machine's CPU time that was used meanwhile. Near 1, only less work makes it faster.
    busy: float | None = None

    def __str__(self) -> str:
        if self.skipped:
            return f"NOT RUN: {self.skipped}"
        load = "" if self.busy is None else f", CPUs {self.busy:.0%} busy"
        return f"{'FAILED after' if self.failed else 'passed in'} {self.seconds:.0f} s{load}"

    def failure_lines(self) -> list[str]:
        lines = self.output.splitlines()
        return [line[:300] for line in ([line for line in lines if _FAILURE.search(line)] or lines)[-12:]]


def load_suites() -> dict[str, Suite]:
    table = tomllib.loads((ROOT / "tests/suites.toml").read_text())
    return {name: Suite(name, **fields) for name, fields in table.items()}


def select(suites: Mapping[str, Suite], names: Sequence[str]) -> list[Suite]:
    selected = []
    for name in names:
        matches = [suite for suite in suites.values() if name in (suite.name, f"tier{suite.tier}")]
        if not matches:
            sys.exit(f"There is no suite {name}. `make help` lists the suites.")
        selected += matches
    return selected


def cpu_ticks() -> tuple[int, int]:
    """Returns the machine's idle and total CPU time, which includes the containers of test clusters."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def run_suite(suite: Suite, reports: Path, *, in_background: bool = False) -> Result:
    """Builds what the suite needs and runs it. In the background, its output is only collected."""
    if suite.root and os.geteuid() != 0:
        reason = f"a real cluster needs root (podman, bridges, cgroups); run `sudo make {suite.name}`"
        return Result(suite, failed=os.environ.get("CI") == "true", skipped=reason)
    print(f"== make {suite.name}{' (in the background)' * in_background}", flush=True)
    build = f"make --silent --no-print-directory {' '.join(suite.needs)}" if suite.needs else ""
    command = ["bash", "-ec", "\n".join([_PYTEST, build, suite.run])]
    started, ticks_before, chunks = time.monotonic(), cpu_ticks(), []
    with (
        # A file instead of a pipe, which a process that a test leaves behind would keep open.
        (reports / f"{suite.name}.log").open("wb") as log,
        open(log.name, "rb") as reader,
        subprocess.Popen(
            ["nice", "-n", "19", *command] if in_background else command,
            cwd=ROOT,
            env={**os.environ, "JUNIT_XML": str(reports / f"{suite.name}.xml")},
            stdout=log,
            stderr=log,
        ) as process,
    ):
        is_running = True
        while is_running:
            try:
                time.sleep(0.1)
            except KeyboardInterrupt:
                process.wait()  # It got the signal too, and may have a cluster to remove.
                raise
            is_running = process.poll() is None
            if chunk := reader.read():
                chunks.append(chunk)
                if not in_background:
                    sys.stdout.buffer.write(chunk)
                    sys.stdout.buffer.flush()
    output = b"".join(chunks).decode(errors="replace")
    idle, total = (now - before for now, before in zip(cpu_ticks(), ticks_before, strict=True))
    busy = None if in_background else 1 - idle / max(total, 1)
    return Result(suite, time.monotonic() - started, failed=process.returncode != 0, output=output, busy=busy)


def run_suites(suites: Sequence[Suite], reports: Path, *, keep_going: bool) -> list[Result]:
    """Runs the suites one after another, and the background suites next to them."""
    results: list[Result] = []
    with ThreadPoolExecutor() as pool:
        background = {
            suite.name: pool.submit(run_suite, suite, reports, in_background=True)
            for suite in suites
            if suite.background and len(suites) > 1
        }
        for suite in (suite for suite in suites if suite.name not in background):
            finished = results + [future.result() for future in background.values() if future.done()]
            if not keep_going and any(result.failed for result in finished):
                results.append(Result(suite, skipped="an earlier suite failed; KEEP_GOING=1 runs it anyway"))
            else:
                results.append(run_suite(suite, reports))
    for name, future in background.items():
        results.append(future.result())
        print(f"== output of make {name}\n{results[-1].output}", end="")
    return results


def write_report(result: Result, reports: Path) -> None:
    """Writes JUnit XML with a single test case for a suite that has written none, such as the linters."""
    path, name = reports / f"{result.suite.name}.xml", result.suite.name
    if path.exists() or result.skipped:
        return
    seconds = f"{result.seconds:.1f}"
    counts = {"tests": "1", "failures": str(int(result.failed))}
    report = ElementTree.Element("testsuite", counts, name=name, time=seconds)
    case = ElementTree.SubElement(report, "testcase", classname="suites", name=name, time=seconds)
    if result.failed:
        ElementTree.SubElement(case, "failure", message=f"See {name}.log.")
    ElementTree.ElementTree(report).write(path, encoding="utf-8")


def main(names: Sequence[str]) -> int:
    started, reports = time.monotonic(), ROOT / "build/junit"
    suites = select(load_suites(), names)
    reports.mkdir(parents=True, exist_ok=True)
    for suite in suites:
        (reports / f"{suite.name}.xml").unlink(missing_ok=True)
    results = run_suites(suites, reports, keep_going=os.environ.get("KEEP_GOING", "") not in ("", "0"))
    for result in results:
        write_report(result, reports)
        if result.failed and len(results) > 1:
            print(f"== failures of make {result.suite.name}", *result.failure_lines(), sep="\n")
    print()
    for result in results:
        print(f"{result.suite.name:26}{result}")
    minutes, seconds = divmod(round(time.monotonic() - started), 60)
    print(f"{'total':26}{minutes} min {seconds} s")
    return int(any(result.failed for result in results))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
