"""Stops a child's process group when this process dies, even by SIGKILL.

Our locks are released when we die, so a child that lived on would change machines beside the next run.
"""

import contextlib
import subprocess
from collections.abc import Iterator


@contextlib.contextmanager
def kill_group_on_parent_death(group: int) -> Iterator[None]:
    """Kill the process `group` if this process dies inside the block.

    A shell waits on a pipe that only this process holds open. Unlike PR_SET_PDEATHSIG, that reaches the whole
    group and works on macOS.
    """
    with subprocess.Popen(
        ["/bin/sh", "-c", f"read -r _ || kill -s KILL -- -{group}"],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # out of reach of signals for our group
    ) as watcher:
        try:
            yield
        finally:
            watcher.communicate(b"\n")
