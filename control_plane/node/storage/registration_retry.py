"""Makes the kubelet try again after it has failed to register the driver.

Upstream's kubelet tries once for each socket that appears, and fails while it still lacks its credentials.

Source: kubernetes/pkg/kubelet/pluginmanager/pluginwatcher.
"""

import logging
import os
from collections.abc import Callable
from typing import Final

from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_SHORTEST_PAUSE: Final = 2.0
_LONGEST_PAUSE: Final = 30.0


async def run(socket_path: str, registration_error: Callable[[], str], clock: Clock) -> None:
    """Announces the socket again for as long as the last registration has failed."""
    pause = _SHORTEST_PAUSE
    while True:
        await clock.sleep(pause)
        if not (error := registration_error()):
            pause = _SHORTEST_PAUSE
            continue
        log.warning("%s; registering again", error)
        pause = min(2 * pause, _LONGEST_PAUSE)
        # The kubelet ignores names that start with a dot. The socket and its connections stay open.
        directory, name = os.path.split(socket_path)
        hidden_path = os.path.join(directory, f".{name}")
        os.rename(socket_path, hidden_path)
        os.rename(hidden_path, socket_path)
