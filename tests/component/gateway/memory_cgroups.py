"""Real memory cgroups, which stand for the MemoryMax of systemd units."""

import os
import re
from pathlib import Path

from tests.support.waiting import eventually

_ROOT = Path("/sys/fs/cgroup")


class MemoryCgroup:
    """A new cgroup without a limit. Close it after its processes have been stopped."""

    def __init__(self, name: str) -> None:
        own_v1 = re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())
        self._is_v1 = own_v1 is not None
        # With cgroup v2, one that has processes cannot have children with limits.
        self._path = (_ROOT / "memory" / own_v1[1] if own_v1 else _ROOT) / f"test-{name}-{os.getpid()}"
        self._path.mkdir()
        self.command_prefix = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self._path)]

    def set_limit(self, size: int) -> None:
        (self._path / ("memory.limit_in_bytes" if self._is_v1 else "memory.max")).write_text(str(size))

    def private_bytes(self) -> int:
        return self._number("memory.stat", "rss" if self._is_v1 else "anon")

    def oom_kills(self) -> int:
        return self._number("memory.oom_control" if self._is_v1 else "memory.events", "oom_kill")

    def _number(self, file: str, key: str) -> int:
        return int(dict(map(str.split, (self._path / file).read_text().splitlines()))[key])

    def close(self) -> None:
        eventually(lambda: self._path.rmdir() is None, "an empty cgroup", passing=(OSError,))
