"""Sends a service's state and watchdog notifications (``WatchdogSec``) to systemd.

Source: sd_notify(3), sd_watchdog_enabled(3).
"""

import contextlib
import logging
import os
import socket
from collections.abc import Callable, Mapping
from typing import Final

from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_MICROSECONDS: Final = 1_000_000


def notify(state: str) -> None:
    """Tells systemd about this service's state (``READY=1``, ``STOPPING=1``, ``STATUS=...``).

    Does nothing when not started by systemd. Source: sd_notify(3).
    """
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        client.sendto(state.encode(), address)


def watchdog_period(environment: Mapping[str, str]) -> float:
    """Returns the seconds between notifications, or 0 if the watchdog is disabled."""
    limit, watched_pid = environment.get("WATCHDOG_USEC", ""), environment.get("WATCHDOG_PID", "")
    if not limit.isdigit() or watched_pid not in ("", str(os.getpid())):
        return 0.0
    return int(limit) / _MICROSECONDS / 2


async def run(
    seconds: float, clock: Clock, problem: Callable[[], str] = str, notify: Callable[[str], None] = notify
) -> None:
    """Notifies the watchdog periodically while ``problem`` returns an empty string."""
    while True:
        if reason := problem():
            log.error("not notifying the systemd watchdog: %s", reason)
        else:
            notify("WATCHDOG=1")
        await clock.sleep(seconds)
