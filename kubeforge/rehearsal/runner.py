"""Starts the process that holds the private copy, feeds it a snapshot, and returns its report."""

import contextlib
import importlib.util
import subprocess
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import msgspec

from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.datastore_files import snapshot
from kubeforge import errors, waiting
from kubeforge.dev import launch
from kubeforge.inventory import model
from kubeforge.rehearsal import streaming

type Progress = Callable[[str, str], None]

PACKAGES = {
    "jwt": "pyjwt",
    "nacl": "pynacl",
    "re2": "google-re2",
    "tzdata": "tzdata",
    "uvloop": "uvloop",
}
"""The modules that the control plane needs and the commands do not, with their distributions."""
_PROGRESS_SECONDS = 5.0


class Rehearsal(msgspec.Struct, frozen=True, kw_only=True):
    """What to rehearse. `sources` are tried in order. `not_rehearsed` is added to the report."""

    request: protocol.Request
    sources: tuple[tuple[model.Machine, snapshot.Source], ...]
    not_rehearsed: tuple[str, ...] = ()


def run(rehearsal: Rehearsal, known_hosts: Path, progress: Progress) -> protocol.Report:
    """Run a rehearsal. It only reads from the cluster.

    Raises: errors.MachineError if no machine provides a snapshot; errors.DevError if the copy cannot run.
    """
    check_control_plane_packages()
    problems: list[str] = []
    for machine, source in rehearsal.sources:
        with _start_isolated_process(rehearsal.request) as process:
            progress("", f"taking a snapshot on {machine.name}")
            try:
                _feed_snapshot(process, streaming.stream_snapshot(machine, source, known_hosts), progress)
            except errors.MachineError as error:
                problems += error.problems
                continue
            while (message := _receive_message(process)).report is None:
                progress("", message.progress)
        omitted_findings = (protocol.Finding("not-rehearsed", text) for text in rehearsal.not_rehearsed)
        return msgspec.structs.replace(message.report, findings=(*message.report.findings, *omitted_findings))
    raise errors.MachineError(problems, hint="make etcd and SSH reachable, and run this again")


def check_control_plane_packages() -> None:
    """Raise errors.DevError if this installation cannot run the control plane."""
    missing_packages = [name for module, name in PACKAGES.items() if importlib.util.find_spec(module) is None]
    if missing_packages:
        raise errors.DevError(
            f"the rehearsal needs Python packages that are not installed: {', '.join(missing_packages)}",
            hint=f"install them with: {sys.executable} -m pip install {' '.join(missing_packages)}",
        )


@contextlib.contextmanager
def _start_isolated_process(request: protocol.Request) -> Iterator[subprocess.Popen[bytes]]:
    """Yield the process once it is isolated, and kill it afterwards."""
    with tempfile.TemporaryDirectory(prefix="kubeforge-rehearsal-") as directory:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "control_plane.dev.rehearsal", directory],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=launch.process_environment(),
            start_new_session=True,  # This process handles Ctrl-C.
        )
        try:
            _write_to_stdin(process, msgspec.json.encode(request) + b"\n")
            _receive_message(process, starting=True)
            yield process
        finally:
            process.kill()
            with contextlib.suppress(BrokenPipeError):  # Closing its input flushes it.
                process.__exit__(None, None, None)
            process.wait()


def _write_to_stdin(process: subprocess.Popen[bytes], data: bytes) -> bool:
    """Return False if the process has exited. Its output then says why."""
    assert process.stdin is not None
    try:
        process.stdin.write(data)
        process.stdin.flush()
    except BrokenPipeError:
        return False
    return True


def _feed_snapshot(process: subprocess.Popen[bytes], parts: Generator[bytes], progress: Progress) -> None:
    size, reported_at = 0, waiting.now()
    with contextlib.closing(parts):
        for chunk in parts:
            if not _write_to_stdin(process, chunk):
                return
            size += len(chunk)
            if waiting.now() - reported_at > _PROGRESS_SECONDS:
                reported_at = waiting.now()
                progress("", f"received {size >> 20:,} MiB of the snapshot")
    assert process.stdin is not None
    process.stdin.close()


def _receive_message(process: subprocess.Popen[bytes], *, starting: bool = False) -> protocol.Message:
    """Return the next message. Other output is shown only while the process has no data of the cluster.

    Raises: errors.DevError.
    """
    assert process.stdout is not None
    last_line = ""
    for line in process.stdout:
        try:
            message = msgspec.json.decode(line, type=protocol.Message)
        except msgspec.DecodeError:
            last_line = line.decode(errors="replace").strip() if starting else ""
            continue
        if message.error:
            raise errors.DevError(f"the rehearsal cannot run: {message.error}")
        return message
    code = process.wait()
    reason = "it was killed, probably for lack of memory" if code == -9 else last_line or f"exit code {code}"
    raise errors.DevError(f"the rehearsal cannot run: {reason}")
