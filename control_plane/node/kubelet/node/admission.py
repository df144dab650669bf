"""Decides whether a pod that is bound to this node may run here.

Source: kubernetes pkg/kubelet/lifecycle/predicate.go, pkg/kubelet/eviction/eviction_manager.go (Admit),
pkg/kubelet/sysctl (allowlist.go, safe_sysctls.go).
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction

from control_plane.api import meta, node_affinity, quantity, tolerations, v1, validation_names
from control_plane.node.kubelet import pod_util, resource_conversion

type Rejection = tuple[str, str]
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
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
)
_IPC_SYSCTLS = ("kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue.")
_APPARMOR_ANNOTATION = "container.apparmor.security.beta.kubernetes.io/"
#: If several resources are short, the first of these is reported.
_RESOURCE_ORDER = {"cpu": 0, "memory": 1, "ephemeral-storage": 2}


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
    is_critical = pod_util.is_critical(pod)
    return (
        _check_node_pressure(pod, pressure)
        or _check_sysctls(pod, unsafe_sysctls)
        or _check_pod_os(pod)
        or (None if is_critical else check_resources(pod, others, allocatable))
        or (check_node_affinity(pod, node) if node else None)
        or _check_host_port_conflicts(pod, others)
        or (check_no_execute_taints(pod, node) if node and not pod_util.is_static(pod) else None)
    )


def check_security_support(pod: v1.Pod, *, strict_groups: bool, apparmor: bool) -> Rejection | None:
    """Rejects a pod whose security settings the runtime or kernel would silently ignore."""
    context = pod_util.spec_of(pod).get("securityContext") or {}
    if context.get("supplementalGroupsPolicy") == "Strict" and not strict_groups:
        text = "SupplementalGroupsPolicy=Strict is not supported in this node"
        return "SupplementalGroupsPolicyNotSupported", text
    if not apparmor and _needs_apparmor(pod):
        return "AppArmor", "Cannot enforce AppArmor: AppArmor is not enabled on the host"
    return None


def _needs_apparmor(pod: v1.Pod) -> bool:
    """Whether any profile is set. Static pods may still use the annotations, which nothing converts."""
    profiles = [(pod_util.spec_of(pod).get("securityContext") or {}).get("appArmorProfile")]
    for container in pod_util.all_containers(pod):
        profiles.append((container.get("securityContext") or {}).get("appArmorProfile"))
    return any(profile and profile["type"] != "Unconfined" for profile in profiles) or any(
        key.startswith(_APPARMOR_ANNOTATION) and value != "unconfined"
        for key, value in meta.annotations_of(pod).items()
    )


def _check_node_pressure(pod: v1.Pod, pressure_by_condition: Mapping[str, bool]) -> Rejection | None:
    conditions = [condition_type for condition_type, is_active in pressure_by_condition.items() if is_active]
    if not conditions or pod_util.is_critical(pod):
        return None
    taint: v1.Taint = {"key": "node.kubernetes.io/memory-pressure", "effect": "NoSchedule"}
    tolerates_pressure = pod_util.qos_class(pod) != "BestEffort" or _tolerates_taint(pod, taint)
    if conditions == ["MemoryPressure"] and tolerates_pressure:
        return None
    return "Evicted", f"The node had condition: [{' '.join(conditions)}]. "


def _check_sysctls(pod: v1.Pod, unsafe_sysctls: Sequence[str]) -> Rejection | None:
    spec = pod_util.spec_of(pod)
    for sysctl in (spec.get("securityContext") or {}).get("sysctls") or ():
        name = _sysctl_to_dotted(sysctl.get("name") or "")
        problem = ""
        if not any(
            _matches_sysctl_pattern(_sysctl_to_dotted(allowed_pattern), name)
            for allowed_pattern in (*SAFE_SYSCTLS, *unsafe_sysctls)
        ):
            problem = "not allowlisted"
        elif spec.get("hostNetwork") and name.startswith("net."):
            problem = "not allowed with host Net enabled"
        elif spec.get("hostIPC") and name.startswith(_IPC_SYSCTLS):
            problem = "not allowed with host IPC enabled"
        elif spec.get("hostUsers") is not False and name.startswith("user."):
            problem = "not allowed with host User enabled"
        if problem:
            return "SysctlForbidden", f'forbidden sysctl: "{name}" {problem}'
    return None


def _sysctl_to_dotted(name: str) -> str:
    """Converts a sysctl path to the dotted form, in which a slash stands for a literal dot."""
    return name.translate(str.maketrans("./", "/.")) if "/" in name.partition(".")[0] else name


def _matches_sysctl_pattern(allowed_pattern: str, name: str) -> bool:
    return name.startswith(allowed_pattern[:-1]) if allowed_pattern.endswith("*") else name == allowed_pattern


def _check_pod_os(pod: v1.Pod) -> Rejection | None:
    if meta.labels_of(pod).get("kubernetes.io/os", "linux") != "linux":
        text = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label"
        return "PodOSSelectorNodeLabelDoesNotMatch", text
    if (pod_util.spec_of(pod).get("os") or {}).get("name", "linux") != "linux":
        return "PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS"
    return None


def check_node_affinity(pod: v1.Pod, node: v1.Node) -> Rejection | None:
    if node_affinity.matches_required_affinity(pod_util.spec_of(pod), node):
        return None
    return "NodeAffinity", "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector"


def _tolerates_taint(pod: v1.Pod, taint: v1.Taint) -> bool:
    return tolerations.tolerations_tolerate_taint(pod_util.spec_of(pod).get("tolerations") or (), taint)


def check_no_execute_taints(pod: v1.Pod, node: v1.Node) -> Rejection | None:
    for taint in (node.get("spec") or {}).get("taints") or ():
        if taint.get("effect") == "NoExecute" and not _tolerates_taint(pod, taint):
            text = "Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate"
            return "TaintToleration", text
    return None


def check_resources(
    pod: v1.Pod, others: Sequence[v1.Pod], allocatable: Mapping[str, str]
) -> Rejection | None:
    limits = {name: quantity.parse(text) for name, text in allocatable.items()}
    if len(others) + 1 > limits.get("pods", Fraction(110)):
        return _insufficient_resource_rejection(
            "pods", Fraction(1), Fraction(len(others)), limits.get("pods", Fraction(110))
        )
    used_resources: dict[str, Fraction] = {}
    for other_pod in others:
        for name, amount in held_requests(other_pod).items():
            used_resources[name] = used_resources.get(name, Fraction(0)) + amount
    requests = resource_conversion.pod_requests(pod_util.without_dra_resources(pod))
    for name in sorted(requests, key=lambda name: _RESOURCE_ORDER.get(name, len(_RESOURCE_ORDER))):
        # An extended resource that the node does not advertise may be a cluster-level one.
        if name not in limits and validation_names.is_extended_resource(name):
            continue
        in_use, capacity = used_resources.get(name, Fraction(0)), limits.get(name, Fraction(0))
        if requests[name] > 0 and requests[name] + in_use > capacity:
            return _insufficient_resource_rejection(name, requests[name], in_use, capacity)
    return None


def held_requests(pod: v1.Pod) -> dict[str, Fraction]:
    """Returns what an admitted pod holds. A pod that is shrinking keeps its old size until that is done."""
    requests = resource_conversion.pod_requests(pod_util.without_dra_resources(pod))
    status = pod.get("status") or {}
    if any(condition["type"] == "PodResizeInProgress" for condition in status.get("conditions") or ()):
        actuated_requests = resource_conversion.parse_quantities(
            (status.get("resources") or {}).get("requests")
        )
        for name in actuated_requests.keys() & {"cpu", "memory"}:
            requests[name] = max(actuated_requests[name], requests.get(name, Fraction(0)))
    return requests


def _insufficient_resource_rejection(
    name: str, requested_amount: Fraction, used_amount: Fraction, capacity: Fraction
) -> Rejection:
    scale = 1000 if name == "cpu" else 1
    numbers = (
        f"requested: {int(requested_amount * scale)}, used: "
        f"{int(used_amount * scale)}, capacity: {int(capacity * scale)}"
    )
    return f"OutOf{name}", f"Node didn't have enough resource: {name}, {numbers}"


def _check_host_port_conflicts(pod: v1.Pod, other_pods: Sequence[v1.Pod]) -> Rejection | None:
    wanted_ports = _host_ports(pod)
    if not wanted_ports:
        return None
    wanted_numbers = {(protocol, number) for protocol, _, number in wanted_ports}
    for other_pod in other_pods:
        for protocol, address, number in _host_ports(other_pod):
            if (protocol, number) in wanted_numbers and (
                address == "0.0.0.0"
                or (protocol, address, number) in wanted_ports
                or (protocol, "0.0.0.0", number) in wanted_ports
            ):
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
