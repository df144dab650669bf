"""Makes `subprocess` fork our servers from a process that has imported them, which saves most of a start.

A forked server is a child of the test's process, so signals, exit codes and pipes work as usual. It is killed
when that process exits. Python and OpenSSL seed their random generators again after a fork.

A command's first start, in each directory and environment, is a real one. Later ones alternate between two
fork servers, so that replicas, or a server and its successor, do not share a hash seed.
"""

import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from tests.support import fork_server, short_periods

_API_SERVER_SCRIPT = str(Path(sys.executable).with_name("kube-apiserver"))
#: A command with one of these options of `subprocess.Popen` starts for real.
_UNSUPPORTED_OPTIONS = ("executable", "preexec_fn", "pass_fds", "shell", "gid", "gids", "uid")
_PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
_MAX_FORK_SERVERS = 8
_PR_SET_CHILD_SUBREAPER = 36
_execute_child = subprocess.Popen._execute_child
_SIGNATURE = inspect.signature(_execute_child)


class Program(NamedTuple):
    """The part of a command line that decides what is imported."""

    module: str
    periods: str = "{}"
    script: str = ""
    imports_from_cwd: bool = False


def parse(command: list[str]) -> tuple[Program, list[str]] | None:
    """Returns the program and its arguments, if it is one that can be forked."""
    match command:
        case [script, *arguments] if script == _API_SERVER_SCRIPT:
            program = Program("control_plane.apiserver", script=script)
        case [sys.executable, "-m", module, *arguments]:
            program = Program(module, imports_from_cwd=True)
        case [sys.executable, "-P", "-m", module, *arguments]:
            program = Program(module)
        case [sys.executable, "-P", short_periods.__file__, periods, module, *arguments]:
            program = Program(module, periods)
        case _:
            return None
    return (program, arguments) if program.module in fork_server.PROGRAMS else None


class _ForkServer:
    def __init__(self, program: Program, directory: str, environment: Mapping[str, str]) -> None:
        self._connection, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with other_end:
            self._process = subprocess.Popen(
                [sys.executable, "-P", fork_server.__file__, str(other_end.fileno()), json.dumps(program)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[other_end.fileno()],
                cwd=directory,
                env=environment,
            )
        if not self._connection.recv(16):
            self.close()
            raise RuntimeError(f"The fork server could not import {program.module}. See its stderr.")

    def fork(self, arguments: list[str], streams: list[int], starts_session: bool) -> int:
        """Returns the PID. This process adopts orphans only meanwhile, as other tests expect init to."""
        fork_server.prctl(_PR_SET_CHILD_SUBREAPER, 1)
        try:
            socket.send_fds(self._connection, [json.dumps([arguments, starts_session]).encode()], streams)
            return int(self._connection.recv(16))
        finally:
            fork_server.prctl(_PR_SET_CHILD_SUBREAPER, 0)

    def close(self) -> None:
        self._connection.close()
        self._process.kill()
        self._process.wait()


class ForkServers:
    """The fork servers of one test process. Only the most recently used ones are kept."""

    def __init__(self) -> None:
        self._network = _network_namespace()
        self._starts: Counter[object] = Counter()
        self._servers: dict[object, _ForkServer] = {}

    def enabled(self) -> AbstractContextManager[object]:
        def execute_child(process: subprocess.Popen[Any], *arguments: Any) -> None:
            options = _SIGNATURE.bind(process, *arguments).arguments
            if (pid := self._fork(options)) is None:
                _execute_child(process, *arguments)
            else:
                process.pid, process._child_created = pid, True
                process._close_pipe_fds(*(options[name] for name in _PIPE_ENDS))

        return mock.patch.object(subprocess.Popen, "_execute_child", execute_child)

    def close(self) -> None:
        while self._servers:
            self._servers.popitem()[1].close()

    def _fork(self, options: Mapping[str, Any]) -> int | None:
        """Returns the PID, or None if the command must start for real."""
        command = options["args"]
        parsed = parse(list(map(os.fsdecode, command))) if isinstance(command, list | tuple) else None
        if parsed is None or not self._can_fork(options):
            return None
        program, arguments = parsed
        directory = os.path.abspath(options["cwd"] or ".")
        environment = dict(os.environ if options["env"] is None else options["env"])
        environment.pop("PYTEST_CURRENT_TEST", None)
        context = (program, directory, frozenset(environment.items()))
        self._starts[context] += 1
        if self._starts[context] == 1:
            return None
        key = (context, self._starts[context] % 2)
        server = self._servers.pop(key, None) or _ForkServer(program, directory, environment)
        self._servers[key] = server
        if len(self._servers) > _MAX_FORK_SERVERS:
            self._servers.pop(next(iter(self._servers))).close()
        ends = (options["p2cread"], options["c2pwrite"], options["errwrite"])
        streams = [number if end == -1 else end for number, end in enumerate(ends)]
        return server.fork(arguments, streams, options["start_new_session"])

    def _can_fork(self, options: Mapping[str, Any]) -> bool:
        return (
            not any(options[name] for name in _UNSUPPORTED_OPTIONS)
            and options["umask"] == options["process_group"] == -1
            # The server would be killed when another thread exits.
            and threading.current_thread() is threading.main_thread()
            and _network_namespace() == self._network
            # coverage.py measures each process from its start, including the imports.
            and "COVERAGE_PROCESS_CONFIG" not in os.environ
        )


def disabled() -> AbstractContextManager[object]:
    """Starts commands for real. It does for a shared fixture what the marker `real_start` does for a test."""
    return mock.patch.object(subprocess.Popen, "_execute_child", _execute_child)


def _network_namespace() -> str:
    return os.readlink("/proc/thread-self/ns/net")
