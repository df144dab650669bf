"""The checks of the Pod Security Standards, as pure functions.

Two tables define their order. A restricted check can replace a baseline check.

Source: k8s.io/pod-security-admission/policy (check_*.go, registry.go).
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object


class Violation(msgspec.Struct, frozen=True):
    """A failed check and the fields that caused it."""

    reason: str
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.reason} ({self.detail})" if self.detail else self.reason


#: Takes a pod or template and the minor version of the standards.
type Check = Callable[[Object, int], Violation | None]


class Rule(msgspec.Struct, frozen=True):
    """A check, the minor version that introduced it and the baseline checks that it replaces."""

    name: str
    check: Check
    since: int = 0
    replaces: tuple[str, ...] = ()


_BASELINE_CAPABILITIES: Final = frozenset(
    [
        "AUDIT_WRITE",
        "CHOWN",
        "DAC_OVERRIDE",
        "FOWNER",
        "FSETID",
        "KILL",
        "MKNOD",
        "NET_BIND_SERVICE",
        "SETFCAP",
        "SETGID",
        "SETPCAP",
        "SETUID",
        "SYS_CHROOT",
    ]
)
#: Safe sysctls, and the minor version of the standards that added them.
_SYSCTLS: Final = {
    "kernel.shm_rmid_forced": 0,
    "net.ipv4.ip_local_port_range": 0,
    "net.ipv4.tcp_syncookies": 0,
    "net.ipv4.ping_group_range": 0,
    "net.ipv4.ip_unprivileged_port_start": 0,
    "net.ipv4.ip_local_reserved_ports": 27,
    "net.ipv4.tcp_keepalive_time": 29,
    "net.ipv4.tcp_fin_timeout": 29,
    "net.ipv4.tcp_keepalive_intvl": 29,
    "net.ipv4.tcp_keepalive_probes": 29,
    "net.ipv4.tcp_rmem": 32,
    "net.ipv4.tcp_wmem": 32,
    "net.ipv4.tcp_slow_start_after_idle": 37,
    "net.ipv4.tcp_notsent_lowat": 37,
}
_SELINUX_TYPES: Final = {
    "": 0,
    "container_t": 0,
    "container_init_t": 0,
    "container_kvm_t": 0,
    "container_engine_t": 31,
}
#: The minor versions that exempt Windows pods from Linux-only checks and relax checks for user namespaces.
_WINDOWS_EXEMPT_SINCE: Final = 25
_USER_NAMESPACES_SINCE: Final = 35
_ALLOWED_VOLUME_TYPES: Final = frozenset(
    [
        "configMap",
        "csi",
        "downwardAPI",
        "emptyDir",
        "ephemeral",
        "image",
        "persistentVolumeClaim",
        "projected",
        "secret",
    ]
)
_APPARMOR_PREFIX: Final = "container.apparmor.security.beta.kubernetes.io/"


def _containers(pod: Object) -> Iterator[Object]:
    spec = pod.get("spec") or {}
    for field in ("initContainers", "containers", "ephemeralContainers"):
        yield from spec.get(field) or ()


def _security_context(owner: Object) -> Object:
    return owner.get("securityContext") or {}


def _pod_security_context(pod: Object) -> Object:
    return _security_context(pod.get("spec") or {})


def _is_windows(pod: Object, minor: int) -> bool:
    return (
        minor >= _WINDOWS_EXEMPT_SINCE and ((pod.get("spec") or {}).get("os") or {}).get("name") == "windows"
    )


def _is_in_user_namespace(pod: Object, minor: int) -> bool:
    return minor >= _USER_NAMESPACES_SINCE and (pod.get("spec") or {}).get("hostUsers") is False


def join_quoted(values: Iterable[object]) -> str:
    return ", ".join(f'"{value}"' for value in values)


def _pluralize(word: str, count: int) -> str:
    return word if count == 1 else word + "s"


def _format_kind_and_names(noun: str, names: list[str]) -> str:
    """Formats names as ``container "a"`` or ``containers "a", "b"``."""
    return f"{_pluralize(noun, len(names))} {join_quoted(names)}"


def _describe_pod_and_containers(includes_pod: bool, names: list[str], conjunction: str = "and") -> str:
    parts = ["pod"] if includes_pod else []
    if names:
        parts.append(_format_kind_and_names("container", names))
    return f" {conjunction} ".join(parts)


def _matching_container_names(pod: Object, predicate: Callable[[Object], Any]) -> list[str]:
    return [str(container.get("name")) for container in _containers(pod) if predicate(container)]


# -- baseline


def check_app_armor_profile(pod: Object, minor: int) -> Violation | None:
    def forbidden_profile_type(owner: Object) -> str:
        profile_type = (_security_context(owner).get("appArmorProfile") or {}).get("type") or ""
        return profile_type if profile_type not in ("", "RuntimeDefault", "Localhost") else ""

    pod_kind = forbidden_profile_type(pod.get("spec") or {})
    names = _matching_container_names(pod, forbidden_profile_type)
    annotations = [
        f'{key}="{value}"'
        for key, value in sorted(meta.annotations_of(pod).items())
        if key.startswith(_APPARMOR_PREFIX)
        and value not in ("", "runtime/default")
        and not value.startswith("localhost/")
    ]
    setters = [_describe_pod_and_containers(bool(pod_kind), names)] if pod_kind or names else []
    if annotations:
        setters.append(_pluralize("annotation", len(annotations)))
    if not setters:
        return None
    profile_types = {forbidden_profile_type(container) for container in _containers(pod)} | {pod_kind}
    values = sorted(profile_types - {""}) + annotations
    detail = f"{' and '.join(setters)} must not set AppArmor profile type to {join_quoted(values)}"
    return Violation(_pluralize("forbidden AppArmor profile", len(values)), detail)


def check_capabilities_baseline(pod: Object, minor: int) -> Violation | None:
    names, capabilities = _added_capabilities(pod, _BASELINE_CAPABILITIES)
    if not names:
        return None
    detail = (
        f"{_format_kind_and_names('container', names)} must not include {join_quoted(capabilities)} "
        "in securityContext.capabilities.add"
    )
    return Violation("non-default capabilities", detail)


def _added_capabilities(pod: Object, allowed_capabilities: frozenset[str]) -> tuple[list[str], list[str]]:
    names: list[str] = []
    capabilities: set[str] = set()
    for container in _containers(pod):
        added_capabilities = (_security_context(container).get("capabilities") or {}).get("add") or ()
        extra_capabilities = [
            capability for capability in added_capabilities if capability not in allowed_capabilities
        ]
        if extra_capabilities:
            names.append(str(container.get("name")))
            capabilities.update(extra_capabilities)
    return names, sorted(capabilities)


def check_host_namespaces(pod: Object, minor: int) -> Violation | None:
    spec = pod.get("spec") or {}
    settings = [f"{field}=true" for field in ("hostNetwork", "hostPID", "hostIPC") if spec.get(field)]
    return Violation("host namespaces", ", ".join(settings)) if settings else None


def check_host_path_volumes(pod: Object, minor: int) -> Violation | None:
    volumes = (pod.get("spec") or {}).get("volumes") or ()
    names = [str(volume.get("name")) for volume in volumes if volume.get("hostPath") is not None]
    return Violation("hostPath volumes", _format_kind_and_names("volume", names)) if names else None


def check_host_ports(pod: Object, minor: int) -> Violation | None:
    names, ports = [], set()
    for container in _containers(pod):
        container_ports = {port["hostPort"] for port in container.get("ports") or () if port.get("hostPort")}
        if container_ports:
            names.append(str(container.get("name")))
            ports |= container_ports
    if not names:
        return None
    verb_form = "uses" if len(names) == 1 else "use"
    ports_text = ", ".join(str(port) for port in sorted(ports, key=str))
    return Violation(
        "hostPort",
        f"{_format_kind_and_names('container', names)} {verb_form} "
        f"{_pluralize('hostPort', len(ports))} {ports_text}",
    )


def check_host_probes(pod: Object, minor: int) -> Violation | None:
    names, hosts = [], set()
    for container in _containers(pod):
        container_hosts = set(_probe_hosts(container))
        if container_hosts:
            names.append(str(container.get("name")))
            hosts |= container_hosts
    if not names:
        return None
    verb_form = "uses" if len(names) == 1 else "use"
    names.sort()
    reason = _pluralize("probe or lifecycle host", len(hosts))
    return Violation(
        "probe or lifecycle host",
        f"{_format_kind_and_names('container', names)} {verb_form} {reason} {join_quoted(sorted(hosts))}",
    )


def _probe_hosts(container: Object) -> Iterator[str]:
    handlers = [container.get(field) for field in ("livenessProbe", "readinessProbe", "startupProbe")]
    handlers += [(container.get("lifecycle") or {}).get(field) for field in ("postStart", "preStop")]
    for handler in handlers:
        for action in ("httpGet", "tcpSocket"):
            host = ((handler or {}).get(action) or {}).get("host")
            if host:
                yield host


def check_privileged(pod: Object, minor: int) -> Violation | None:
    names = _matching_container_names(pod, lambda container: _security_context(container).get("privileged"))
    if not names:
        return None
    return Violation(
        "privileged",
        f"{_format_kind_and_names('container', names)} must not set securityContext.privileged=true",
    )


def check_proc_mount(pod: Object, minor: int) -> Violation | None:
    return None if _is_in_user_namespace(pod, minor) else check_proc_mount_restricted(pod, minor)


def check_proc_mount_restricted(pod: Object, minor: int) -> Violation | None:
    def forbidden_proc_mount(container: Object) -> str:
        value = _security_context(container).get("procMount") or "Default"
        return value if value != "Default" else ""

    names = _matching_container_names(pod, forbidden_proc_mount)
    if not names:
        return None
    values = sorted({forbidden_proc_mount(container) for container in _containers(pod)} - {""})
    detail = (
        f"{_format_kind_and_names('container', names)} "
        f"must not set securityContext.procMount to {join_quoted(values)}"
    )
    return Violation("procMount", detail)


def check_selinux_options(pod: Object, minor: int) -> Violation | None:
    types: set[str] = set()
    fields: set[str] = set()

    def has_forbidden_options(owner: Object) -> bool:
        options = _security_context(owner).get("seLinuxOptions") or {}
        selinux_type = options.get("type") or ""
        bad_fields = {field for field in ("user", "role") if options.get(field)}
        fields.update(bad_fields)
        if _SELINUX_TYPES.get(selinux_type, 99) > minor:
            types.add(selinux_type)
            return True
        return bool(bad_fields)

    pod_violates = has_forbidden_options(pod.get("spec") or {})
    names = _matching_container_names(pod, has_forbidden_options)
    if not pod_violates and not names:
        return None
    problems = [f"{_pluralize('type', len(types))} {join_quoted(sorted(types))}"] if types else []
    problems += [f"{field} may not be set" for field in ("user", "role") if field in fields]
    setters = _describe_pod_and_containers(pod_violates, names)
    return Violation(
        "seLinuxOptions", f"{setters} set forbidden securityContext.seLinuxOptions: {'; '.join(problems)}"
    )


def _seccomp_profile_type(owner: Object) -> str:
    return str((_security_context(owner).get("seccompProfile") or {}).get("type") or "")


_SECCOMP_POD: Final = "seccomp.security.alpha.kubernetes.io/pod"
_SECCOMP_CONTAINER: Final = "container.seccomp.security.alpha.kubernetes.io/"
#: The minor version in which seccomp fields replaced the annotations.
_SECCOMP_FIELDS_SINCE: Final = 19


def check_seccomp_baseline(pod: Object, minor: int) -> Violation | None:
    if minor >= _SECCOMP_FIELDS_SINCE:
        return _check_seccomp_profile_types(pod)
    annotations = meta.annotations_of(pod)
    keys = [_SECCOMP_POD, *(f"{_SECCOMP_CONTAINER}{container.get('name')}" for container in _containers(pod))]
    bad_annotations = [
        f'{key}="{annotations[key]}"'
        for key in sorted(keys)
        if key in annotations
        and annotations[key] not in ("runtime/default", "docker/default")
        and not annotations[key].startswith("localhost/")
    ]
    if not bad_annotations:
        return None
    return Violation(
        "seccompProfile",
        f"forbidden {_pluralize('annotation', len(bad_annotations))} {', '.join(bad_annotations)}",
    )


def _check_seccomp_profile_types(pod: Object) -> Violation | None:
    allowed_types = ("", "RuntimeDefault", "Localhost")
    pod_kind = _seccomp_profile_type(pod.get("spec") or {})
    bad_containers = [
        container for container in _containers(pod) if _seccomp_profile_type(container) not in allowed_types
    ]
    pod_violates = pod_kind not in allowed_types
    if not pod_violates and not bad_containers:
        return None
    profile_types = {_seccomp_profile_type(container) for container in bad_containers} | (
        {pod_kind} if pod_violates else set()
    )
    setters = _describe_pod_and_containers(
        pod_violates, [str(container.get("name")) for container in bad_containers]
    )
    detail = (
        f"{setters} must not set securityContext.seccompProfile.type to {join_quoted(sorted(profile_types))}"
    )
    return Violation("seccompProfile", detail)


def check_sysctls(pod: Object, minor: int) -> Violation | None:
    forbidden_sysctls = [
        item.get("name")
        for item in _pod_security_context(pod).get("sysctls") or ()
        if _SYSCTLS.get(item.get("name") or "", 99) > minor
    ]
    return Violation("forbidden sysctls", ", ".join(forbidden_sysctls)) if forbidden_sysctls else None


def check_windows_host_process(pod: Object, minor: int) -> Violation | None:
    def is_host_process(owner: Object) -> Any:
        return (_security_context(owner).get("windowsOptions") or {}).get("hostProcess")

    pod_violates = bool(is_host_process(pod.get("spec") or {}))
    names = _matching_container_names(pod, is_host_process)
    if not pod_violates and not names:
        return None
    setters = _describe_pod_and_containers(pod_violates, names)
    return Violation("hostProcess", f"{setters} must not set securityContext.windowsOptions.hostProcess=true")


# -- restricted


def check_allow_privilege_escalation(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None
    names = _matching_container_names(
        pod, lambda container: _security_context(container).get("allowPrivilegeEscalation") is not False
    )
    if not names:
        return None
    detail = (
        f"{_format_kind_and_names('container', names)} "
        "must set securityContext.allowPrivilegeEscalation=false"
    )
    return Violation("allowPrivilegeEscalation != false", detail)


def check_capabilities_restricted(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None

    def is_missing_drop_all(container: Object) -> bool:
        return "ALL" not in ((_security_context(container).get("capabilities") or {}).get("drop") or ())

    missing_drop_all = _matching_container_names(pod, is_missing_drop_all)
    adding_containers, capabilities = _added_capabilities(pod, frozenset(("NET_BIND_SERVICE",)))
    details = []
    if missing_drop_all:
        details.append(
            f"{_format_kind_and_names('container', missing_drop_all)} "
            'must set securityContext.capabilities.drop=["ALL"]'
        )
    if adding_containers:
        details.append(
            f"{_format_kind_and_names('container', adding_containers)} "
            f"must not include {join_quoted(capabilities)} in "
            f"securityContext.capabilities.add"
        )
    return Violation("unrestricted capabilities", "; ".join(details)) if details else None


def check_restricted_volumes(pod: Object, minor: int) -> Violation | None:
    names: list[str] = []
    types: set[str] = set()
    for volume in (pod.get("spec") or {}).get("volumes") or ():
        volume_types = {field for field, value in volume.items() if field != "name" and value is not None}
        if volume_types - _ALLOWED_VOLUME_TYPES:
            names.append(str(volume.get("name")))
            types |= volume_types - _ALLOWED_VOLUME_TYPES
    if not names:
        return None
    verb_form = "uses" if len(names) == 1 else "use"
    types_text = f"{_pluralize('restricted volume type', len(types))} {join_quoted(sorted(types))}"
    return Violation(
        "restricted volume types", f"{_format_kind_and_names('volume', names)} {verb_form} {types_text}"
    )


def check_run_as_non_root(pod: Object, minor: int) -> Violation | None:
    if _is_in_user_namespace(pod, minor):
        return None
    pod_value = _pod_security_context(pod).get("runAsNonRoot")
    explicit_root = _matching_container_names(
        pod, lambda container: _security_context(container).get("runAsNonRoot") is False
    )
    # Containers that do not set the field inherit the pod's value.
    implicit_root = _matching_container_names(
        pod, lambda container: _security_context(container).get("runAsNonRoot") is None
    )
    if pod_value is False or explicit_root:
        subjects_text = _describe_pod_and_containers(pod_value is False, explicit_root)
        return Violation(
            "runAsNonRoot != true", f"{subjects_text} must not set securityContext.runAsNonRoot=false"
        )
    if pod_value or not implicit_root:
        return None
    detail = (
        f"{_describe_pod_and_containers(True, implicit_root, 'or')} "
        "must set securityContext.runAsNonRoot=true"
    )
    return Violation("runAsNonRoot != true", detail)


def check_run_as_user(pod: Object, minor: int) -> Violation | None:
    if _is_in_user_namespace(pod, minor):
        return None
    pod_violates = _pod_security_context(pod).get("runAsUser") == 0
    names = _matching_container_names(
        pod, lambda container: _security_context(container).get("runAsUser") == 0
    )
    if not pod_violates and not names:
        return None
    return Violation(
        "runAsUser=0", f"{_describe_pod_and_containers(pod_violates, names)} must not set runAsUser=0"
    )


def check_seccomp_restricted(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None
    violation = _check_seccomp_profile_types(pod)
    if violation is not None:
        return violation
    if _seccomp_profile_type(pod.get("spec") or {}):
        return None
    names = _matching_container_names(pod, lambda container: not _seccomp_profile_type(container))
    if not names:
        return None
    requirement = 'securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
    return Violation(
        "seccompProfile", f"{_describe_pod_and_containers(True, names, 'or')} must set {requirement}"
    )


BASELINE: Final[tuple[Rule, ...]] = (
    Rule("appArmorProfile", check_app_armor_profile),
    Rule("capabilities_baseline", check_capabilities_baseline),
    Rule("hostNamespaces", check_host_namespaces),
    Rule("hostPathVolumes", check_host_path_volumes),
    Rule("hostPorts", check_host_ports),
    Rule("hostProbesAndHostLifecycle", check_host_probes, since=34),
    Rule("privileged", check_privileged),
    Rule("procMount", check_proc_mount),
    Rule("seLinuxOptions", check_selinux_options),
    Rule("seccompProfile_baseline", check_seccomp_baseline),
    Rule("sysctls", check_sysctls),
    Rule("windowsHostProcess", check_windows_host_process),
)
RESTRICTED: Final[tuple[Rule, ...]] = (
    Rule("allowPrivilegeEscalation", check_allow_privilege_escalation, since=8),
    Rule(
        "capabilities_restricted",
        check_capabilities_restricted,
        since=22,
        replaces=("capabilities_baseline",),
    ),
    Rule("procMount_restricted", check_proc_mount_restricted, since=35, replaces=("procMount",)),
    Rule("restrictedVolumes", check_restricted_volumes, replaces=("hostPathVolumes",)),
    Rule("runAsNonRoot", check_run_as_non_root),
    Rule("runAsUser", check_run_as_user, since=23),
    Rule(
        "seccompProfile_restricted", check_seccomp_restricted, since=19, replaces=("seccompProfile_baseline",)
    ),
)


def evaluate(level: str, minor: int, pod: Object) -> list[Violation]:
    """Returns the pod's violations of a level, in upstream's order.

    ``minor`` is the version of the standards (1.<minor>).
    """
    if level == "privileged":
        return []
    restricted_rules = [rule for rule in RESTRICTED if rule.since <= minor] if level == "restricted" else []
    replaced_rules = {name for rule in restricted_rules for name in rule.replaces}
    baseline_rules = [rule for rule in BASELINE if rule.since <= minor and rule.name not in replaced_rules]
    violations = (rule.check(pod, minor) for rule in (*baseline_rules, *restricted_rules))
    return [violation for violation in violations if violation is not None]
