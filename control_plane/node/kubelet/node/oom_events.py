"""Reports system-wide OOM kills as node events.

A container that exceeds its own limit is not reported here. Its status shows OOMKilled.

Source: kubernetes pkg/kubelet/oom/oom_watcher_linux.go, google/cadvisor utils/oomparser; /dev/kmsg:
Documentation/ABI/testing/dev-kmsg.
"""

import asyncio
import logging
import os
import re
from collections.abc import Callable
from typing import Final

log = logging.getLogger(__name__)

_KERNEL_LOG: Final = "/dev/kmsg"
_RECORD_LIMIT: Final = 8192
_KILLED: Final = re.compile(r"Out of memory(?: \([^)]*\))?: Killed process (\d+) \((.+)\) total-vm")


def parse_oom_victim(record: str) -> tuple[str, int] | None:
    """Returns the name and PID of the killed process in a kernel log record, or None."""
    match = _KILLED.match(record.partition(";")[2])
    return (match[2], int(match[1])) if match else None


class OomWatcher:
    """Watches the kernel log for OOM kills and passes node events to ``record``."""

    def __init__(self, record: Callable[[str, str, str], None]) -> None:
        self._record_event = record

    async def run(self) -> None:
        """Follows the kernel's log from now on."""
        try:
            descriptor = os.open(_KERNEL_LOG, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            log.warning("OOM kills will not be reported: %s", error)
            return
        loop, readable_event = asyncio.get_running_loop(), asyncio.Event()
        try:
            os.lseek(descriptor, 0, os.SEEK_END)
            loop.add_reader(descriptor, readable_event.set)
            while True:
                await readable_event.wait()
                readable_event.clear()
                self._read_kernel_log(descriptor)
        finally:
            loop.remove_reader(descriptor)
            os.close(descriptor)

    def _read_kernel_log(self, descriptor: int) -> None:
        while True:
            try:
                record = os.read(descriptor, _RECORD_LIMIT).decode("utf-8", "replace")
            except BlockingIOError:
                return
            except BrokenPipeError:
                # Unread records were overwritten. The next read returns the oldest remaining one.
                continue
            oom_victim = parse_oom_victim(record)
            if oom_victim is not None:
                text = f"System OOM encountered, victim process: {oom_victim[0]}, pid: {oom_victim[1]}"
                self._record_event("Warning", "SystemOOM", text)
