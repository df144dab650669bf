"""Every way of terminating a run acts like Ctrl-C, so that children stop and files stay intact."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from kubeforge.cli import signals


@pytest.fixture(autouse=True)
def _not_under_nohup() -> Iterator[None]:
    """Under `nohup`, a run and all its children would ignore a closed terminal."""
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signals_raise_keyboard_interrupt_only_during_run(number: signal.Signals) -> None:
    before = signal.getsignal(number)
    with pytest.raises(KeyboardInterrupt), signals.interrupt_on_signals():
        os.kill(os.getpid(), number)
        signal.pause()
    assert signal.getsignal(number) is before


def test_run_cleans_up_when_terminal_is_closed() -> None:
    program = """
import sys, time
from kubeforge.cli import signals
try:
    with signals.interrupt_on_signals():
        print("ready", flush=True)
        # Not signal.pause(), which misses a signal that arrives just before it.
        for _ in range(1000):
            time.sleep(0.05)
except KeyboardInterrupt:
    print("nobody reads this", flush=True)
    sys.exit(3)
"""
    terminal, end = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=end, stdout=end, stderr=end, start_new_session=True
    ) as process:
        os.close(end)
        assert b"ready" in os.read(terminal, 100)
        os.close(terminal)
        process.send_signal(signal.SIGHUP)
        assert process.wait(60) == 3
