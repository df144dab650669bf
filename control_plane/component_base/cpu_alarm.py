"""Wakes a thread when another has used some CPU time, so that an idle service needs no timer to notice work.

Source: clock_nanosleep(2).
"""

import ctypes
import errno
import threading
import time
from collections.abc import Callable
from typing import Final

from control_plane.lib import tasks

CPU_SECONDS: Final = 0.05
_TIMER_ABSTIME: Final = 1
_clock_nanosleep: Final = getattr(ctypes.CDLL(None), "clock_nanosleep", None)


class CpuAlarm:
    """Watches the thread that creates it. After each ``arm``, it calls ``callback`` in its own thread.

    The argument is the CPU time by which a call that held the GIL has delayed the alarm.
    """

    def __init__(self, callback: Callable[[float], None]) -> None:
        self._callback = callback
        self._armed_event = threading.Event()
        self._is_closed, self._due_at = False, 0.0
        #: macOS and some sandboxes cannot sleep on a CPU clock.
        self.is_supported = _clock_nanosleep is not None and hasattr(time, "pthread_getcpuclockid")
        if self.is_supported:
            self._clock_id = time.pthread_getcpuclockid(threading.get_ident())
            tasks.start_thread("cpu-alarm", self._sleep_and_call)

    def arm(self) -> None:
        """Call this in the watched thread."""
        self._due_at = time.thread_time() + CPU_SECONDS
        self._armed_event.set()

    def close(self) -> None:
        self._is_closed = True
        self._armed_event.set()

    def _sleep_and_call(self) -> None:
        assert _clock_nanosleep is not None
        while self.is_supported and self._armed_event.wait() and not self._is_closed:
            until = (ctypes.c_long * 2)(*divmod(int(self._due_at * 1e9), 10**9))
            result = _clock_nanosleep(self._clock_id, _TIMER_ABSTIME, until, None)
            self.is_supported = result in (0, errno.EINTR)
            self._armed_event.clear()
            if not self._is_closed:
                self._callback(self._delay())

    def _delay(self) -> float:
        """A short one is only the time that any thread waits for its turn."""
        try:
            seconds = time.clock_gettime(self._clock_id) - self._due_at
        except OSError:  # The thread has exited.
            return 0.0
        return seconds if seconds > CPU_SECONDS else 0.0
