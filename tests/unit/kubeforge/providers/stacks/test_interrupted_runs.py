"""Leftovers of an interrupted run: locks of exited engines, and partially created resources."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from pulumi.automation import errors

from kubeforge.cli import signals
from kubeforge.providers import interface
from kubeforge.providers.stacks import automation, engine_process, interrupted_runs

REFUSED = """\
 stderr: error: the stack is currently locked by 1 lock(s). Either wait for the other process(es) to end or
  file:///s/.pulumi/locks/prod/1.json: created by ann@desk (pid 4711) at 2026-12-20T10:00:00Z
"""
VPC, EIP = (
    "urn:pulumi:prod::kubeforge::c$aws:ec2/vpc:Vpc::prod",
    "urn:pulumi:prod::kubeforge::c$aws:ec2/eip:Eip::a",
)


def resource(urn: str, **extra: Any) -> dict[str, Any]:
    return {"urn": urn, "custom": True, "type": urn.split("$")[1].partition("::")[0], "inputs": {}, **extra}


def test_lock_holder_is_parsed_from_pulumi_error() -> None:
    (holder,) = interrupted_runs.parse_lock_holders(REFUSED)
    assert (holder.user, holder.host, holder.pid) == ("ann", "desk", 4711)
    assert holder.lock.startswith("file:///s/.pulumi/locks/")
    assert interrupted_runs.parse_lock_holders("error: another fault") == ()


def test_pending_creation_becomes_resource_when_found_in_cloud() -> None:
    pending_creations = [{"type": "creating", "resource": resource(urn)} for urn in (VPC, EIP)]
    deleting = {"type": "deleting", "resource": resource(VPC)}
    state = {
        "manifest": {},
        "resources": [resource("p$q::r")],
        "pending_operations": [*pending_creations, deleting],
    }
    assert [(creation.kind, creation.name) for creation in interrupted_runs.pending_creations(state)] == [
        ("aws:ec2/vpc:Vpc", "prod"),
        ("aws:ec2/eip:Eip", "a"),
    ]
    settled = interrupted_runs.resolve_pending(state, {VPC: "vpc-1"})
    assert settled["resources"] == [resource("p$q::r"), resource(VPC, id="vpc-1")]
    assert settled["pending_operations"] == [deleting]
    replaced = interrupted_runs.resolve_pending(
        {**state, "resources": [resource(VPC, id="vpc-0")]}, {VPC: "vpc-1"}
    )
    assert replaced["resources"] == [resource(VPC, id="vpc-0", delete=True), resource(VPC, id="vpc-1")]


def fake_pulumi_command(directory: Path, script: str) -> engine_process.Command:
    program = directory / "pulumi"
    program.write_text(f'#!/bin/bash\n[ "$1" = version ] && echo v9.9.9 && exit\n{script}\n')
    program.chmod(0o755)
    instance = engine_process.Command.__new__(engine_process.Command)
    instance.command = str(program)
    return instance


def blocking_fifo(directory: Path) -> Path:
    """A FIFO without a writer, so that reading it blocks."""
    os.mkfifo(directory / "pipe")
    return directory / "pipe"


def make_interrupter(process_ready: Path, times: int) -> Callable[[], None]:
    """Raise SIGINT here once the program is ready, and again after it has recorded the previous one."""

    main = threading.get_ident()

    def interrupt() -> None:
        for number in range(times):
            while not process_ready.exists() or len(process_ready.read_text().split()) <= number:
                time.sleep(0.01)
            signal.pthread_kill(main, signal.SIGINT)

    return interrupt


@pytest.mark.parametrize("times", [1, 2])
def test_first_interrupt_waits_for_pulumi_and_second_cancels_it(tmp_path: Path, times: int) -> None:
    ready, exited = tmp_path / "ready", tmp_path / "ended"
    on_exit = f"echo done > {exited}; exit 1"
    engine = fake_pulumi_command(
        tmp_path,
        f"n=0; trap 'n=$((n+1)); echo x >> {ready}; [ $n = {times} ] && {{ {on_exit}; }}' INT\n"
        f"echo x > {ready}; while true; do sleep 0.05; done",
    )
    notified: list[bool] = []
    engine.told = lambda: notified.append(True)  # type: ignore[method-assign]
    thread = threading.Thread(target=make_interrupter(ready, times))
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        engine.run(["up"], str(tmp_path), {})
    thread.join(20)
    assert exited.exists()
    assert notified == [True]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupt_during_pulumi_startup_reaches_pulumi(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    ready, exited = blocking_fifo(tmp_path), tmp_path / "ended"
    engine = fake_pulumi_command(
        tmp_path, f"trap 'touch {exited}; exit 1' INT; echo > {ready}; sleep 5 & wait"
    )

    class Interrupted(subprocess.Popen):
        def __init__(self, *arguments, **keywords):
            super().__init__(*arguments, **keywords)
            ready.read_text()
            signal.raise_signal(number)

    monkeypatch.setattr(subprocess, "Popen", Interrupted)
    with signals.interrupt_on_signals(), pytest.raises(KeyboardInterrupt):
        engine.run(["up"], str(tmp_path), {})
    assert exited.exists()


def test_second_interrupt_kills_pulumi_while_first_is_handled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine_process, "FAREWELL", 0.1)
    number = tmp_path / "number"
    write_pid = f"echo $$ > {number}.new; mv {number}.new {number}"
    engine = fake_pulumi_command(tmp_path, f"trap '' INT; {write_pid}; read x <> {blocking_fifo(tmp_path)}")
    engine.told = lambda: signal.raise_signal(signal.SIGINT)  # type: ignore[method-assign]

    main = threading.get_ident()

    def interrupt() -> None:
        while not number.exists():
            time.sleep(0.01)
        signal.pthread_kill(main, signal.SIGINT)

    thread = threading.Thread(target=interrupt)
    thread.start()
    with pytest.raises(KeyboardInterrupt):
        engine.run(["up"], str(tmp_path), {})
    thread.join(20)
    with pytest.raises(ProcessLookupError):
        os.kill(int(number.read_text()), 0)


def test_pulumi_output_and_failure_are_returned(tmp_path: Path) -> None:
    assert (
        fake_pulumi_command(tmp_path, "echo $* $X").run(["up"], str(tmp_path), {"X": "y"}).stdout
        == "--non-interactive up y\n"
    )
    with pytest.raises(errors.CommandError, match="no way"):
        fake_pulumi_command(tmp_path, "echo no way >&2; exit 3").run(["up"], str(tmp_path), {})


def test_still_exiting_pulumi_process_is_waited_for(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    program = tmp_path / "pulumi"
    program.write_text("#!/bin/sh\necho ready\nread x\n")
    program.chmod(0o755)
    with subprocess.Popen([str(program)], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline() == b"ready\n"
        monkeypatch.setattr(automation, "ENDING", 0.0)
        with pytest.raises(interface.ProvisionError, match=f"process {process.pid}, is still using"):
            automation._wait_for_exit(process.pid)
        process.communicate(b"\n")
        automation._wait_for_exit(process.pid)
