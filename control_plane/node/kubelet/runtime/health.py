"""Polls the readiness of the runtime and its network, and sends it the node's pod CIDRs.

Source: kubernetes pkg/kubelet/kubelet.go (updateRuntimeUp), pkg/kubelet/runtime.go.
"""

import logging
from collections.abc import Callable
from typing import Final

from control_plane.api import v1
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.cri import client
from control_plane.node.kubelet.cri.proto import api_pb2 as cri

log = logging.getLogger(__name__)

_HEALTHY_POLL_SECONDS: Final = 5.0
_UNHEALTHY_POLL_SECONDS: Final = 0.5
#: The runtime counts as down once it has not responded for this long.
_DOWN_SECONDS: Final = 30.0
_NOT_CHECKED: Final = "container runtime status check may not have completed yet"


class RuntimeHealth:
    """The runtime's last known status. ``version``, such as ``containerd://2.1.0``, follows live upgrades."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        version: str,
        clock: Clock,
        on_change: Callable[[], None],
        cached_node: Callable[[], v1.Node | None] = lambda: None,
    ) -> None:
        self.runtime_version = version
        self._runtime = runtime
        self._clock = clock
        self._on_change = on_change
        self._get_cached_node = cached_node
        self._sent_cidrs = self._cidr_error = ""
        self._responded_at: float | None = None
        self._not_ready_message = self._call_error = ""
        self._last_reported_health = self.runtime_version, [_NOT_CHECKED]
        self.network_problem = ""
        #: Features by handler name. Runtimes from before 2024 report none.
        self.features_by_handler: dict[str, cri.RuntimeHandlerFeatures] = {}
        self.runtime_features = cri.RuntimeFeatures()

    @property
    def runtime_problem(self) -> str:
        """Depends on the time, so that it also reports a call that hangs."""
        if self._responded_at is None:
            return _NOT_CHECKED
        if self._clock.monotonic() - self._responded_at >= _DOWN_SECONDS:
            return "container runtime is down"
        return self._not_ready_message

    @property
    def problems(self) -> list[str]:
        return [problem for problem in (self.runtime_problem, self.network_problem) if problem]

    async def check(self) -> bool:
        """Polls the runtime and returns whether its readiness or version has changed."""
        old_health = self._last_reported_health
        try:
            await self._poll_runtime_status()
        except client.RuntimeCallError as error:
            if str(error) != self._call_error:
                log.warning("cannot get the container runtime's status: %s", error)
            self._call_error = str(error)
        else:
            self._call_error = ""
        self._last_reported_health = self.runtime_version, self.problems
        return self._last_reported_health != old_health

    async def _poll_runtime_status(self) -> None:
        reply, version = await self._runtime.status(), await self._runtime.version()
        self._responded_at = self._clock.monotonic()
        self.runtime_version = f"{version.runtime_name}://{version.runtime_version}"
        self.features_by_handler = {handler.name: handler.features for handler in reply.runtime_handlers}
        self.runtime_features = reply.features
        conditions = {condition.type: condition for condition in reply.status.conditions}
        runtime, network = conditions.get("RuntimeReady"), conditions.get("NetworkReady")
        self._not_ready_message = self.network_problem = ""
        if runtime is None or not runtime.status:
            detail = (
                f"reason:{runtime.reason} message:{runtime.message}" if runtime is not None else "unknown"
            )
            self._not_ready_message = f"container runtime not ready: RuntimeReady=false {detail}"
        if network is None or not network.status:
            detail = f" reason:{network.reason} message:{network.message}" if network is not None else ""
            self.network_problem = f"container runtime network not ready: NetworkReady=false{detail}"
        await self._send_pod_cidrs()

    async def _send_pod_cidrs(self) -> None:
        """Sends the node's pod CIDRs to the runtime when they change. The next check retries a failure.

        containerd needs them to render a CNI ``conf_template``. Until then, its network is not ready.

        Source: kubernetes pkg/kubelet/kubelet_network.go (updatePodCIDR).
        """
        spec = (self._get_cached_node() or {}).get("spec") or {}
        cidrs = ",".join(spec.get("podCIDRs") or ())
        if not cidrs or cidrs == self._sent_cidrs:
            return
        try:
            await self._runtime.update_pod_cidr(cidrs)
        except client.RuntimeCallError as error:
            if str(error) != self._cidr_error:
                log.warning("cannot send the pod CIDRs %s to the container runtime: %s", cidrs, error)
            self._cidr_error = str(error)
        else:
            self._sent_cidrs, self._cidr_error = cidrs, ""

    async def run(self) -> None:
        while True:
            if await self.check():
                log.info("container runtime: %s", "; ".join(self.problems) or "ready")
                self._on_change()
            await self._clock.sleep(
                _UNHEALTHY_POLL_SECONDS if self.problems or self._call_error else _HEALTHY_POLL_SECONDS
            )
