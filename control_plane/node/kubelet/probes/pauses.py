"""Tells the kubelet that a pod is frozen for a copy of its volume, so that no probe counts against it.

The note is a file in the pod's directory, which the pod cannot reach. Its mtime is the end of the pause, so a
copier that is killed does not switch the probes off for good.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

_FILE: Final = "paused-until"
_RECOVERY_SECONDS: Final = 2.0
"""For a thawed process to work off what has queued up."""


def announce(pod_directory: str, end: float) -> None:
    """``end`` is in POSIX seconds. Raises: OSError."""
    with contextlib.suppress(FileNotFoundError):  # The pod has been deleted.
        (note := Path(pod_directory, _FILE)).touch()
        os.utime(note, (end, end))


def was_paused_since(pod_directory: str, start: float) -> bool:
    try:
        return os.stat(os.path.join(pod_directory, _FILE)).st_mtime + _RECOVERY_SECONDS >= start
    except OSError:
        return False
