"""Makes the files of a snapshot or clone, in a process of its own: ``cloning FROM TO MAX_BYTES KUBECONFIG``.

It prints the bytes used on disk. If it has paused pods, it also prints when, in POSIX nanoseconds.
"""

import contextlib
import math
import os
import sys
import time
from typing import Final

from control_plane.lib.volume_copies import records, requests
from control_plane.lib.volume_copies.messages import VolumeError
from control_plane.node.storage import changes, copier, directories, pause_turns, pausing

PAUSE_TOO_SHORT: Final = 75
"""The exit code."""


def clone(source: str, target: str, max_bytes: int, kubeconfig: str) -> tuple[int, int]:
    """Returns the bytes used, and the time of the pause or 0. Raises: VolumeError, OSError."""
    volume, policy, paused_at = os.path.basename(source), records.Policy(), 0
    is_volume = volume.startswith(directories.PREFIX)  # A snapshot does not change.
    with contextlib.closing(copier.Copier(source, target, max_bytes)) as files:

        def finish(deadline: float) -> int:
            now = time.time_ns() if deadline < math.inf else 0
            files.finish(deadline)
            return now

        files.copy_tree()
        if is_volume and directories.mount_points(volume):
            policy = pause_turns.read_policy(kubeconfig, volume)
            if policy.mode != "live":
                time.sleep(changes.SETTLE_SECONDS)
                files.copy_tree()  # This leaves to the pause only what the pods keep changing.
        if is_volume and policy.mode != "live":
            paused_at = pausing.Pause(source, policy.pause_seconds, kubeconfig).run(finish)
        changes.sync(target)
        return files.used_bytes, paused_at


def main() -> None:
    source, target, max_bytes, kubeconfig = sys.argv[1:]
    requests.exit_on_signals()
    try:
        print(*clone(source, target, int(max_bytes), kubeconfig))
    except VolumeError as error:
        print(error, file=sys.stderr)
        sys.exit(PAUSE_TOO_SHORT if isinstance(error, pausing.PauseTooShort) else 1)
    except OSError as error:
        # File names in a volume are private, so the error omits them.
        sys.exit(f"{error.strerror}")


if __name__ == "__main__":
    main()
