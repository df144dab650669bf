"""Runs the Pulumi engine detached from the terminal, so that it gets each interrupt only once.

Operations in progress can then finish and be recorded before we exit. This module imports Pulumi, so import
it only where a stack is opened.
"""

import contextlib
import datetime
import functools
import json
import os
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sized
from pathlib import Path
from types import FrameType
from typing import Any

from pulumi import automation
from pulumi.automation import _cmd, _stack, errors

FAREWELL = 30.0
"""Seconds that the engine gets to exit after the second interrupt."""
_POLL_SECONDS = 0.1
_INTERRUPT_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_MASKED_SECRET = "[secret]"


class Command(automation.PulumiCommand):
    """The engine's executable. `told` is called when an interrupt has to wait for the cloud."""

    told: Callable[[], None] = staticmethod(lambda: None)

    def run(
        self,
        args: list[str],
        cwd: str,
        additional_env: Mapping[str, str],
        on_output: Callable[[str], Any] | None = None,
        on_error: Callable[[str], Any] | None = None,
    ) -> Any:
        """Run one engine command and return its result.

        Raises: errors.CommandError.
        """
        environment = {**os.environ, **additional_env, "PULUMI_AUTOMATION_API": "true"}
        if os.path.isabs(self.command):
            # Plugins are installed next to it.
            environment["PATH"] = os.pathsep.join([str(Path(self.command).parent), environment["PATH"]])
        # Use files, because the engine exits immediately when it writes to a closed pipe.
        with (
            tempfile.TemporaryFile() as output,
            tempfile.TemporaryFile() as error,
            _deferred_interrupts() as interrupts,
        ):
            process = subprocess.Popen(
                [self.command, "--non-interactive", *args],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=error,
                cwd=cwd,
                env=environment,
                start_new_session=True,
            )
            self._wait_for_engine(process, interrupts)
            result = _cmd.CommandResult(
                stdout=_read_text(output), stderr=_read_text(error), code=process.returncode
            )
        if result.code != 0:
            raise errors.create_command_error(result)
        return result

    def _wait_for_engine(self, process: subprocess.Popen[bytes], interrupts: Sized) -> None:
        """Wait for the engine. One interrupt lets operations finish; a second leaves them to the next run."""
        if _wait_for_exit(process, unless=lambda: len(interrupts) > 0):
            return
        process.send_signal(signal.SIGINT)
        self.told()
        if _wait_for_exit(process, unless=lambda: len(interrupts) > 1):
            return
        process.send_signal(signal.SIGINT)
        deadline = time.monotonic() + FAREWELL
        if not _wait_for_exit(process, unless=lambda: len(interrupts) > 2 or time.monotonic() > deadline):
            process.kill()
            process.wait()


class Stack(automation.Stack):
    """A stack that runs the engine less often than the SDK's does.

    Each engine call that reads secrets derives their key again, which takes a second.
    """

    def __init__(self, name: str, workspace: automation.Workspace) -> None:
        """Select the stack, creating it if necessary."""
        super().__init__(name, workspace, _stack.StackInitMode.CREATE_OR_SELECT)

    def outputs(self) -> automation.OutputMap:
        """Return the outputs, decrypting secrets only if there are any."""
        text = self._run_pulumi_cmd_sync(["stack", "output", "--json"]).stdout
        if _MASKED_SECRET in text:
            return super().outputs()
        return {name: automation.OutputValue(value, secret=False) for name, value in json.loads(text).items()}

    def info(self, show_secrets: bool = True) -> automation.UpdateSummary:
        """Return an empty summary. The SDK requests one after each run, but we use the events."""
        return automation.UpdateSummary("", datetime.datetime.now(datetime.UTC), "", {}, {}, "")

    def export_encrypted(self) -> automation.Deployment:
        """As `export_stack`, but secrets stay encrypted."""
        exported_state = json.loads(self._run_pulumi_cmd_sync(["stack", "export"]).stdout)
        return automation.Deployment(
            version=exported_state.get("version"), deployment=exported_state.get("deployment")
        )

    def configure(self, desired: Mapping[str, str]) -> None:
        """Set the configuration values that differ."""
        try:
            current_config = self.workspace.stack_settings(self.name).config or {}
        except FileNotFoundError:
            current_config = {}
        changed_config = {key: value for key, value in desired.items() if current_config.get(key) != value}
        if changed_config:
            self.set_all_config({key: automation.ConfigValue(value) for key, value in changed_config.items()})


def _wait_for_exit(process: subprocess.Popen[bytes], unless: Callable[[], bool]) -> bool:
    while not unless():
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_POLL_SECONDS)
            return True
    return False


@contextlib.contextmanager
def _deferred_interrupts() -> Iterator[Sized]:
    """Collect interrupts during the block, and raise the first afterwards.

    One raised at an arbitrary point, such as while a process starts, would leave that process orphaned.
    """
    interrupts: list[KeyboardInterrupt] = []

    def collect_interrupt(handler: Callable[..., Any], signal_number: int, frame: FrameType | None) -> None:
        try:
            handler(signal_number, frame)
        except KeyboardInterrupt as interrupt:
            interrupts.append(interrupt)

    with contextlib.ExitStack() as exit_stack:
        for signal_number in (
            _INTERRUPT_SIGNALS if threading.current_thread() is threading.main_thread() else ()
        ):
            if callable(handler := signal.getsignal(signal_number)):
                exit_stack.callback(signal.signal, signal_number, handler)
                signal.signal(signal_number, functools.partial(collect_interrupt, handler))
        yield interrupts
    if interrupts:
        raise interrupts[0]


def _read_text(file: Any) -> str:
    file.seek(0)
    return str(file.read().decode(errors="replace"))
