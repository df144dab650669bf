"""Limits how many rule entries Services compile to. The limits are listed in docs/limits.md.

An entry is an endpoint, address or source range of one port of a Service. Their number is a product, so a few
small objects could otherwise become millions of rules on every node.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from control_plane.api import v1
from control_plane.api.meta import ObjectKey
from control_plane.node.kube_proxy.services import ServicePort

SERVICE_ENTRIES: Final = 100_000
NAMESPACE_SERVICE_ENTRIES: Final = 300_000


def count_rule_entries(ports: Iterable[ServicePort], slices: Mapping[str, Sequence[v1.EndpointSlice]]) -> int:
    """Counts a Service's entries without building them. ``slices`` is keyed by port name."""
    return sum(
        1
        + len(port.external_ips)
        + len(port.load_balancer_ips)
        + len(port.source_ranges)
        + sum(len(item.get("endpoints") or ()) for item in slices.get(port.port_name, ()))
        for port in ports
    )


class Budget:
    """Tracks the entries of each namespace. Services that are already programmed keep their share."""

    def __init__(self) -> None:
        self._entries_by_service: dict[ObjectKey, int] = {}
        self._entries_by_namespace: Counter[str] = Counter()
        self._over_quota_services: dict[str, set[ObjectKey]] = {}

    def admit(self, key: ObjectKey, count: int) -> tuple[str, set[ObjectKey]]:
        """Sets a Service's number of entries, which is 0 for a deleted one.

        Returns why the Service is rejected ("" if it is not), and the rejected Services that may fit now.
        """
        old_count = self._entries_by_service.pop(key, 0)
        used_entries = self._entries_by_namespace.pop(key.namespace, 0) - old_count
        problem = ""
        if count > SERVICE_ENTRIES:
            problem = f"its ports times its endpoints and addresses exceed {SERVICE_ENTRIES}"
        elif used_entries + count > NAMESPACE_SERVICE_ENTRIES:
            problem = (
                f"ports times endpoints and addresses exceed {NAMESPACE_SERVICE_ENTRIES} in its namespace"
            )
        new_count = 0 if problem else count
        if new_count:
            self._entries_by_service[key] = new_count
        if used_entries + new_count:
            self._entries_by_namespace[key.namespace] = used_entries + new_count
        to_requeue = (
            self._over_quota_services.pop(key.namespace, set()) - {key} if new_count < old_count else set()
        )
        if problem and count <= SERVICE_ENTRIES:
            self._over_quota_services.setdefault(key.namespace, set()).add(key)
        return problem, to_requeue
