"""The live progress view: stages with their durations, and each machine's current step."""

import threading

from rich import console as consoles
from rich import live, spinner, table, text
from rich.console import Group, RenderableType

from kubeforge import terminal, waiting


class LiveReporter:
    """A `progress.Reporter` for terminals."""

    def __init__(self, console: consoles.Console) -> None:
        self._console = console
        self._lock = threading.Lock()
        self._current_stage = ""
        self._stage_started_at = 0.0
        self._started_at = waiting.now()
        self._steps_by_machine: dict[str, tuple[str, float]] = {}
        self._spinner = spinner.Spinner("dots", style="cyan")
        self._live_display = live.Live(
            console=console,
            refresh_per_second=8,
            transient=True,
            get_renderable=self._render,
            redirect_stderr=False,
        )
        self._live_display.start()

    def stage_started(self, name: str) -> None:
        with self._lock:
            self._current_stage, self._stage_started_at = name, waiting.now()
            self._steps_by_machine = {}

    def stage_ended(self, name: str, seconds: float, note: str) -> None:
        self._finish_stage(text.Text("✓", "green"), name, seconds, note)

    def stage_failed(self, name: str, seconds: float) -> None:
        self._finish_stage(text.Text("✗", "red"), name, seconds, "")

    def _finish_stage(self, status_mark: text.Text, name: str, seconds: float, detail: str) -> None:
        with self._lock:
            self._current_stage, self._steps_by_machine = "", {}
        line = text.Text.assemble(status_mark, f" {name:<15} {seconds:6.1f} s  ")
        line.append(detail, style="dim")
        self._console.print(line)

    def step(self, machine: str, words: str) -> None:
        with self._lock:
            previous_step = self._steps_by_machine.get(machine)
            if machine:
                self._steps_by_machine.pop("", None)  # a machine's step ends the cluster-wide step
            if previous_step is None or previous_step[0] != words:
                self._steps_by_machine[machine] = (words, waiting.now())

    def note(self, words: str) -> None:
        self._console.print(text.Text(words))

    def close(self) -> None:
        self._live_display.stop()

    def _render(self) -> RenderableType:
        with self._lock:
            stage, start_time, steps = (
                self._current_stage,
                self._stage_started_at,
                sorted(self._steps_by_machine.items()),
            )
        if not stage:
            return text.Text("")
        now = waiting.now()
        total = (f"(total {now - self._started_at:.0f} s)", "dim")
        header = table.Table.grid(padding=(0, 1))
        header.add_row(self._spinner, text.Text.assemble(f"{stage:<15} {now - start_time:6.1f} s  ", total))
        body = table.Table.grid(padding=(0, 2))
        for machine, (step_text, step_start_time) in steps[-max(self._console.height - 6, 3) :]:
            cell = text.Text(terminal.escape_line(step_text), no_wrap=True, overflow="ellipsis")
            body.add_row(
                " ",
                text.Text(machine or "all", style="bold"),
                cell,
                text.Text(f"{now - step_start_time:.0f} s", "dim"),
            )
        return Group(header, body)
