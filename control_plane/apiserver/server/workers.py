"""Worker processes that share the port (``SO_REUSEPORT``), each with its own event loop and cache.

The first worker is the main process, so it is the one that systemd tracks. It has a socket pair to each of
the others. When any worker exits, all of them stop, and systemd restarts the whole service. The first worker
kills another one whose event loop is frozen, and systemd's watchdog does the same for the first.

Source: socket(7), SO_REUSEPORT.
"""

import asyncio
import contextlib
import logging
import mmap
import os
import signal
import socket
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from control_plane.apiserver.endpoints import health
from control_plane.apiserver.filters import shared_limits
from control_plane.apiserver.server import worker_metrics

log = logging.getLogger(__name__)

#: Every worker processes every write and caches every object, so more than this gain little.
MAX_DEFAULT_WORKERS: Final = 8
#: Bytes of the machine's memory for each worker. A machine with 8 GB reports a little less, and gets two.
MEMORY_PER_WORKER: Final = 3584 << 20
_START: Final = b"+"
_STOP: Final = b"-"
#: Seconds between health reports while a check fails, and while all pass.
_REPORT_INTERVALS: Final = (0.1, 1.0)
#: Seconds between a worker's heartbeats, and how many it may miss.
_HEARTBEAT: Final = 1.0
MISSED_HEARTBEATS = 30


def default_worker_count(cpus: float, memory: int) -> int:
    """Returns half the number of CPUs, limited by memory and ``MAX_DEFAULT_WORKERS``.

    The other CPUs are for etcd, the controller manager and the scheduler.
    """
    return max(1, min(int(cpus + 1) // 2, memory // MEMORY_PER_WORKER, MAX_DEFAULT_WORKERS))


class Worker:
    """One of several processes. The first one has the ``pids`` of the others.

    ``flags`` is shared memory: a heartbeat counter for each worker, then a byte for each check.
    """

    def __init__(
        self,
        directory: Path,
        count: int,
        limits: shared_limits.Table,
        flags: mmap.mmap,
        number: int,
        links: list[socket.socket],
        pids: Sequence[int] = (),
    ) -> None:
        self.worker_index = number
        self.metrics = worker_metrics.Workers(directory, number, count)
        self.get_shared_usage = partial(limits.get_usage, number)
        self._worker_count = count
        self._shared_health_bytes = flags
        self._worker_sockets = links
        self._worker_pids = pids
        self._shared_health_checks: list[health.Check] = []

    def start(self, stop: asyncio.Event) -> None:
        """Called once the configuration is accepted. Starts the other workers and ties them to ``stop``."""
        loop = asyncio.get_running_loop()

        def on_worker_message(link: socket.socket) -> None:
            message = b""
            with contextlib.suppress(OSError):
                message = link.recv(1)
            if not message:
                if self.worker_index:
                    os._exit(1)  # The main process was killed.
                loop.remove_reader(link.fileno())
            stop.set()

        for link in self._worker_sockets:
            loop.add_reader(link.fileno(), on_worker_message, link)
        self._send_to_workers(_START)

    def stop_other_workers(self) -> None:
        self._send_to_workers(_STOP)

    def _send_to_workers(self, message: bytes) -> None:
        for link in () if self.worker_index else self._worker_sockets:
            with contextlib.suppress(OSError):  # That worker has already exited.
                link.send(message)

    def share_health_checks(self, checks: Mapping[str, health.Check]) -> dict[str, health.Check]:
        """Lets every worker report on tasks that only the first one runs."""
        first_index = self._worker_count + len(self._shared_health_checks)
        self._shared_health_checks += checks.values()
        if not self.worker_index:
            return dict(checks)
        return {
            name: partial(self._check_passed_in_first_worker, index)
            for index, name in enumerate(checks, first_index)
        }

    async def _check_passed_in_first_worker(self, index: int) -> None:
        if not self._shared_health_bytes[index]:
            raise RuntimeError("the check has not passed in the first worker process")

    async def check_all_started(self) -> None:
        if not all(self._shared_health_bytes[: self._worker_count]):
            raise RuntimeError("not all worker processes have started")

    async def report_health(self) -> None:
        """Publishes that this worker is serving and, in the first worker, the results of shared checks."""
        if self.worker_index:
            while True:
                self._shared_health_bytes[self.worker_index] = (
                    self._shared_health_bytes[self.worker_index] % 255 + 1
                )
                await asyncio.sleep(_HEARTBEAT)
        async with asyncio.TaskGroup() as group:
            for number, pid in enumerate(self._worker_pids, 1):
                group.create_task(self._kill_when_frozen(number, pid), name=f"worker-{number}-heartbeat")
            while True:
                results = [await health.run_check(check) is None for check in self._shared_health_checks]
                self._shared_health_bytes[self._worker_count : self._worker_count + len(results)] = bytes(
                    results
                )
                self._shared_health_bytes[0] = 1
                await asyncio.sleep(_REPORT_INTERVALS[all(results)])

    async def _kill_when_frozen(self, worker_index: int, pid: int) -> None:
        """Counts missed heartbeats instead of time, so that a pause of the whole machine does not count."""
        previous_heartbeat, missed_heartbeats = 0, 0
        while missed_heartbeats < MISSED_HEARTBEATS:
            await asyncio.sleep(_HEARTBEAT)
            current_heartbeat = self._shared_health_bytes[worker_index]
            missed_heartbeats = (
                missed_heartbeats + 1 if current_heartbeat and current_heartbeat == previous_heartbeat else 0
            )
            previous_heartbeat = current_heartbeat
        log.error(
            "worker process %d has not responded for %d s; killing it", pid, missed_heartbeats * _HEARTBEAT
        )
        os.kill(pid, signal.SIGKILL)


def run(count: int, work: Callable[[Worker | None], int]) -> int:
    """Runs ``work`` in ``count`` processes. The exit code is 0 if all of them succeed."""
    if count == 1:
        return work(None)
    log.info("starting %d worker processes; set --workers to change that", count)
    with tempfile.TemporaryDirectory(prefix="kube-apiserver-") as directory:
        flags = mmap.mmap(-1, count + mmap.PAGESIZE)
        worker = partial(Worker, Path(directory), count, shared_limits.Table(count), flags)
        children: dict[int, socket.socket] = {}
        for number in range(1, count):
            parent_end, child_end = socket.socketpair()
            if (child := os.fork()) == 0:
                code = 1
                try:
                    for link in (parent_end, *children.values()):
                        link.close()
                    os.environ.pop("NOTIFY_SOCKET", None)
                    code = work(worker(number, [child_end])) if child_end.recv(1) == _START else 0
                finally:
                    os._exit(code)
            child_end.close()
            children[child] = parent_end
        first_worker = worker(0, list(children.values()), list(children))
        code = work(first_worker)
        first_worker.stop_other_workers()
        for child, link in children.items():
            if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
                cause = f"was killed by signal {-status}" if status < 0 else f"exited with code {status}"
                log.error("worker process %d %s", child, cause)
                code = code or 1
            link.close()
        return code
