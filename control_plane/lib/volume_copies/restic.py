"""Runs restic against a repository of volume-store. No secret appears in its command line.

Source: restic.readthedocs.io, "Scripting" and "REST Backend".
"""

import contextlib
import functools
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Final

import msgspec

from control_plane.lib import linux_descriptors
from control_plane.lib.volume_copies.messages import VolumeError

OLDEST_VERSION: Final = (0, 18)
"""The first version that can restore onto earlier files, and leave SELinux's labels alone."""
STALL_SECONDS: Final = 1800.0
"""How long restic may read nothing, as when a pod replaces a file with a named pipe."""
FAILED: Final = 1
INCOMPLETE: Final = 3
"""The exit code of a backup that could not read some files."""
_PROGRESS_BYTES: Final = 1 << 20
"""Less than this is only the renewal of its lock."""
_TICK_SECONDS: Final = 0.25
_MAX_OUTPUT_BYTES: Final = 16 << 20
_NOISE: Final = re.compile(r"^(\s|github\.com/|main\.|runtime\.|Is there a repository|rest:)")


class Connection(msgspec.Struct, frozen=True, kw_only=True):
    """A repository's URL and password, the CA of its server, and the client's certificate with its key."""

    url: str
    password: str
    ca: bytes
    identity: bytes


class Directory(msgspec.Struct, frozen=True):
    """A repository on this machine."""

    path: str
    password: str


class Result(msgspec.Struct, frozen=True):
    code: int
    stdout: str
    stderr: str


class Restic:
    """Runs ``program``, which keeps its cache and temporary files in ``cache``. Methods raise VolumeError.

    ``source`` is the repository that the command ``copy`` reads.
    """

    def __init__(
        self, program: str, repository: Connection | Directory, cache: str, source: Directory | None = None
    ) -> None:
        self._program, self._repository, self._cache, self._source = program, repository, cache, source
        self.watchdog: Callable[[], None] = lambda: None
        """It is called regularly during every command, and can stop it with an error."""

    @functools.cached_property
    def version(self) -> tuple[int, ...]:
        try:
            text = subprocess.run([self._program, "version"], capture_output=True, check=True).stdout
        except (OSError, subprocess.CalledProcessError) as error:
            raise VolumeError(f"restic cannot be run: {error}; install it with: kubeforge up") from error
        version = tuple(int(number) for number in re.findall(rb"\d+", text)[:2])
        if version < OLDEST_VERSION:
            raise VolumeError("restic is older than 0.18; install a newer one with: kubeforge up")
        return version

    def run(
        self,
        *arguments: str,
        accept: Sequence[int] = (0,),
        prepare: Callable[[], None] | None = None,
        tick: Callable[[int], None] = lambda _: None,
    ) -> Result:
        """Runs a command. ``prepare`` is called in the child process.

        ``tick`` is called regularly with the bytes that restic has read, and can stop it with an error.
        """
        assert self.version
        result = self._run(arguments, prepare, tick)
        if result.code not in (0, INCOMPLETE) and "repository is already locked" in result.stderr:
            self._run(("unlock",), None, tick)  # It removes only the locks of dead processes.
            result = self._run(arguments, prepare, tick)
        if result.code not in accept:
            raise VolumeError(f"restic {arguments[0]} failed: {summarize_errors(result)}")
        return result

    def _run(
        self, arguments: Sequence[str], prepare: Callable[[], None] | None, tick: Callable[[int], None]
    ) -> Result:
        repository, source = self._repository, self._source
        os.makedirs(self._cache, mode=0o700, exist_ok=True)
        environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "RESTIC_REPOSITORY": repository.path
            if isinstance(repository, Directory)
            else f"rest:{repository.url}",
            "RESTIC_PASSWORD": repository.password,
            "RESTIC_CACHE_DIR": self._cache,
            "TMPDIR": self._cache,
        }
        if source:
            environment |= {"RESTIC_FROM_REPOSITORY": source.path, "RESTIC_FROM_PASSWORD": source.password}
        with (
            _tls_flags(repository) as flags,
            tempfile.TemporaryFile(dir=self._cache) as stdout,
            tempfile.TemporaryFile(dir=self._cache) as stderr,
            subprocess.Popen(
                [self._program, *flags, "--quiet", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                env=environment,
                # If the caller is killed, restic keeps holding the caller's lock on the volume.
                close_fds=False,
                preexec_fn=prepare,
            ) as process,
        ):
            try:
                _wait(process, tick, self.watchdog)
            finally:
                _stop(process)
            return Result(process.returncode, _tail(stdout), _tail(stderr))


def summarize_errors(result: Result) -> str:
    """Returns the first and the last message, which are usually the cause and the conclusion."""
    lines = [_message(line) for line in result.stderr.splitlines() if line and not _NOISE.match(line)]
    return "; ".join(line[:350] for line in dict.fromkeys(lines[:1] + lines[-1:])) or f"code {result.code}"


def _message(line: str) -> str:
    with contextlib.suppress(msgspec.DecodeError, KeyError, TypeError):
        document = msgspec.json.decode(line, type=dict)
        return str(document.get("message") or document["error"]["message"])
    return line


@contextlib.contextmanager
def _tls_flags(repository: Connection | Directory) -> Iterator[list[str]]:
    if isinstance(repository, Directory):
        yield []
        return
    with _memory_file(repository.ca) as ca, _memory_file(repository.identity) as identity:
        yield [f"--cacert={ca}", f"--tls-client-cert={identity}"]


@contextlib.contextmanager
def _memory_file(content: bytes) -> Iterator[str]:
    """Yields a path that only processes of the same user can read, and that vanishes with this process."""
    with open(linux_descriptors.open_memory("restic"), "wb", buffering=0) as file:
        file.write(content)
        yield f"/proc/{os.getpid()}/fd/{file.fileno()}"


def _wait(
    process: subprocess.Popen[bytes], tick: Callable[[int], None], watchdog: Callable[[], None]
) -> None:
    progress, progress_time = 0, time.monotonic()
    while True:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_TICK_SECONDS)
            return
        watchdog()
        read_bytes = _bytes_read(process.pid)
        tick(read_bytes or 0)
        if read_bytes is None or read_bytes > progress + _PROGRESS_BYTES:
            progress, progress_time = read_bytes or 0, time.monotonic()
        elif time.monotonic() > progress_time + STALL_SECONDS:
            raise VolumeError(f"restic made no progress for {STALL_SECONDS / 60:.0f} minutes")


def _bytes_read(pid: int) -> int | None:
    try:
        with open(f"/proc/{pid}/io", encoding="ascii") as file:
            return int(file.readline().split()[1])
    except OSError:  # The process has just exited, or the kernel does not count.
        return None


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Lets restic remove its lock from the repository, which it does on SIGINT."""
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()


def _tail(file: IO[bytes]) -> str:
    file.seek(max(0, file.seek(0, os.SEEK_END) - _MAX_OUTPUT_BYTES))
    return file.read().decode(errors="replace")
