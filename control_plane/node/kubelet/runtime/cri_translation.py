"""Translates a pod spec into CRI messages, without I/O.

Source: kubernetes pkg/kubelet/kuberuntime/{kuberuntime_sandbox,kuberuntime_container_linux}.go.
"""

import os
import re
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

from control_plane.api import meta, v1
from control_plane.node.kubelet import oom_score, pod_util, resource_conversion, swap, variable_expansion
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import dns, hostname_and_hosts
from control_plane.node.kubelet.runtime.config_errors import ContainerConfigError
from control_plane.node.kubelet.runtime.config_inputs import Inputs as Inputs
from control_plane.node.kubelet.runtime.config_inputs import Node as Node
from control_plane.node.kubelet.runtime.security_context import (
    _supplemental_groups,
    linux_security_context,
    namespace_options,
    selinux_option,
    supplemental_groups_policy,
)
lazy from control_plane.node.kubelet import huge_pages, memory_qos

_PROPAGATION: Final = {
    "": cri.PROPAGATION_PRIVATE,
    "None": cri.PROPAGATION_PRIVATE,
    "HostToContainer": cri.PROPAGATION_HOST_TO_CONTAINER,
    "Bidirectional": cri.PROPAGATION_BIDIRECTIONAL,
}
_CDI_MIN_VERSIONS: Final = {"containerd": (1, 7), "cri-o": (1, 23)}
#: The kernel's limit.
_MAX_HOSTNAME: Final = 64


def require_runtime_version(runtime: str, since: Mapping[str, tuple[int, int]], feature: str) -> None:
    """Requires a minimum runtime version, because older runtimes silently ignore unknown fields.

    Raises: ContainerConfigError if ``runtime`` is older than its entry in ``since``.
    """
    name, _, version = runtime.partition("://")
    version_match = re.match(r"v?(\d+)\.(\d+)", version)
    minimum = since.get(name)
    if (
        minimum is not None
        and version_match is not None
        and (int(version_match[1]), int(version_match[2])) < minimum
    ):
        raise ContainerConfigError(
            f"{feature} not supported by the container runtime {name} {version}, "
            f"{minimum[0]}.{minimum[1]} or newer is needed"
        )


def pod_log_directory(pod: v1.Pod, root: str) -> str:
    return os.path.join(root, f"{meta.namespace_of(pod)}_{meta.name_of(pod)}_{meta.uid_of(pod)}")


def build_sandbox_config(
    pod: v1.Pod,
    attempt: int,
    resolver: dns.Resolver,
    cgroup_parent: str,
    node: Node,
    users: cri.UserNamespace | None = None,
    volume_groups: Sequence[int] = (),
) -> cri.PodSandboxConfig:
    """Builds the sandbox configuration.

    ``users`` is the pod's user namespace, if any. ``volume_groups`` are the groups that its volumes require.

    Raises: ContainerConfigError.
    """
    spec = pod_util.spec_of(pod)
    hostname, _ = hostname_and_hosts.hostname_and_domain(pod, node.name, node.cluster_domain)
    if not spec.get("hostNetwork") and len(hostname) > _MAX_HOSTNAME:
        raise ContainerConfigError(
            f"failed to construct FQDN from pod hostname and cluster domain, FQDN {hostname} is too long "
            f"({_MAX_HOSTNAME} characters is the max, {len(hostname)} characters requested)"
        )
    config = cri.PodSandboxConfig(
        metadata=cri.PodSandboxMetadata(
            name=meta.name_of(pod), namespace=meta.namespace_of(pod), uid=meta.uid_of(pod), attempt=attempt
        ),
        hostname="" if spec.get("hostNetwork") else hostname,
        log_directory=pod_log_directory(pod, node.log_root),
        dns_config=cri.DNSConfig(
            servers=resolver.servers, searches=resolver.searches, options=resolver.options
        ),
        labels=labels.sandbox_labels(pod),
        annotations=dict(meta.annotations_of(pod)),
        port_mappings=_port_mappings(pod),
    )
    linux_config = config.linux
    linux_config.cgroup_parent = cgroup_parent
    context = spec.get("securityContext") or {}
    for sysctl in context.get("sysctls") or ():
        linux_config.sysctls[_normalize_sysctl_name(sysctl["name"])] = sysctl["value"]
    security_context = linux_config.security_context
    security_context.privileged = pod_util.has_privileged_container(pod)
    security_context.namespace_options.CopyFrom(namespace_options(pod, "", users))
    security_context.supplemental_groups.extend(_supplemental_groups(context, volume_groups))
    if context.get("runAsUser") is not None:
        security_context.run_as_user.value = int(context["runAsUser"])
    if context.get("runAsGroup") is not None and context.get("runAsUser") is not None:
        security_context.run_as_group.value = int(context["runAsGroup"])
    if context.get("seLinuxOptions"):
        security_context.selinux_options.CopyFrom(selinux_option(context["seLinuxOptions"]))
    security_context.supplemental_groups_policy = supplemental_groups_policy(context)
    set_sandbox_resources(linux_config, pod, node)
    # The pause process needs nothing that the default profile forbids.
    security_context.seccomp.profile_type = cri.SecurityProfile.RuntimeDefault
    return config


