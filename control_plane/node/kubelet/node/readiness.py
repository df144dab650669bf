"""Decides when the kubelet reports its node as NotReady.

Source: kubernetes pkg/kubelet/nodestatus/setters.go (ReadyCondition).
"""

from collections.abc import Iterable

from control_plane.node.kubelet.runtime.health import RuntimeHealth
from control_plane.node.kubelet.runtime.pleg import RuntimeCache


def not_ready_reasons(
    runtime: RuntimeHealth, pleg: RuntimeCache, shutdown_problems: Iterable[str]
) -> list[str]:
    """Returns why the node is not ready: the runtime or its network, a stalled PLEG, or a shutdown."""
    return [*runtime.problems, *filter(None, [pleg.health_error()]), *shutdown_problems]
