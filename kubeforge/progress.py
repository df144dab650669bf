"""Progress reporting for stages and each machine's current step, callable from any thread."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Protocol, TextIO

from kubeforge import terminal, waiting

CHANGED_PREFIX = "changed: "
"""The start of a step that reports a change on a machine."""
_QUIET_SECONDS = 10.0
LONGEST_SILENCE_SECONDS = 15.0
_REMINDED_STEPS = 3


class Reporter(Protocol):
    """Shows a run's progress."""

    def stage_started(self, name: str) -> None: ...

    def stage_ended(self, name: str, seconds: float, note: str) -> None: ...

    def stage_failed(self, name: str, seconds: float) -> None: ...

    def step(self, machine: str, text: str) -> None:
        """Report a machine's current step. An empty name means the whole cluster."""
        ...

    def note(self, text: str) -> None:
        """Show a message that stays on the screen."""
        ...

    def close(self) -> None: ...


@contextlib.contextmanager
def stage(view: Reporter, name: str, note: str = "") -> Iterator[None]:
    """Report work that is no step of a plan."""
    started_at = waiting.now()
    view.stage_started(name)
    try:
        yield
    except BaseException:
        view.stage_failed(name, waiting.now() - started_at)
        raise
    view.stage_ended(name, waiting.now() - started_at, note)


class SilentReporter:
    """A reporter that discards everything."""

    def stage_started(self, name: str) -> None:
        pass

    def stage_ended(self, name: str, seconds: float, note: str) -> None:
        pass

    def stage_failed(self, name: str, seconds: float) -> None:
        pass

    def step(self, machine: str, text: str) -> None:
        pass

    def note(self, text: str) -> None:
        pass

    def close(self) -> None:
        pass


class StepReporter(SilentReporter):
    """A reporter that passes on only the steps."""

    def __init__(self, step: Callable[[str, str], None]) -> None:
        self._step = step

    def step(self, machine: str, text: str) -> None:
        self._step(machine, text)


class PlainReporter:
    """A reporter that prints one line for each event, for logs, CI and pipes.

    Without `verbose`, a machine's step is printed only if it reports a change or drift, or after ten seconds
    of silence. While a stage runs, each `silence` of that many seconds ends with what it is waiting for.
    """

    def __init__(
        self,
        stream: TextIO,
        clock: Callable[[], float] = waiting.now,
        *,
        verbose: bool = True,
        silence: float | None = None,
    ) -> None:
        self._verbose = verbose
        self._last_printed_at = 0.0
        self._stream = stream
        self._clock = clock
        self._started_at = clock()
        self._stage = ""
        self._printed_steps: dict[str, str] = {}
        self._steps: dict[str, str] = {}  # The newest is the last.
        self._activity = threading.Condition()
        self._is_closed = False
        if silence:
            threading.Thread(target=self._break_silences, args=(silence,), daemon=True).start()

    def _break_silences(self, seconds: float) -> None:
        with self._activity, contextlib.suppress(OSError):  # The command's own output reports that.
            while not self._is_closed:
                if not self._activity.wait(seconds) and self._stage:
                    newest = [_step_line(*step) for step in self._steps.items()][::-1][:_REMINDED_STEPS]
                    self._write_line(f"{self._stage}: still running{': ' * bool(newest)}{'; '.join(newest)}")

    def _write_line(self, text: str) -> None:
        with self._activity:
            self._last_printed_at = self._clock() - self._started_at
            self._stream.write(f"[{self._last_printed_at:6.1f}s] {terminal.escape(text)}\n")
            self._stream.flush()
            self._activity.notify()

    def stage_started(self, name: str) -> None:
        self._stage, self._steps, self._printed_steps = name, {}, {}
        self._write_line(f"{name}: started")

    def stage_ended(self, name: str, seconds: float, note: str) -> None:
        self._stage = ""
        self._write_line(f"{name}: done in {seconds:.1f} s{f', {note}' if note else ''}")

    def stage_failed(self, name: str, seconds: float) -> None:
        self._stage = ""
        self._write_line(f"{name}: failed after {seconds:.1f} s")

    def step(self, machine: str, text: str) -> None:
        is_result = text.startswith((CHANGED_PREFIX, "drift: "))
        with self._activity:
            self._steps.pop(machine, None)
            if not is_result:
                self._steps[machine] = text
        if self._printed_steps.get(machine) == text:
            return
        is_routine = not self._verbose and machine and not is_result
        if is_routine and self._clock() - self._started_at - self._last_printed_at < _QUIET_SECONDS:
            return
        self._printed_steps[machine] = text
        self._write_line(f"{self._stage}{': ' * bool(self._stage)}{_step_line(machine, text)}")

    def note(self, text: str) -> None:
        self._write_line(text)

    def close(self) -> None:
        with self._activity:
            self._is_closed = True
            self._activity.notify()


def _step_line(machine: str, text: str) -> str:
    return f"{f'{machine}: ' if machine else ''}{terminal.escape_line(text)}"
