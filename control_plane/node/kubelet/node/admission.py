"""Decides whether a pod that is bound to this node may run here.

Source: kubernetes pkg/kubelet/lifecycle/predicate.go, pkg/kubelet/eviction/eviction_manager.go (Admit),
pkg/kubelet/sysctl (allowlist.go, safe_sysctls.go).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fractions import Fraction

from control_plane.api import meta, node_affinity, quantity, tolerations, v1
from control_plane.node.kubelet import pod_util, resource_conversion

Rejection = tuple[str, str]
"""The reason and message of a rejection."""

#: Sysctls that a pod can set without affecting other pods.
SAFE_SYSCTLS = (
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
)
_IPC_SYSCTLS = ("kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.")


def check(
    pod: v1.Pod,
    node: v1.Node | None,
    others: Sequence[v1.Pod],
    allocatable: Mapping[str, str],
    pressure: Mapping[str, bool],
    unsafe_sysctls: Sequence[str] = (),
) -> Rejection | None:
    """Returns why a pod is rejected, or None.

    ``others`` are the pods already admitted. ``unsafe_sysctls`` lists further allowed names, or prefixes
    ending in ``*``.
    """
    critical = pod_util.is_critical(pod)
    chosen_by = None if pod_util.is_static(pod) else node
    return (
        _pressure(pod, pressure)
        or _sysctls(pod, unsafe_sysctls)
        or _system(pod)
        or (None if critical else check_resources(pod, others, allocatable))
        or (affinity(pod, chosen_by) if chosen_by else None)
        or _ports(pod, others)
        or (_taints(pod, chosen_by) if chosen_by else None)
    )


def check_security_support(pod: v1.Pod, *, strict_groups: bool, apparmor: bool) -> Rejection | None:
    """Rejects a pod whose security settings the runtime or kernel would silently ignore."""
    context = pod_util.spec_of(pod).get("securityContext") or {}
    if context.get("supplementalGroupsPolicy") == "Strict" and not strict_groups:
        text = "SupplementalGroupsPolicy=Strict is not supported in this node"
        return "SupplementalGroupsPolicyNotSupported", text
    for container in () if apparmor else pod_util.all_containers(pod):
        own = (container.get("securityContext") or {}).get("appArmorProfile")
        if (own or context.get("appArmorProfile") or {}).get("type", "Unconfined") != "Unconfined":
            return "AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host"
    return None


def _pressure(pod: v1.Pod, pressure: Mapping[str, bool]) -> Rejection | None:
    conditions = [kind for kind, under in pressure.items() if under]
    if not conditions or pod_util.is_critical(pod):
        return None
    taint: v1.Taint = {"key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule"}
    bearable = pod_util.qos_class(pod) != "BestEffort" or _tolerates(pod, taint)
    if conditions == ["MemoryPressure"] and bearable:
        return None
    return "Evicted", f"The node had condition: [{' '.join(conditions)}]. "


def _sysctls(pod: v1.Pod, unsafe: Sequence[str]) -> Rejection | None:
    spec = pod_util.spec_of(pod)
    for sysctl in (spec.get("securityContext") or {}).get("sysctls") or ():
        name = str(sysctl.get("name") or "").replace("/", ".")
        problem = ""
        if not any(_covers(allowed, name) for allowed in (*SAFE_SYSCTLS, *unsafe)):
            problem = "not allowlisted"
        elif spec.get("hostNetwork") and name.startswith("net."):
            problem = "not allowed with host net enabled"
        elif spec.get("hostIPC") and name.startswith(_IPC_SYSCTLS):
            problem = "not allowed with host ipc enabled"
        if problem:
            return "SysctlForbidden", f'forbidden sysctl: "{name}" {problem}'
    return None


def _covers(allowed: str, name: str) -> bool:
    return name.startswith(allowed[:-1]) if allowed.endswith("*") else name == allowed


def _system(pod: v1.Pod) -> Rejection | None:
    if meta.labels_of(pod).get("kubernetes.io/os", "linux") != "linux":
        text = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label"
        return "PodOSSelectorNodeLabelDoesNotMatch", text
    if (pod_util.spec_of(pod).get("os") or {}).get("name", "linux") != "linux":
        return "PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"
    return None


def affinity(pod: v1.Pod, node: v1.Node) -> Rejection | None:
    if node_affinity.matches(pod_util.spec_of(pod), node):
        return None
    return "NodeAffinity", "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector"


def _tolerates(pod: v1.Pod, taint: v1.Taint) -> bool:
    return tolerations.any_tolerates(pod_util.spec_of(pod).get("tolerations") or (), taint)


def _taints(pod: v1.Pod, node: v1.Node) -> Rejection | None:
    for taint in (node.get("spec") or {}).get("taints") or ():
        if taint.get("effect") == "NoExecute" and not _tolerates(pod, taint):
            text = "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate"
            return "TaintToleration", text
    return None


def check_resources(
    pod: v1.Pod, others: Sequence[v1.Pod], allocatable: Mapping[str, str]
) -> Rejection | None:
    room = {name: quantity.parse(text) for name, text in allocatable.items()}
    if len(others) + 1 > room.get("pods", Fraction(110)):
        return _out_of("pods", Fraction(1), Fraction(len(others)), room.get("pods", Fraction(110)))
    used: dict[str, Fraction] = {}
    for other in others:
        for name, amount in resource_conversion.pod_requests(pod_util.without_claimed(other)).items():
            used[name] = used.get(name, Fraction(0)) + amount
    for name, amount in resource_conversion.pod_requests(pod_util.without_claimed(pod)).items():
        # Ignore resources that the node does not advertise, such as cluster-level extended resources.
        if name in room and amount > 0 and amount + used.get(name, Fraction(0)) > room[name]:
            return _out_of(name, amount, used.get(name, Fraction(0)), room[name])
    return None


def _out_of(name: str, wanted: Fraction, used: Fraction, room: Fraction) -> Rejection:
    scale = 1000 if name == "cpu" else 1
    numbers = f"requested: {int(wanted * scale)}, used: {int(used * scale)}, capacity: {int(room * scale)}"
    return f"OutOf{name}", f"Node didn't have enough resource: {name}, {numbers}"


def _ports(pod: v1.Pod, others: Sequence[v1.Pod]) -> Rejection | None:
    taken = {port for other in others for port in _host_ports(other)}
    for protocol, address, number in _host_ports(pod):
        for other_protocol, other_address, other_number in taken:
            same = (protocol, number) == (other_protocol, other_number)
            if same and (address == other_address or "0.0.0.0" in (address, other_address)):
                text = (
                    "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports"
                )
                return "NodePorts", text
    return None


def _host_ports(pod: v1.Pod) -> set[tuple[str, str, int]]:
    return {
        (port.get("protocol") or "TCP", port.get("hostIP") or "0.0.0.0", port["hostPort"])
        for container in pod_util.long_running_containers(pod)
        for port in container.get("ports") or ()
        if port.get("hostPort")
    }
