"""A pytest plugin that runs test files one after the other, until a test fails or the time is used up.

Each file is collected only when its turn comes, so a failure in the first one costs no other imports. Events
are appended to a file as they happen, so that the test that crashed or hung the process is known too.
"""

import contextlib
import json
import os
import time
from collections.abc import Generator
from pathlib import Path

import pytest

#: One slow file may use only this part of the time.
_FILE_SHARE = 1 / 4
#: These files have no such limit, since no other tests can replace them.
_RENDERED_ROLES = "tests/unit/roles/"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--targets", help="the files or test IDs to run, one in each line")
    parser.addoption("--first", default="", help="the names of the functions that run first in their files")
    parser.addoption("--events", type=Path, help="the file that gets a line of JSON for each event")
    parser.addoption("--seconds", type=float, help="start no test after this much CPU time")
    parser.addoption("--leave-out", action="append", default=[], help="the ID of a test or file")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_Runner(config))


def _cpu_seconds() -> float:
    """Returns the CPU time of all processes in the sandbox, including those that have exited."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


class _Runner:
    def __init__(self, config: pytest.Config) -> None:
        self._options = config.option
        self._started = time.monotonic()
        self._used = 0.0
        self._measured = -1.0
        self._directories: dict[Path, pytest.Collector | None] = {}

    def _record(self, event: str, test: str) -> None:
        with self._options.events.open("a") as file:
            print(json.dumps([event, test, self._seconds_used()]), file=file)

    def _seconds_used(self) -> float:
        """Counts CPU time, so that a busy machine runs the same tests. Waiting counts at half its length."""
        elapsed = time.monotonic() - self._started
        if elapsed > self._measured + 0.2:
            self._measured, self._used = elapsed, max(_cpu_seconds(), elapsed / 2)
        return self._used

    @pytest.hookimpl(wrapper=True)
    def pytest_collect_directory(
        self, path: Path
    ) -> Generator[None, pytest.Collector | None, pytest.Collector | None]:
        """Keeps each directory's first node, because the fixtures of its conftest.py belong to that one."""
        return self._directories.setdefault(path, (yield))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.skipped:
            self._record("skipped", report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" or not report.passed:
            self._record(report.outcome, report.nodeid)

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self) -> bool:
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        for target in self._options.targets.split("\n"):
            if session.testsfailed or self._seconds_used() > self._options.seconds:
                break
            self._run(session, target)
        if not session.testsfailed:
            self._record("finished", "")
        return True

    def _run(self, session: pytest.Session, target: str) -> None:
        share = 1 if target.startswith(_RENDERED_ROLES) else _FILE_SHARE
        limit = min(self._options.seconds, self._seconds_used() + share * self._options.seconds)
        self._record("started", target)
        session.perform_collect([target.partition("::")[0]])
        if session.testsfailed or self._options.collectonly:
            return
        items = [
            item
            for item in session.items
            if item.nodeid not in self._options.leave_out and ("::" not in target or item.nodeid == target)
        ]
        ranks = {name: rank for rank, name in enumerate(self._options.first.split())}
        # Many tests have a slower variant with etcd in the second tier.
        items.sort(
            key=lambda item: (
                not item.get_closest_marker("tier1"),
                ranks.get(item.name.partition("[")[0], len(ranks)),
            )
        )
        # With the session as the next item, the fixtures of the session stay for the next file.
        for item, next_item in zip(items, [*items[1:], session], strict=False):
            is_last = self._seconds_used() > limit
            self._record("started", item.nodeid)
            item.ihook.pytest_runtest_protocol(item=item, nextitem=session if is_last else next_item)
            if is_last or session.testsfailed:
                return
