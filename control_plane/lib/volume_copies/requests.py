"""Answers one request of the installer, on standard input and output."""

import os
import signal
import sys
from collections.abc import Callable
from typing import Any, Final

import msgspec

from control_plane.lib.volume_copies import messages, records

_HEARTBEAT_SECONDS: Final = 2.0


def exit_on_signals() -> None:
    """Turns termination into an exception, so that paused pods resume and child processes stop."""
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, lambda number, _: sys.exit(128 + number))


def answer(request_type: Any, handle: Callable[[Any], messages.Reply]) -> None:
    """Prints the reply. Until then it prints spaces, so that either side notices when the other is gone."""
    exit_on_signals()
    signal.signal(signal.SIGALRM, _heartbeat)
    signal.setitimer(signal.ITIMER_REAL, _HEARTBEAT_SECONDS, _HEARTBEAT_SECONDS)
    try:
        reply = handle(msgspec.json.decode(sys.stdin.buffer.read(), type=request_type))
    except (messages.VolumeError, OSError, msgspec.DecodeError) as error:
        reply = messages.Reply(error=error_text(error))
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
    sys.stdout.buffer.write(msgspec.json.encode(reply) + b"\n")


def error_text(error: Exception) -> str:
    """Returns a bounded message that can be encoded, whatever the names of a volume's files are."""
    return str(error).encode(errors="replace").decode()[: records.MAX_TEXT]


def _heartbeat(*_: object) -> None:
    try:
        os.write(sys.stdout.fileno(), b" ")
    except OSError:
        signal.setitimer(signal.ITIMER_REAL, 0)
        sys.exit("the installer has disconnected")