def set_sandbox_resources(linux: cri.LinuxPodSandboxConfig, pod: v1.Pod, node: Node) -> None:
    """Fills in the pod's total resources and its overhead."""
    spec = pod_util.spec_of(pod)
    linux.resources.CopyFrom(_pod_total_resources({"spec": {**spec, "overhead": {}}}, node))
    if spec.get("overhead"):
        overhead: v1.ResourceRequirements = {"requests": spec["overhead"], "limits": spec["overhead"]}
        linux.overhead.CopyFrom(_pod_total_resources({"spec": {"resources": overhead}}, node))


def _pod_total_resources(pod: v1.Pod, node: Node) -> cri.LinuxContainerResources:
    """Returns the pod's total resources, which VM-based runtimes use to size the VM."""
    requests, limits, zero = (
        resource_conversion.pod_requests(pod),
        resource_conversion.pod_limits(pod),
        Fraction(0),
    )
    result = cri.LinuxContainerResources(
        cpu_shares=resource_conversion.cpu_shares(resource_conversion.milli_value(requests.get("cpu", zero))),
        memory_limit_in_bytes=resource_conversion.ceil_value(limits.get("memory", zero)),
    )
    if node.enforce_cpu_limits:
        result.cpu_period = node.cpu_period
        result.cpu_quota = resource_conversion.cpu_quota(
            resource_conversion.milli_value(limits.get("cpu", zero)), node.cpu_period
        )
    return result


def _normalize_sysctl_name(name: str) -> str:
    """Returns a name with dots as separators. In a name with slashes, a dot is part of a component."""
    return name.translate(str.maketrans("./", "/.")) if "/" in name.partition(".")[0] else name


def _port_mappings(pod: v1.Pod) -> list[cri.PortMapping]:
    """Returns each mapping once, because a runtime cannot open the same host port twice."""
    mappings = dict.fromkeys(
        (
            port.get("protocol") or "TCP",
            port["containerPort"],
            port.get("hostPort") or 0,
            port.get("hostIP") or "",
        )
        for container in pod_util.long_running_containers(pod)
        for port in container.get("ports") or ()
    )
    return [
        cri.PortMapping(
            protocol=protocol, container_port=container_port, host_port=host_port, host_ip=host_ip
        )
        for protocol, container_port, host_port, host_ip in mappings
    ]


def build_container_config(
    pod: v1.Pod, spec: v1.Container, inputs: Inputs, node: Node
) -> cri.ContainerConfig:
    """Builds the container configuration.

    Raises: ContainerConfigError.
    """
    values = dict(inputs.environment)
    name = spec["name"]
    if inputs.cdi_devices:
        require_runtime_version(
            node.runtime(), _CDI_MIN_VERSIONS, f"the CDI device {inputs.cdi_devices[0]} is"
        )
    config = cri.ContainerConfig(
        metadata=cri.ContainerMetadata(name=name, attempt=inputs.restart_count),
        image=cri.ImageSpec(image=inputs.image.id, user_specified_image=spec.get("image", "")),
        command=_expand_variables(spec.get("command") or (), values),
        args=_expand_variables(spec.get("args") or (), values),
        working_dir=spec.get("workingDir") or "",
        envs=[cri.KeyValue(key=key, value=os.fsencode(value)) for key, value in values.items()],
        mounts=inputs.mounts,
        devices=inputs.devices,
        labels=labels.container_labels(spec, pod),
        annotations={
            **inputs.annotations,
            **labels.container_annotations(spec, pod, inputs.restart_count),
        },
        log_path=f"{name}/{inputs.restart_count}.log",
        stdin=bool(spec.get("stdin")),
        stdin_once=bool(spec.get("stdinOnce")),
        tty=bool(spec.get("tty")),
        CDI_devices=[cri.CDIDevice(name=device) for device in inputs.cdi_devices],
    )
    stop_signal = (spec.get("lifecycle") or {}).get("stopSignal")
    if stop_signal:
        name = stop_signal.replace("+", "PLUS").replace("-", "MINUS")
        config.MergeFrom(cri.ContainerConfig(stop_signal=name))
    if inputs.users is not None:
        # ID-mapped mounts show files with their original owners inside the user namespace.
        for mount in config.mounts:
            mount.uidMappings.extend(inputs.users.uids)
            mount.gidMappings.extend(inputs.users.gids)
    config.linux.resources.CopyFrom(linux_resources(pod, spec, node))
    config.linux.security_context.CopyFrom(linux_security_context(pod, spec, inputs, node))
    return config


