"""Bounds what a machine may print and how long it may take, because root there can send anything."""

import math
import time

MAX_OUTPUT_BYTES = 64 << 20
"""The output of one command that is read into memory."""
WAITS_PER_COMMAND = 5
"""A command's total time, as a multiple of the time that it may be silent."""


def check_size(size: int, max_bytes: float) -> None:
    """Raises: OSError without an errno, as errors of a connection are."""
    if size > max_bytes:
        raise OSError(f"the machine printed more than {max_bytes / 2**20:g} MiB in reply to one command")


class Budget:
    """The time and the output that a command has left."""

    def __init__(self, seconds: float = math.inf, max_bytes: float = math.inf) -> None:
        self._seconds, self._max_bytes, self._spent_bytes = seconds, max_bytes, 0
        self.deadline = time.monotonic() + seconds

    def spend(self, size: int) -> None:
        """Count `size` bytes of output. Raises: OSError once the time or the bytes are used up."""
        self._spent_bytes += size
        check_size(self._spent_bytes, self._max_bytes)
        if time.monotonic() >= self.deadline:
            raise TimeoutError(f"no response within {self._seconds:g} s")
