"""Handles SIGTERM and SIGHUP like Ctrl-C while a command runs."""

import contextlib
import os
import signal
from collections.abc import Iterator
from types import FrameType


@contextlib.contextmanager
def interrupt_on_signals() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that children stop and files stay intact."""
    terminal_fds = [stream for stream in (0, 1, 2) if os.isatty(stream)]

    def raise_interrupt(signal_number: int, frame: FrameType | None) -> None:
        if signal_number == signal.SIGHUP:
            _detach_terminal(terminal_fds)
        raise KeyboardInterrupt

    # Keep ignoring SIGHUP under `nohup`.
    signal_numbers = [signal.SIGTERM] + [signal.SIGHUP] * (signal.getsignal(signal.SIGHUP) != signal.SIG_IGN)
    old_handlers = {
        signal_number: signal.signal(signal_number, raise_interrupt) for signal_number in signal_numbers
    }
    try:
        yield
    finally:
        for signal_number, handler in old_handlers.items():
            signal.signal(signal_number, handler)


def _detach_terminal(terminal_fds: list[int]) -> None:
    """Redirect a closed terminal to /dev/null, so that failed writes do not abort the cleanup."""
    devnull = os.open(os.devnull, os.O_RDWR)
    for stream in terminal_fds:
        os.dup2(devnull, stream)
    os.close(devnull)