def _expand_variables(texts: Sequence[str], values: dict[str, str]) -> list[str]:
    """Expands variables and replaces invalid UTF-8, which a protobuf string cannot hold."""
    return [
        os.fsencode(text).decode("utf-8", "replace") for text in variable_expansion.expand_all(texts, values)
    ]


def linux_resources(pod: v1.Pod, spec: v1.Container, node: Node) -> cri.LinuxContainerResources:
    effective_container: v1.Container = {
        **spec,
        "resources": resource_conversion.effective_resources(pod, spec.get("resources") or {}),
    }
    zero = Fraction(0)
    requests, limits = (
        resource_conversion.container_requests(effective_container),
        resource_conversion.container_limits(effective_container),
    )
    result = cri.LinuxContainerResources(
        cpu_shares=resource_conversion.cpu_shares(resource_conversion.milli_value(requests.get("cpu", zero))),
        memory_limit_in_bytes=resource_conversion.ceil_value(limits.get("memory", zero)),
        oom_score_adj=oom_score.oom_score_adj(pod, spec, node.memory_capacity),
    )
    if any(node.huge_pages.values()):
        result.hugepage_limits.extend(huge_pages.huge_page_limits(effective_container, node.huge_pages))
    if node.enforce_cpu_limits:
        quota = resource_conversion.cpu_quota(
            resource_conversion.milli_value(limits.get("cpu", zero)), node.cpu_period
        )
        result.cpu_quota = quota
        result.cpu_period = node.cpu_period
    if node.cgroup_v2:
        result.unified["memory.oom.group"] = "0" if node.kill_alone else "1"
        if node.tiered_memory or node.throttling is not None:
            qos = memory_qos.container_cgroup_settings(
                pod,
                spec,
                factor=node.throttling,
                tiered=node.tiered_memory,
                allocatable=node.allocatable_memory(),
            )
            result.unified.update(qos)
    if node.swap_counted and node.cgroup_v2:
        swap_limit = (
            swap.container_swap_limit(pod, spec, node.memory_capacity, node.swap_for_pods)
            if node.swap_for_pods
            else 0
        )
        result.unified["memory.swap.max"] = str(swap_limit)
    elif node.swap_counted:
        # This limit covers memory plus swap, so an equal value disables swap.
        result.memory_swap_limit_in_bytes = result.memory_limit_in_bytes
    return result


def build_cri_mount(
    mount: v1.VolumeMount, host_path: str, *, recursive: bool, read_only: bool = False, relabel: bool = False
) -> cri.Mount:
    """Builds the CRI mount for a volumeMount.

    ``read_only`` marks a read-only volume, ``recursive`` runtime support for recursive read-only mounts, and
    ``relabel`` requests SELinux relabeling.

    Raises: ContainerConfigError if a recursive read-only mount is required but unsupported.
    """
    recursive_mode = mount.get("recursiveReadOnly") or "Disabled"
    if recursive_mode == "Enabled" and not recursive:
        raise ContainerConfigError(
            f'failed to resolve recursive read-only mode: volume "{mount["name"]}" requested recursive '
            "read-only mode, but it is not supported by the runtime"
        )
    return cri.Mount(
        container_path=os.path.join("/", mount["mountPath"]),
        host_path=host_path,
        readonly=read_only or bool(mount.get("readOnly")),
        propagation=_PROPAGATION[mount.get("mountPropagation") or ""],
        recursive_read_only=recursive and recursive_mode in ("Enabled", "IfPossible"),
        selinux_relabel=relabel,
    )
