"""Translates security contexts into CRI messages: users, runAsNonRoot, namespaces, seccomp and AppArmor.

Source: kubernetes pkg/kubelet/kuberuntime/security_context.go, pkg/securitycontext/util.go.
"""

import os
from collections.abc import Sequence
from typing import Final, cast

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime.config_errors import ContainerConfigError
from control_plane.node.kubelet.runtime.config_inputs import Inputs, Node

MASKED_PATHS: Final = (
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
)
READONLY_PATHS: Final = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
_MAX_USER_ID: Final = 2**31 - 1
_APPARMOR_ANNOTATION: Final = "container.apparmor.security.beta.kubernetes.io/"
_SAFE_SECCOMP_ROOT: Final = "seccomp"


def namespace_options(pod: v1.Pod, target_id: str, users: cri.UserNamespace | None) -> cri.NamespaceOption:
    spec = pod_util.spec_of(pod)
    pid = cri.TARGET if target_id else cri.CONTAINER
    if spec.get("hostPID"):
        pid = cri.NODE
    elif spec.get("shareProcessNamespace"):
        pid = cri.POD
    return cri.NamespaceOption(
        network=cri.NODE if spec.get("hostNetwork") else cri.POD,
        ipc=cri.NODE if spec.get("hostIPC") else cri.POD,
        pid=pid,
        target_id=target_id if pid == cri.TARGET else "",
        userns_options=users,
    )


def _supplemental_groups(pod_context: v1.PodSecurityContext, volume_groups: Sequence[int]) -> list[int]:
    fs_group = [] if pod_context.get("fsGroup") is None else [pod_context["fsGroup"]]
    return list(
        dict.fromkeys(map(int, (*fs_group, *(pod_context.get("supplementalGroups") or ()), *volume_groups)))
    )


def supplemental_groups_policy(pod_context: v1.PodSecurityContext) -> cri.SupplementalGroupsPolicy:
    return cri.Strict if pod_context.get("supplementalGroupsPolicy") == "Strict" else cri.Merge


def selinux_option(options: v1.SELinuxOptions) -> cri.SELinuxOption:
    return cri.SELinuxOption(
        user=options.get("user", ""),
        role=options.get("role", ""),
        type=options.get("type", ""),
        level=options.get("level", ""),
    )


def effective_security_context(pod: v1.Pod, container: v1.Container) -> v1.SecurityContext:
    """Merges the pod's security context with the container's, which takes precedence."""
    pod_context = pod_util.spec_of(pod).get("securityContext") or {}
    inherited_fields = (
        "runAsUser",
        "runAsGroup",
        "runAsNonRoot",
        "seLinuxOptions",
        "seccompProfile",
        "appArmorProfile",
    )
    merged_context = {
        key: value for key, value in pod_context.items() if key in inherited_fields and value is not None
    }
    if annotated_profile := _apparmor_from_annotation(pod, container):
        merged_context["appArmorProfile"] = annotated_profile
    container_context = container.get("securityContext") or {}
    merged_context.update({key: value for key, value in container_context.items() if value is not None})
    return cast("v1.SecurityContext", merged_context)


def _apparmor_from_annotation(pod: v1.Pod, container: v1.Container) -> v1.AppArmorProfile | None:
    """Reads the deprecated annotation, which no API server has converted for a static pod."""
    value = meta.annotations_of(pod).get(_APPARMOR_ANNOTATION + container.get("name", ""), "")
    if value.startswith("localhost/"):
        return {"type": "Localhost", "localhostProfile": value.removeprefix("localhost/")}
    profile_type = {"runtime/default": "RuntimeDefault", "unconfined": "Unconfined"}.get(value)
    return {"type": profile_type} if profile_type else None


def verify_run_as_non_root(context: v1.SecurityContext, image: cri.Image) -> None:
    """Enforces runAsNonRoot.

    Raises: ContainerConfigError if the user is root or cannot be verified.
    Source: pkg/kubelet/kuberuntime/security_context_others.go (verifyRunAsNonRoot).
    """
    if not context.get("runAsNonRoot"):
        return
    if context.get("runAsUser") is not None:
        if int(context["runAsUser"]) == 0:
            raise ContainerConfigError("container's runAsUser breaks non-root policy")
        return
    if image.HasField("uid") and image.uid.value == 0:
        raise ContainerConfigError("container has runAsNonRoot and image will run as root")
    if not image.HasField("uid") and image.username:
        raise ContainerConfigError(
            f"container has runAsNonRoot and image has non-numeric user ({image.username}), "
            "cannot verify user is non-root"
        )
    if not image.HasField("uid"):
        raise ContainerConfigError("container has runAsNonRoot and image will run as root")
    if not 0 < image.uid.value <= _MAX_USER_ID:
        # The kernel would truncate it, possibly to 0.
        raise ContainerConfigError(
            f"container has runAsNonRoot and image has an invalid user id ({image.uid.value}). "
            f"(Must be 1-({_MAX_USER_ID})): must be between 0 and {_MAX_USER_ID}, inclusive"
        )


