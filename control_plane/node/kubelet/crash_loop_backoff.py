"""Decides how long an exited container waits in CrashLoopBackOff before it is restarted.

The first restart is immediate. The delay then starts at 10 seconds and doubles up to a maximum. It resets
when the container has run for 10 minutes, or when its image or resources change.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go (doBackOff).
"""

import json
from typing import Final, NamedTuple

from control_plane.api import v1
from control_plane.lib.backoff import Backoff
from control_plane.node.kubelet.cri import state

_INITIAL_SECONDS: Final = 10.0
_RESET_SECONDS: Final = 600.0


class BackoffDelay(NamedTuple):
    """The current backoff delay and the part of it that remains, in seconds."""

    delay: float
    remaining: float


class CrashLoopBackOff:
    """Tracks the restart delay of each container."""

    def __init__(self, maximum: float) -> None:
        self._backoff = Backoff(_INITIAL_SECONDS, maximum, _RESET_SECONDS)

    def check(
        self,
        pod_uid: str,
        previous: state.ContainerStatus | None,
        now: float,
        spec: v1.Container | None = None,
    ) -> BackoffDelay | None:
        """Returns the wait, or None if the container may start now, which counts as an attempt.

        ``spec`` is what would be started. By default it is the same as ``previous``.
        """
        if previous is None or previous.state is not state.State.EXITED:
            return None
        version = (
            previous.hash
            if spec is None
            else json.dumps([spec.get("image"), spec.get("resources")], sort_keys=True)
        )
        key = f"{pod_uid}_{previous.name}_{version}"
        finished_at = previous.finished_at / 1e9
        if remaining_seconds := self._backoff.remaining_seconds(key, finished_at, now):
            return BackoffDelay(self._backoff.current_delay(key), remaining_seconds)
        self._backoff.record_attempt(key, finished_at, now)
        return None

    def forget(self, pod_uid: str) -> None:
        self._backoff.forget_keys_with_prefix(f"{pod_uid}_")
