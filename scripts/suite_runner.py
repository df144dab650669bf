"""Runs suites in their order, some next to others, and stops them cleanly.

Each suite has its own process group, which gets SIGINT however the run is stopped, so that pytest removes the
suite's clusters.
"""

import contextlib
import itertools
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.suite_table import Suite, is_on, pytest_arguments

_FAILURE = re.compile(r"^(?:(?:FAILED|ERROR) tests/|E  |molecule: |fatal: |failed: )|: error: ")
# Standard input is a pipe from the runner, so it also ends when the runner gets SIGKILL.
_WATCHDOG = "{ read -r _ || kill -INT 0; } <&0 &\nexec </dev/null"
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True)
class Result:
    suite: Suite
    seconds: float = 0
    failed: bool = False
    interrupted: bool = False
    #: Why the suite did not run.
    skipped: str = ""
    output: str = ""
    #: The share of the machine's CPU time that was used meanwhile. Near 1, only less work makes it faster.
    busy: float | None = None

    def __str__(self) -> str:
        if self.skipped:
            return f"NOT RUN: {self.skipped}"
        if self.interrupted:
            return f"INTERRUPTED after {self.seconds:.0f} s"
        text = f"{'FAILED after' if self.failed else 'passed in'} {self.seconds:.0f} s"
        if self.busy is not None:
            text += f", CPUs {self.busy:.0%} busy"
        return text

    def failure_lines(self) -> list[str]:
        lines = self.output.splitlines()
        return [line[:300] for line in ([line for line in lines if _FAILURE.search(line)] or lines)[-12:]]


def _cpu_ticks() -> tuple[int, int]:
    """Returns the machine's idle and total CPU time, which includes the containers of test clusters."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


class _Job:
    """A running suite. In the background, its output is only collected."""

    def __init__(self, suite: Suite, root: Path, reports: Path, *, in_background: bool) -> None:
        self.suite, self._in_background = suite, in_background
        # A file instead of a pipe, which a process that a test leaves behind would keep open.
        self._log, self._printed_bytes = reports / f"{suite.name}.log", 0
        self._started, self._ticks = time.monotonic(), _cpu_ticks()
        selection = shlex.join(pytest_arguments(suite, os.environ))
        pytest = f'pytest() {{ .venv/bin/pytest --junitxml="$JUNIT_XML" "$@" {selection}; }}'
        directories = f"DIRECTORIES={shlex.quote(' '.join(suite.directories))}"
        command = ["bash", "-ec", "\n".join([_WATCHDOG, pytest, directories, suite.run])]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                ["nice", "-n", "19", *command] if in_background and suite.low_priority else command,
                cwd=root,
                env={**os.environ, "JUNIT_XML": str(reports / f"{suite.name}.xml")},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                process_group=0,
            )

    def _dismiss_watchdog(self) -> None:
        assert self._process.stdin
        if not self._process.stdin.closed:
            with contextlib.suppress(BrokenPipeError), self._process.stdin as pipe:
                pipe.write(b"\n")

    def interrupt(self) -> None:
        self._dismiss_watchdog()  # Its signal would end the cleanup if the runner exits meanwhile.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGINT)

    def has_ended(self) -> bool:
        """Also prints the new output of a suite in the foreground."""
        has_ended = self._process.poll() is not None
        if not self._in_background:
            with self._log.open("rb") as log:
                log.seek(self._printed_bytes)
                self._printed_bytes += sys.stdout.buffer.write(log.read())
            sys.stdout.buffer.flush()
        return has_ended

    def finish(self, *, is_stopping: bool) -> Result:
        self._dismiss_watchdog()
        idle, total = (now - before for now, before in zip(_cpu_ticks(), self._ticks, strict=True))
        return Result(
            self.suite,
            time.monotonic() - self._started,
            failed=self._process.returncode != 0 and not is_stopping,
            interrupted=is_stopping,
            output=self._log.read_text(errors="replace"),
            busy=None if self._in_background else 1 - idle / max(total, 1),
        )


class Runner:
    """Calls `on_result` as soon as a suite that has started ends."""

    def __init__(self, root: Path, reports: Path, on_result: Callable[[Result], None]) -> None:
        self._root, self._reports, self._on_result = root, reports, on_result
        self._jobs: list[_Job] = []
        self._results: dict[str, Result] = {}
        #: The signal that has stopped the run.
        self.stop_signal = 0

    def run(self, suites: Sequence[Suite]) -> list[Result]:
        with self._handling_signals():
            for _, tier in itertools.groupby(suites, key=lambda suite: suite.tier):
                self._run_tier(list(tier))
        return [self._results[suite.name] for suite in suites]

    @contextlib.contextmanager
    def _handling_signals(self) -> Iterator[None]:
        def stop(number: int, _: object) -> None:
            # make passes on a SIGTERM that its whole group has got. Only a second Ctrl-C ends the cleanup.
            if not self.stop_signal or number == signal.SIGINT:
                for job in self._jobs:
                    job.interrupt()
            self.stop_signal = number

        # `nohup` asks to survive the terminal.
        ignored = {signal.SIGHUP} if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else set()
        handlers = {number: signal.signal(number, stop) for number in _STOP_SIGNALS if number not in ignored}
        try:
            yield
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    def _run_tier(self, suites: Sequence[Suite]) -> None:
        in_background = []
        for position, suite in enumerate(suites):
            overlaps = suite.background and not all(later.background for later in suites[position:])
            if not (result := self._reason_to_skip(suite)):
                print(f"== {suite.make_command}{' (in the background)' * overlaps}", flush=True)
                result = self._build_needs(suite)
            if result:
                self._results[suite.name] = result
                continue
            job = _Job(suite, self._root, self._reports, in_background=overlaps)
            self._jobs.append(job)
            if self.stop_signal:  # It came while the job started.
                job.interrupt()
            if overlaps:
                in_background.append(suite)
            else:
                self._wait_for(suite)
        for suite in in_background:
            print(f"== output of {suite.make_command}", flush=True)
            self._wait_for(suite)
            print(self._results[suite.name].output, end="", flush=True)

    def _reason_to_skip(self, suite: Suite) -> Result | None:
        if self.stop_signal:
            return Result(suite, skipped="the run was stopped")
        if any(result.failed for result in self._results.values()) and not is_on(os.environ, "KEEP_GOING"):
            return Result(suite, skipped="an earlier suite failed; KEEP_GOING=1 runs it anyway")
        if suite.root and os.geteuid() != 0:
            reason = f"a real cluster needs root (podman, bridges, cgroups); run `sudo {suite.make_command}`"
            return Result(suite, failed=os.environ.get("CI") == "true", skipped=reason)
        return None

    def _build_needs(self, suite: Suite) -> Result | None:
        """Returns a result if the suite cannot start. Only one make runs at a time, as suites share needs."""
        command = ["make", "--silent", "--no-print-directory", *suite.needs]
        has_failed = suite.needs and subprocess.run(command, cwd=self._root, check=False).returncode
        if has_failed and not self.stop_signal:
            return Result(suite, failed=True, skipped=f"`make {' '.join(suite.needs)}` FAILED")
        return self._reason_to_skip(suite)

    def _wait_for(self, suite: Suite) -> None:
        while suite.name not in self._results:
            time.sleep(0.05)
            for job in [job for job in self._jobs if job.has_ended()]:
                self._jobs.remove(job)
                result = self._results[job.suite.name] = job.finish(is_stopping=bool(self.stop_signal))
                self._on_result(result)