def linux_security_context(
    pod: v1.Pod, spec: v1.Container, inputs: Inputs, node: Node
) -> cri.LinuxContainerSecurityContext:
    context = effective_security_context(pod, spec)
    try:
        verify_run_as_non_root(context, inputs.image)
    except ContainerConfigError as error:
        raise ContainerConfigError(
            f'{error} (pod: "{pod_util.format_pod(pod)}", container: {spec["name"]})'
        ) from None
    pod_context = pod_util.spec_of(pod).get("securityContext") or {}
    privileged = bool(context.get("privileged"))
    result = cri.LinuxContainerSecurityContext(
        privileged=privileged,
        readonly_rootfs=bool(context.get("readOnlyRootFilesystem")),
        supplemental_groups=_supplemental_groups(pod_context, inputs.volume_groups),
        supplemental_groups_policy=supplemental_groups_policy(pod_context),
        no_new_privs=context.get("allowPrivilegeEscalation") is False,
        namespace_options=namespace_options(pod, inputs.target_id, inputs.users),
        seccomp=seccomp_profile(context.get("seccompProfile"), node),
    )
    profile = apparmor_profile(context.get("appArmorProfile"))
    if profile is not None:
        result.apparmor.CopyFrom(profile)
        # Older runtimes read only this field.
        names = {
            cri.SecurityProfile.RuntimeDefault: "runtime/default",
            cri.SecurityProfile.Unconfined: "unconfined",
        }
        result.apparmor_profile = names.get(profile.profile_type, f"localhost/{profile.localhost_ref}")
    capabilities = context.get("capabilities") or {}
    result.capabilities.add_capabilities.extend(capabilities.get("add") or ())
    result.capabilities.drop_capabilities.extend(capabilities.get("drop") or ())
    if context.get("seLinuxOptions"):
        result.selinux_options.CopyFrom(selinux_option(context["seLinuxOptions"]))
    if context.get("runAsUser") is not None:
        result.run_as_user.value = int(context["runAsUser"])
    elif inputs.image.HasField("uid"):
        result.run_as_user.value = inputs.image.uid.value
    elif inputs.image.username:
        result.run_as_username = inputs.image.username
    else:
        result.run_as_user.value = 0
    if context.get("runAsGroup") is not None:
        result.run_as_group.value = int(context["runAsGroup"])
    if context.get("procMount") != "Unmasked":
        result.masked_paths.extend((*MASKED_PATHS, *node.more_masked_paths))
        result.readonly_paths.extend(READONLY_PATHS)
    return result


def seccomp_profile(profile: v1.SeccompProfile | None, node: Node) -> cri.SecurityProfile:
    profile_type = (profile or {}).get("type") or ("RuntimeDefault" if node.seccomp_default else "Unconfined")
    if profile_type == "Localhost":
        if not (name := (profile or {}).get("localhostProfile")):
            raise ContainerConfigError("localhostProfile must be set if seccompProfile type is Localhost.")
        path = os.path.join(node.root_dir, _SAFE_SECCOMP_ROOT, name)
        return cri.SecurityProfile(profile_type=cri.SecurityProfile.Localhost, localhost_ref=path)
    if profile_type == "RuntimeDefault":
        return cri.SecurityProfile(profile_type=cri.SecurityProfile.RuntimeDefault)
    return cri.SecurityProfile(profile_type=cri.SecurityProfile.Unconfined)


def apparmor_profile(profile: v1.AppArmorProfile | None) -> cri.SecurityProfile | None:
    if not profile:
        return None
    if profile.get("type") == "Localhost":
        return cri.SecurityProfile(
            profile_type=cri.SecurityProfile.Localhost, localhost_ref=profile.get("localhostProfile") or ""
        )
    profile_type = cri.SecurityProfile.RuntimeDefault
    if profile.get("type") == "Unconfined":
        profile_type = cri.SecurityProfile.Unconfined
    return cri.SecurityProfile(profile_type=profile_type)
