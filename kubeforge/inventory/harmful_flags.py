"""Finds `component_flags` that a service accepts, but that break the cluster or replace a default."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kubeforge.config import kubelets
from kubeforge.inventory import model, source_locations

_MIB = 2**20
_ETCD_MINIMUMS = {
    "quota-backend-bytes": (4 * _MIB, "an empty cluster would fill it; the default is 8589934592 (8 GiB)"),
    "max-request-bytes": (_MIB, "a Secret or ConfigMap can have 1 MiB; the default is 1572864"),
}
_OF_ONE_MACHINE = {
    "etcd": ("name", "advertise-client-urls", "initial-advertise-peer-urls"),
    "kubelet": ("hostname-override", "provider-id"),
    "kube-proxy": ("hostname-override",),
    "kube-network": ("hostname-override",),
    "node-storage": ("hostname-override",),
}
_REPLACED_ITEMS = (
    ("kube-apiserver", "enable-admission-plugins", "NodeRestriction", "kubelets can then change other nodes"),
    ("kube-apiserver", "authorization-mode", "Node", "kubelets then lose their permissions"),
    ("kube-apiserver", "authorization-mode", "RBAC", "Roles and ClusterRoles then have no effect"),
)
"""The items of lists that KubeForge sets, and what happens without each."""


def problems(inventory: model.Inventory) -> Iterator[tuple[source_locations.Keys, str]]:
    """Yield the flags that cannot work."""
    flags = inventory.settings.component_flags
    place = (*source_locations.SETTINGS, "component_flags")
    for flag, (minimum, reason) in _ETCD_MINIMUMS.items():
        value = flags.get("etcd", {}).get(flag, "")
        if value.isdecimal() and 0 < int(value) < minimum:
            yield (*place, "etcd", flag), f"{value} bytes are too few, and writes would fail: {reason}"
    for component, names in _OF_ONE_MACHINE.items():
        count = len(inventory.etcd if component == "etcd" else inventory.cluster)
        for flag in names:
            if count > 1 and flags.get(component, {}).get(flag):
                text = f"each machine needs its own value, but this sets the same for all {count}; remove it"
                yield (*place, component, flag), text
    for flag in ("eviction-hard", "eviction-soft"):
        for threshold in re.findall(r"<([^,]+)", flags.get("kubelet", {}).get(flag, "")):
            if problem := kubelets.threshold_problem(threshold):
                yield (*place, "kubelet", flag), problem


def warnings(inventory: model.Inventory) -> Iterator[str]:
    """Yield what the flags turn off besides their own purpose."""
    settings = inventory.settings
    flags = settings.component_flags
    for component, flag, item, effect in _REPLACED_ITEMS:
        value = flags.get(component, {}).get(flag)
        if value is not None and item not in re.split(r"\s*,\s*", value):
            yield f"{component}'s flag {flag} replaces KubeForge's value and lacks {item}; {effect}"
    for component, own in flags.items():
        lost = [gate for gate in settings.feature_gates if gate not in own.get("feature-gates", gate)]
        if lost and component not in ("kubelet", "kube-proxy"):  # these two read the setting from a file
            yield f"{component}'s flag feature-gates replaces feature_gates and lacks {', '.join(lost)}"
        if own.get("leader-elect", "").lower() in ("false", "f", "0") and len(inventory.control_plane) > 1:
            yield f"without leader-elect, {len(inventory.control_plane)} instances of {component} act at once"
    if flags.get("kube-apiserver", {}).get("audit-log-path") == "" and settings.logs.audit:
        yield "kube-apiserver's empty audit-log-path turns the audit log off, so logs.audit ships nothing"
