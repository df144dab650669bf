"""Has a pod's sandbox replaced if its address is no longer routed to this node."""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from control_plane.lib.clock import Clock
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import cni_cache

#: Until kube-network has rewritten the CNI configuration, a new sandbox gets such an address too.
_PAUSE_SECONDS: Final = 10.0


class AddressCheck:
    """Compares one pod's addresses with the node's pod CIDRs."""

    def __init__(self, clock: Clock, pod_cidrs: Callable[[], Sequence[str]]) -> None:
        self._clock = clock
        self._get_pod_cidrs = pod_cidrs
        self._condemned_sandbox = ""
        self._next_replacement_at = 0.0
        self._retry_seconds: float | None = None

    def usable_state(self, runtime: state.PodRuntimeStatus) -> state.PodRuntimeStatus:
        """Returns the state without such addresses. A sandbox that has none is replaced."""
        if not runtime.ips or runtime.sandboxes[0].host_network:
            return runtime
        sandbox, now = runtime.sandboxes[0], self._clock.monotonic()
        if not cni_cache.has_foreign_address(sandbox.id, sandbox.ips, self._get_pod_cidrs()):
            return runtime
        if sandbox.id != self._condemned_sandbox:
            if now < self._next_replacement_at:
                self._retry_seconds = self._next_replacement_at - now
                return runtime
            self._condemned_sandbox, self._next_replacement_at = sandbox.id, now + _PAUSE_SECONDS
        sandboxes = (msgspec.structs.replace(sandbox, ips=()), *runtime.sandboxes[1:])
        return msgspec.structs.replace(runtime, sandboxes=sandboxes)

    def take_retry_seconds(self) -> float | None:
        """Returns when a replacement that the last sync postponed is due."""
        seconds, self._retry_seconds = self._retry_seconds, None
        return seconds
