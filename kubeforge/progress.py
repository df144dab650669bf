"""Progress reporting for stages and each machine's current step, callable from any thread."""

from collections.abc import Callable
from typing import Protocol, TextIO

from kubeforge import terminal, waiting

CHANGED_PREFIX = "changed: "
"""The start of a step that reports a change on a machine."""
_QUIET_SECONDS = 10.0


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
    of silence.
    """

    def __init__(
        self, stream: TextIO, clock: Callable[[], float] = waiting.now, *, verbose: bool = True
    ) -> None:
        self._verbose = verbose
        self._last_printed_at = 0.0
        self._stream = stream
        self._clock = clock
        self._started_at = clock()
        self._stage = ""
        self._last_steps: dict[str, str] = {}

    def _write_line(self, text: str) -> None:
        self._last_printed_at = self._clock() - self._started_at
        self._stream.write(f"[{self._last_printed_at:6.1f}s] {terminal.escape(text)}\n")
        self._stream.flush()

    def stage_started(self, name: str) -> None:
        self._stage = name
        self._last_steps.clear()
        self._write_line(f"{name}: started")

    def stage_ended(self, name: str, seconds: float, note: str) -> None:
        self._write_line(f"{name}: done in {seconds:.1f} s{f', {note}' if note else ''}")

    def stage_failed(self, name: str, seconds: float) -> None:
        self._write_line(f"{name}: failed after {seconds:.1f} s")

    def step(self, machine: str, text: str) -> None:
        if self._last_steps.get(machine) == text:
            return
        is_routine = not self._verbose and machine and not text.startswith((CHANGED_PREFIX, "drift: "))
        if is_routine and self._clock() - self._started_at - self._last_printed_at < _QUIET_SECONDS:
            return
        self._last_steps[machine] = text
        self._write_line(f"{self._stage}: {f'{machine}: ' if machine else ''}{terminal.escape_line(text)}")

    def note(self, text: str) -> None:
        self._write_line(text)

    def close(self) -> None:
        pass
