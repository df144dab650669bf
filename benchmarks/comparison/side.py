"""One side of a comparison, KubeForge or the peer: its program, the selected rows and its figures."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import measure

MEMORY = "memory"
"""Rows whose name starts with this are in MiB. All others are in CPU seconds per operation."""
_WAIT_SECONDS = 600


class Failure(Exception):
    """A group cannot be measured."""


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a process and of all its descendants, running or finished."""
    # This is the clock of clock_getcpuclockid(3). /proc/PID/stat counts only hundredths of a second.
    total = time.clock_gettime(~pid << 3 | 2)
    finished = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    total += sum(map(int, finished)) / measure.TICK
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):  # The thread or the child has just exited.
            total += sum(cpu_seconds(int(child)) for child in children.read_text().split())
    return total


@dataclass
class Side:
    """``command`` starts the measured program, and ``pid`` is its process while it runs.

    ``program`` returns the command of another program of the same side.
    """

    label: str
    is_ours: bool
    command: list[str]
    program: Callable[[str], list[str]]
    rows: Collection[str]
    scale: float
    profiles: Path | None = None
    figures: dict[str, float] = field(default_factory=dict)
    pid: int = 0
    _process: subprocess.Popen[bytes] | None = None

    def scaled(self, count: int, minimum: int = 1) -> int:
        return max(minimum, round(count * self.scale))

    def has_selected_rows(self, *prefixes: str) -> bool:
        return any(row.startswith(prefixes) for row in self.rows)

    def record(self, row: str, value: float) -> None:
        if row in self.rows:
            self.figures[row] = value
            print(f"  {self.label} {row}: {format_measurement(row, value)}", file=sys.stderr, flush=True)

    def record_memory(self, row: str = MEMORY) -> None:
        self.record(row, measure.memory_mib(self.pid))

    @contextlib.contextmanager
    def measure_cpu(self, row: str, operations: float, *other_pids: int) -> Iterator[None]:
        """Records the program's CPU time during the block, divided by ``operations``."""
        with self._profile_row(row):
            pids = (self.pid, *other_pids)
            before = sum(map(cpu_seconds, pids))
            yield
            self.record(row, (sum(map(cpu_seconds, pids)) - before) / operations)

    @contextlib.contextmanager
    def running(self, arguments: Sequence[str], log: Path) -> Iterator[None]:
        """Runs the program during the block. An error gets the end of its log as a note."""
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*self.command, *arguments], stdout=output, stderr=output, process_group=0
            )
        self._process, self.pid = process, process.pid
        try:
            yield
        except Exception as error:
            error.add_note(f"The log ends with:\n{log.read_text(errors='replace')[-3000:]}")
            raise
        finally:
            self._process = None
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def wait(self, condition: Callable[[], object], description: str, interval: float = 0.2) -> None:
        """Polls ``condition``. Raises: Failure if the program exits or ten minutes pass."""
        deadline = time.monotonic() + _WAIT_SECONDS
        while not condition():
            if self._process is not None and self._process.poll() is not None:
                raise Failure(f"The program exited with {self._process.returncode} before {description}.")
            if time.monotonic() > deadline:
                raise Failure(f"Timed out waiting until {description}.")
            time.sleep(interval)

    def settle(self) -> None:
        """Waits up to 30 s for background work to finish, so that the next row does not pay for it."""
        for _ in range(60):
            before = cpu_seconds(self.pid)
            time.sleep(0.5)
            if cpu_seconds(self.pid) - before < 0.02:
                return

    @contextlib.contextmanager
    def _profile_row(self, row: str) -> Iterator[None]:
        if self.profiles is None or row not in self.rows:
            yield
            return
        self.profiles.mkdir(parents=True, exist_ok=True)
        command = [sys.executable, "-m", "profiling.sampling", "attach", "--all-threads", "--mode=cpu"]
        command += ["--sampling-rate=250", "--collapsed", f"-o{self.profiles / row}.txt", str(self.pid)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as profiler:
            try:
                time.sleep(2)  # Until it has attached.
                yield
            finally:
                profiler.send_signal(signal.SIGINT)


def format_measurement(row: str, value: float) -> str:
    """Formats a figure with its unit."""
    if row.startswith(MEMORY):
        return f"{value:,.0f} MiB"
    for unit, size in (("µs", 1e-6), ("ms", 1e-3)):
        if value < 999.5 * size:
            return f"{value / size:.3g} {unit}"
    return f"{value:.3g} s"
