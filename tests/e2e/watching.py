"""Runs `kubeforge watch` during a test and captures its output."""

import functools
import signal
import subprocess
from types import TracebackType

from tests.e2e.cluster import Cluster, eventually, kubeforge_command

SOON = 600
"""Seconds that a machine may take on a computer that has other things to do."""


class WatchProcess:
    """Watches a cluster within a `with`."""

    def __init__(self, cluster: Cluster) -> None:
        self._path = cluster.inventory.with_name("watch.log")
        command = [*kubeforge_command(), "watch", "-i", str(cluster.inventory)]
        # A shell that runs the tests in the background has them ignore Ctrl-C.
        unmask = functools.partial(signal.signal, signal.SIGINT, signal.SIG_DFL)
        with self._path.open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, preexec_fn=unmask)

    def __enter__(self) -> WatchProcess:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.end()

    @property
    def log(self) -> str:
        return self._path.read_text()

    def wait_for_log(self, text: str, times: int = 1) -> None:
        """Wait until its output contains this text."""

        def read_log() -> str:
            assert self._process.poll() is None, self.log
            return self.log

        eventually(read_log, lambda log: log.count(text) >= times, seconds=SOON, what=text)

    def end(self) -> int:
        """Stop it as systemd would, and return its exit code."""
        self._process.terminate()
        return self._process.wait(timeout=120)
