"""Runs the collection's programs on a machine without Ansible."""

import contextlib
import signal
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from kubeforge import resources
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import framing, sessions, shell

SERVICES_ROOT, OMITTED_ON_WORKERS = "/opt/kubeforge", ("numpy",)
type _Key = tuple[str, Path]
_PROBE_SECONDS = 5.0
_EXIT_SECONDS = 120.0
_MAX_IDLE_PROCESSES = 512
"""Each one takes an ssh process and four file descriptors on this computer."""
_encoding = threading.Lock()
"""Without it, the thread of each machine would compress the same programs before any is in the cache."""


def prebuild_archives(bundle: Path, *, for_workers: bool) -> None:
    """Build the archives that the role `python_services` sends, so that no machine has to wait for them."""
    archives = resources.collection_module("archives")
    # Ctrl-C would stop the compiler, which inherits this mask, but not the thread that caches its output.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        archives.prebuild(bundle, SERVICES_ROOT, ())
        if for_workers:
            archives.prebuild(bundle, SERVICES_ROOT, OMITTED_ON_WORKERS)
    except archives.ChecksumError:
        pass  # The role reports a damaged wheel, should it still need it.
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class Process:
    """A Python process on a machine, which runs one program after another as root."""

    def __init__(self, machine: str, command: framing.Command) -> None:
        self._machine, self._command = machine, command

    def set_timeout(self, seconds: float) -> None:
        self._command.channel.settimeout(seconds)

    def call(self, programs: Sequence[str], params: dict[str, Any], *, check: bool = False) -> dict[str, Any]:
        """Load `programs`, and return the declared fields of the last one's result.

        Raises: ssh.Unreachable.
        """
        with _encoding:
            request = resources.collection_module("protocol").encode_request(
                tuple(programs), params, check=check
            )
        reply = self._exchange(request)
        return dict(resources.collection_module("replies").accept(programs[-1], reply))

    def probe(self) -> None:
        """Wait for the response to an empty request. Raises: ssh.Unreachable."""
        self._exchange(resources.collection_module("protocol").PROBE)

    def _exchange(self, request: bytes) -> dict[str, Any]:
        protocol = resources.collection_module("protocol")
        self._command.limit(self._command.channel.gettimeout(), protocol.MAX_OUTPUT_BYTES)
        self._command.send(f"{request.decode()}\n")
        for line in self._command.stdout:
            text = line.decode(errors="replace")
            if text.endswith("\n") and (result := protocol.parse_result(text)) is not None:
                return dict(result)
        code, problems = self._command.wait_for_exit()
        if code == sessions.SSH_FAILED:
            raise ssh.Unreachable(self._machine, "the connection broke", "try again")
        raise ssh.failure_as_root(self._machine, code, problems)


class _IdleProcesses:
    """The processes that `keep_processes` holds between two uses, each with the stack that ends it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._wanted: set[_Key] = set()
        self._idle: dict[_Key, tuple[Process, contextlib.ExitStack]] = {}

    def take(self, key: _Key, stack: contextlib.ExitStack) -> Process | None:
        """Return the machine's idle process if it still responds. `stack` then owns it."""
        with self._lock:
            if key not in self._idle:
                return None
            process, owner = self._idle.pop(key)
        with contextlib.suppress(ssh.Unreachable), owner:
            process.set_timeout(_PROBE_SECONDS)
            process.probe()
            stack.push(owner.pop_all())
            return process
        return None

    def put(self, key: _Key, process: Process, stack: contextlib.ExitStack) -> None:
        """Take the process over from `stack`, if it is wanted."""
        with self._lock:
            if key in self._wanted and key not in self._idle and len(self._idle) < _MAX_IDLE_PROCESSES:
                self._idle[key] = process, stack.pop_all()

    @contextlib.contextmanager
    def keep(self, keys: set[_Key]) -> Iterator[None]:
        with self._lock:
            self._wanted |= keys
        try:
            yield
        finally:
            with self._lock:
                self._wanted -= keys
                owners = [self._idle.pop(key)[1] for key in keys & self._idle.keys()]
            for owner in owners:
                # An error drops the connection, so a machine that has stopped responding delays nothing.
                with contextlib.suppress(InterruptedError, ssh.Unreachable), owner:
                    raise InterruptedError


_idle_processes = _IdleProcesses()


def keep_processes(names: Iterable[str], known_hosts: Path) -> contextlib.AbstractContextManager[None]:
    """Let `start` reuse one process on each of these machines, until its last use or the end of the block."""
    return _idle_processes.keep({(name, known_hosts) for name in names})


@contextlib.contextmanager
def start(
    machine: model.Machine, known_hosts: Path, timeout: float, *, is_last_use: bool = False
) -> Iterator[Process]:
    """Yield a process that exits after the block, unless it is kept. `timeout` limits each call, in seconds.

    Raises: ssh.Unreachable, also if the connection breaks within the block.
    """
    key = machine.name, known_hosts
    with contextlib.ExitStack() as stack:
        process = _idle_processes.take(key, stack) or stack.enter_context(
            _new_process(machine, known_hosts, timeout)
        )
        process.set_timeout(timeout)
        yield process
        if not is_last_use:
            _idle_processes.put(key, process, stack)


@contextlib.contextmanager
def _new_process(machine: model.Machine, known_hosts: Path, timeout: float) -> Iterator[Process]:
    arguments = ["-I", "-c", resources.collection_module("protocol").START]
    command_line, password = shell.python_as_root(machine, arguments)
    with ssh.connect(machine, known_hosts) as client:
        command = framing.Command(client, command_line, timeout)
        command.send(password)
        yield Process(machine.name, command)
        # The next session on this connection must not exceed the server's MaxSessions.
        command.limit(_EXIT_SECONDS, resources.collection_module("protocol").MAX_OUTPUT_BYTES)
        command.send("", last=True)
        command.stdout.read()
        command.wait_for_exit()
