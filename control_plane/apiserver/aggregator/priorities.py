"""Defines the order of API groups and versions in discovery.

Source: kubernetes/pkg/controlplane/apiserver/aggregator.go, cmd/kube-apiserver/app/aggregator.go (table),
k8s.io/kube-aggregator/pkg/apis/apiregistration/v1/helper (order), kubernetes/pkg/controlplane/controller/
crdregistration.
"""

from collections.abc import Iterable

import msgspec

from control_plane.apiserver.registry.version_order import version_priority

#: The group priority and the version priority.
BUILTIN_PRIORITIES: dict[tuple[str, str], tuple[int, int]] = {
    ("", "v1"): (18000, 1),
    ("apps", "v1"): (17800, 15),
    ("events.k8s.io", "v1"): (17750, 15),
    ("authentication.k8s.io", "v1"): (17700, 15),
    ("authorization.k8s.io", "v1"): (17600, 15),
    ("autoscaling", "v1"): (17500, 15),
    ("autoscaling", "v2"): (17500, 30),
    ("batch", "v1"): (17400, 15),
    ("certificates.k8s.io", "v1"): (17300, 15),
    ("networking.k8s.io", "v1"): (17200, 15),
    ("policy", "v1"): (17100, 15),
    ("rbac.authorization.k8s.io", "v1"): (17000, 15),
    ("storage.k8s.io", "v1"): (16800, 15),
    ("admissionregistration.k8s.io", "v1"): (16700, 15),
    ("apiextensions.k8s.io", "v1"): (16700, 15),
    ("scheduling.k8s.io", "v1"): (16600, 15),
    ("coordination.k8s.io", "v1"): (16500, 15),
    ("node.k8s.io", "v1"): (16300, 15),
    ("discovery.k8s.io", "v1"): (16200, 15),
    ("resource.k8s.io", "v1"): (16200, 21),
    ("flowcontrol.apiserver.k8s.io", "v1"): (16100, 21),
    ("storagemigration.k8s.io", "v1"): (15800, 15),
}
#: The aggregator's own group has no APIService and sorts first.
APIREGISTRATION_GROUP = "apiregistration.k8s.io"
#: Versions of custom resources; among themselves they sort as Kubernetes orders versions.
CRD_PRIORITY = (1000, 100)


class GroupVersionPriority(msgspec.Struct, frozen=True):
    """A group version with its discovery priorities."""

    group: str
    version: str
    group_priority: int
    version_priority: int

    @property
    def name(self) -> str:
        return f"{self.version}.{self.group}"


def local_priority(group: str, version: str) -> GroupVersionPriority:
    """Returns the priorities of a locally served group version."""
    if group == APIREGISTRATION_GROUP:
        return GroupVersionPriority(group, version, 1 << 31, 15)
    return GroupVersionPriority(group, version, *BUILTIN_PRIORITIES.get((group, version), CRD_PRIORITY))


def order_by_priority(priorities: Iterable[GroupVersionPriority]) -> dict[str, list[str]]:
    """Groups in order, each with its versions in order; the first one is preferred."""
    groups: dict[str, list[GroupVersionPriority]] = {}
    for item in sorted(priorities, key=lambda item: (-item.group_priority, item.name)):
        groups.setdefault(item.group, []).append(item)
    return {
        group: [
            item.version
            for item in sorted(
                items, key=lambda item: (-item.version_priority, version_priority(item.version))
            )
        ]
        for group, items in groups.items()
    }
