"""Runs tests on a copy of the checkout, where a mutant can change nothing that lasts."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.mutation.operators import Mutant

#: A test fails after this wall time.
TEST_SECONDS = 20
_MAX_BYTES = 2 * 2**30
#: Tests run as this user, so that those which need root can skip.
_USER_ID = 60123


@dataclass(frozen=True)
class Run:
    """The outcome of one start of pytest. `failure` is a test's ID, or a file that could not be collected."""

    failure: str | None
    passed: Sequence[str] = ()
    skipped: Sequence[str] = ()
    seconds: float = 0


def pytest_arguments(events: Path, targets: Sequence[str], seconds: float) -> list[str]:
    return [
        *("-q", "--tb=line", "-m", "not tier3", f"--timeout={TEST_SECONDS}"),
        *("-p", "no:cacheprovider", "-p", "scripts.mutation.pytest_plugin"),
        *(f"--events={events}", f"--seconds={seconds}", "--targets=" + "\n".join(targets)),
    ]


def read_events(lines: Iterable[str]) -> Run | None:
    """Returns what the plugin recorded, or None if pytest did not get to its first file."""
    tests: dict[str, list[str]] = {
        name: [] for name in ("started", "passed", "failed", "skipped", "finished")
    }
    seconds = 0.0
    for line in lines:
        event, test, seconds = json.loads(line)
        tests[event].append(test)
    if not tests["started"] and not tests["finished"]:
        return None
    failure = None if tests["finished"] else tests["started"][-1]
    return Run(failure, tests["passed"], tests["skipped"], seconds)


class Sandbox:
    """Has a copy of the checkout in `directory`, which the tests see at the checkout's own path.

    `shared` maps paths in the sandbox to directories that the tests may read.
    """

    def __init__(self, root: Path, files: Iterable[str], directory: Path, shared: dict[Path, Path]) -> None:
        self.copy, self._output = directory / "checkout", directory / "output"
        self._root, self._bytecode = root, root / "build/mutation-bytecode"
        self._shared = {root / name: (root / name).resolve() for name in (".venv", ".cache")} | shared
        for name in files:
            (self.copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(root / name, self.copy / name, follow_symlinks=False)
        for path in (self._output, self._bytecode, self.copy / ".venv", self.copy / ".cache"):
            path.mkdir(parents=True, exist_ok=True)
        for name, entry in (("passwd", f"{_USER_ID}:{_USER_ID}::/tmp:/bin/sh"), ("group", f"{_USER_ID}:")):
            (directory / name).write_text(f"{Path('/etc', name).read_text()}mutant:x:{entry}\n")
            self._shared[Path("/etc", name)] = directory / name

    @contextlib.contextmanager
    def _planted(self, mutant: Mutant) -> Iterator[None]:
        path = self.copy / mutant.path
        original, times = path.read_bytes(), path.stat()
        mutated = mutant.apply(original)
        path.write_bytes(mutated)
        # Python takes bytecode for current if the size and the second of the last change are the same.
        os.utime(path, (0, zlib.crc32(mutated) // 4))
        try:
            yield
        finally:
            path.write_bytes(original)
            os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))

    def _command(self) -> list[str]:
        """Returns the words before a command that has no capabilities and no network.

        It sees no other process, exits with this script, and can write only to its own directories.
        """
        words = [
            *(
                "prlimit",
                f"--data={_MAX_BYTES}",
                "bwrap",
                "--unshare-all",
                "--die-with-parent",
                "--new-session",
            ),
            *("--unshare-user", "--uid", _USER_ID, "--gid", _USER_ID, "--cap-drop", "ALL"),
            *("--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc", "--remount-ro", "/proc"),
            *(
                word
                for path in ("/run", "/tmp", "/var/tmp")
                for word in ("--size", _MAX_BYTES, "--tmpfs", path)
            ),
            *("--ro-bind", self.copy, self._root, "--chdir", self._root),
            *(word for path, source in self._shared.items() for word in ("--ro-bind-try", source, path)),
            *("--bind", self._bytecode, "/tmp/bytecode", "--bind", self._output, "/tmp/output"),
            *("env", "-i", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "HOME=/tmp"),
            *("LANG=C.UTF-8", "HYPOTHESIS_STORAGE_DIRECTORY=/tmp/hypothesis"),
            "PYTHONPYCACHEPREFIX=/tmp/bytecode",
        ]
        return list(map(str, words))

    def run(
        self, mutant: Mutant | None, targets: Sequence[str], seconds: float, options: Sequence[str] = ()
    ) -> Run:
        """Runs test files or tests in their order, until one fails or they have used the seconds.

        Raises: RuntimeError, if pytest does not start even without a mutant.
        """
        events, log = self._output / "events", self._output / "log"
        events.write_text("")
        arguments = pytest_arguments(Path("/tmp/output/events"), targets, seconds)
        command = [*self._command(), sys.executable, "-m", "pytest", *arguments, *options]
        # After a timeout, the events name the test that hung.
        with (
            self._planted(mutant) if mutant else contextlib.nullcontext(),
            log.open("w") as output,
            contextlib.suppress(subprocess.TimeoutExpired),
        ):
            limit = 2 * (seconds + TEST_SECONDS)
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=limit)
        if run := read_events(events.read_text().splitlines()):
            return run
        if mutant:  # It breaks a module that pytest's own plugins import.
            return Run(targets[0])
        raise RuntimeError(f"pytest does not start in the sandbox:\n{log.read_text()[-3000:]}")
