"""Finds `component_flags` that a service accepts, but that break the cluster or replace a default."""

import re
from collections.abc import Iterator

from kubeforge.config import external_ips, kubelets
from kubeforge.inventory import model, source_locations

_MIB = 2**20
_ETCD_MINIMUMS = {
    "quota-backend-bytes": (4 * _MIB, "an empty cluster would fill it; the default is 8589934592 (8 GiB)"),
    "max-request-bytes": (_MIB, "a Secret or ConfigMap can have 1 MiB; the default is 1572864"),
}
_PER_MACHINE_FLAGS = {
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
_WRITTEN_PATHS = (
    ("kube-apiserver", "audit-log-path", ("/var/log/kube-apiserver/", "/var/lib/kube-apiserver/")),
)
"""The flags that name a path to write to, and the directories that the unit's sandbox leaves writable."""


def flag_errors(inventory: model.Inventory) -> Iterator[tuple[source_locations.Keys, str]]:
    """Yield the flags that cannot work."""
    flags = inventory.settings.component_flags
    base_keys = (*source_locations.SETTINGS, "component_flags")
    for flag, (minimum, reason) in _ETCD_MINIMUMS.items():
        value = flags.get("etcd", {}).get(flag, "")
        if value.isdecimal() and 0 < int(value) < minimum:
            yield (*base_keys, "etcd", flag), f"{value} bytes are too few, and writes would fail: {reason}"
    for component, names in _PER_MACHINE_FLAGS.items():
        count = len(inventory.etcd if component == "etcd" else inventory.cluster)
        for flag in names:
            if count > 1 and flags.get(component, {}).get(flag):
                text = f"each machine needs its own value, but this sets the same for all {count}; remove it"
                yield (*base_keys, component, flag), text
    disabled = flags.get("kube-apiserver", {}).get("disable-admission-plugins", "")
    if inventory.settings.denies_all_external_ips and "DenyServiceExternalIPs" in disabled:
        text = "disables DenyServiceExternalIPs, which deny_external_ips enables; use allowed_external_ips"
        yield (*base_keys, "kube-apiserver", "disable-admission-plugins"), text
    for problem in external_ips.problems(
        inventory.settings.allowed_external_ips,
        is_denied=inventory.settings.deny_external_ips,
        plugins=flags.get("kube-apiserver", {}).get("enable-admission-plugins", ""),
    ):
        yield (*source_locations.SETTINGS, "allowed_external_ips"), problem
    for flag in ("eviction-hard", "eviction-soft"):
        for threshold in re.findall(r"<([^,]+)", flags.get("kubelet", {}).get(flag, "")):
            if problem := kubelets.eviction_threshold_error(threshold):
                yield (*base_keys, "kubelet", flag), problem


def flag_warnings(inventory: model.Inventory) -> Iterator[str]:
    """Yield what the flags turn off besides their own purpose."""
    settings = inventory.settings
    flags = settings.component_flags
    for component, flag, item, effect in _REPLACED_ITEMS:
        value = flags.get(component, {}).get(flag)
        if value is not None and item not in re.split(r"\s*,\s*", value):
            yield f"{component}'s flag {flag} replaces KubeForge's value and lacks {item}; {effect}"
    for component, component_flags in flags.items():
        dropped_gates = [
            gate for gate in settings.feature_gates if gate not in component_flags.get("feature-gates", gate)
        ]
        if dropped_gates and component not in (
            "kubelet",
            "kube-proxy",
        ):  # these two read the setting from a file
            gate_names = ", ".join(dropped_gates)
            yield f"{component}'s flag feature-gates replaces feature_gates and lacks {gate_names}"
        if (
            component_flags.get("leader-elect", "").lower() in ("false", "f", "0")
            and len(inventory.control_plane) > 1
        ):
            yield f"without leader-elect, {len(inventory.control_plane)} instances of {component} act at once"
    if flags.get("kube-apiserver", {}).get("audit-log-path") == "" and settings.logs.audit:
        yield "kube-apiserver's empty audit-log-path turns the audit log off, so logs.audit ships nothing"
    for component, flag, directories in _WRITTEN_PATHS:
        path = flags.get(component, {}).get(flag, "")
        if path.startswith("/") and not path.startswith(directories):
            yield (
                f"{component}'s sandbox does not let it write to {flag} {path}; choose a path in "
                f"{directories[0]}, or add a systemd drop-in with ReadWritePaths="
            )
