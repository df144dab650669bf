"""Starts and stops a `control_plane.dev` cluster as a child process.

The cluster exits with its parent, however the parent dies, because it reads from a pipe that only the parent
holds open.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import IO

import msgspec

from kubeforge import errors, paths

_STOP_SECONDS = 10.0


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """How a development cluster starts.

    `port` 0 picks a free port. `data` is a directory that keeps the cluster after exit. `faults` is a file
    of fault injection rules, or rules in braces. `arguments` are more flags for
    `python -m control_plane.dev`.
    """

    nodes: int = 1
    port: int = 0
    data: Path | None = None
    faults: Path | str | None = None
    arguments: tuple[str, ...] = ()

    def flags(self) -> list[str]:
        """The command line of `control_plane.dev`."""
        flags = [f"--nodes={self.nodes}", f"--secure-port={self.port}"]
        if self.data is not None:
            flags.append(f"--data-dir={self.data.absolute()}")
        if self.faults:
            rules = self.faults if str(self.faults).startswith("{") else Path(self.faults).absolute()
            flags.append(f"--kube-apiserver-arg=faults={rules}")
        return [*flags, *self.arguments]


class Ready(msgspec.Struct, frozen=True):
    """The message that a cluster writes once it is ready."""

    kubeconfig: str
    server: str
    pid: int


class RunningCluster:
    """A running cluster. Call `stop` or use it as a context manager."""

    def __init__(self, process: subprocess.Popen[bytes], ready: Ready, log: IO[bytes]) -> None:
        self.kubeconfig = Path(ready.kubeconfig)
        self.server = ready.server
        self.pid = ready.pid
        self._process = process
        self._log_file = log

    def __enter__(self) -> RunningCluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def read_log(self) -> str:
        """The cluster's log so far. It is unavailable after `stop`."""
        return _read_log(self._log_file)

    def is_alive(self) -> bool:
        return self._process.poll() is None

    def wait(self) -> None:
        """Wait until the cluster exits."""
        self._process.wait()

    def stop(self) -> None:
        """Stop the cluster and wait until its files are deleted. Repeated calls do nothing.

        Raises: errors.DevError if a shutdown task failed, such as saving a snapshot.
        """
        if self._log_file.closed:
            return
        _terminate(self._process)
        log = self.read_log
        self._log_file.close()
        if self._process.returncode > 0:
            raise errors.DevError(
                f"the cluster exited with an error: {_failure_reason(log, self._process.returncode)}"
            )


def command_line(options: Options, *extra_args: str) -> list[str]:
    """The command line of its process."""
    return [sys.executable, "-P", "-m", "control_plane.dev", *extra_args, *options.flags()]


def process_environment() -> dict[str, str]:
    """Return the cluster's environment, with bytecode caching enabled.

    Container images often disable it, which costs seconds at each start. In that case, bytecode goes to the
    user's cache directory.
    """
    env = dict(os.environ)
    if env.pop("PYTHONDONTWRITEBYTECODE", ""):
        env.setdefault("PYTHONPYCACHEPREFIX", str(paths.cache_root() / "bytecode"))
    return env


def start(options: Options) -> RunningCluster:
    """Start a cluster and wait for its API server, controllers, scheduler and nodes.

    Raises: errors.DevError: it did not start; the message says why.
    """
    log = tempfile.TemporaryFile()  # noqa: SIM115 - closed with the cluster
    process = subprocess.Popen(
        command_line(options, "--ready-file=-", "--exit-with-stdin"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=log,
        env=process_environment(),
        start_new_session=True,  # the parent handles Ctrl-C and stops the cluster
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        if line:
            return RunningCluster(process, msgspec.json.decode(line, type=Ready), log)
        process.wait()
        raise errors.DevError(startup_error(_read_log(log), process.returncode))
    except BaseException:
        _terminate(process)
        log.close()
        raise


def _terminate(process: subprocess.Popen[bytes]) -> None:
    if process.stdin is not None:
        with contextlib.suppress(OSError):
            process.stdin.close()
    try:
        process.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGKILL)
        process.wait()
    if process.stdout is not None:
        process.stdout.close()


def _read_log(log: IO[bytes]) -> str:
    # Do not move the file offset, which the cluster's process shares.
    size = os.fstat(log.fileno()).st_size
    return os.pread(log.fileno(), size, 0).decode(errors="replace")


def startup_error(log: str, code: int) -> str:
    """Return the error message for a cluster that failed to start."""
    return f"the cluster did not start: {_failure_reason(log, code)}"


def _failure_reason(log: str, code: int) -> str:
    """Return the log's error line, or its last non-empty line if there is none."""
    lines = [line.strip(" |+-") for line in log.splitlines()]
    lines = [line for line in lines if line] or [f"exit code {code}"]
    message = next((line.removeprefix("Error: ") for line in lines if line.startswith("Error: ")), lines[-1])
    return message.removeprefix("kubeforge-dev: ")
