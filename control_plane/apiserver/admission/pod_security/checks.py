"""The checks of the Pod Security Standards, as pure functions.

Two tables define their order. A restricted check can replace a baseline check.

Source: k8s.io/pod-security-admission/policy (check_*.go, registry.go).
"""

from __future__ import annotations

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
Check = Callable[[Object, int], Violation | None]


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
_USER_NAMESPACES: Final = 35
_VOLUMES: Final = frozenset(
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


def _context(owner: Object) -> Object:
    return owner.get("securityContext") or {}


def _pod_context(pod: Object) -> Object:
    return _context(pod.get("spec") or {})


def _is_windows(pod: Object, minor: int) -> bool:
    return (
        minor >= _WINDOWS_EXEMPT_SINCE and ((pod.get("spec") or {}).get("os") or {}).get("name") == "windows"
    )


def _in_user_namespace(pod: Object, minor: int) -> bool:
    return minor >= _USER_NAMESPACES and (pod.get("spec") or {}).get("hostUsers") is False


def quoted(values: Iterable[object]) -> str:
    return ", ".join(f'"{value}"' for value in values)


def _plural(word: str, count: int) -> str:
    return word if count == 1 else word + "s"


def _named(kind: str, names: list[str]) -> str:
    """Formats names as ``container "a"`` or ``containers "a", "b"``."""
    return f"{_plural(kind, len(names))} {quoted(names)}"


def _setters(pod: bool, names: list[str], word: str = "and") -> str:
    parts = ["pod"] if pod else []
    if names:
        parts.append(_named("container", names))
    return f" {word} ".join(parts)


def _names(pod: Object, bad: Callable[[Object], Any]) -> list[str]:
    return [str(container.get("name")) for container in _containers(pod) if bad(container)]


# -- baseline


def app_armor_profile(pod: Object, minor: int) -> Violation | None:
    def forbidden(owner: Object) -> str:
        kind = (_context(owner).get("appArmorProfile") or {}).get("type") or ""
        return kind if kind not in ("", "RuntimeDefault", "Localhost") else ""

    pod_kind = forbidden(pod.get("spec") or {})
    names = _names(pod, forbidden)
    annotations = [
        f'{key}="{value}"'
        for key, value in sorted(meta.annotations_of(pod).items())
        if key.startswith(_APPARMOR_PREFIX)
        and value not in ("", "runtime/default")
        and not value.startswith("localhost/")
    ]
    setters = [_setters(bool(pod_kind), names)] if pod_kind or names else []
    if annotations:
        setters.append(_plural("annotation", len(annotations)))
    if not setters:
        return None
    kinds = {forbidden(container) for container in _containers(pod)} | {pod_kind}
    values = sorted(kinds - {""}) + annotations
    detail = f"{' and '.join(setters)} must not set AppArmor profile type to {quoted(values)}"
    return Violation(_plural("forbidden AppArmor profile", len(values)), detail)


def capabilities_baseline(pod: Object, minor: int) -> Violation | None:
    names, found = _added_capabilities(pod, _BASELINE_CAPABILITIES)
    if not names:
        return None
    detail = (
        f"{_named('container', names)} must not include {quoted(found)} in securityContext.capabilities.add"
    )
    return Violation("non-default capabilities", detail)


def _added_capabilities(pod: Object, allowed: frozenset[str]) -> tuple[list[str], list[str]]:
    names: list[str] = []
    found: set[str] = set()
    for container in _containers(pod):
        added = (_context(container).get("capabilities") or {}).get("add") or ()
        extra = [capability for capability in added if capability not in allowed]
        if extra:
            names.append(str(container.get("name")))
            found.update(extra)
    return names, sorted(found)


def host_namespaces(pod: Object, minor: int) -> Violation | None:
    spec = pod.get("spec") or {}
    found = [f"{field}=true" for field in ("hostNetwork", "hostPID", "hostIPC") if spec.get(field)]
    return Violation("host namespaces", ", ".join(found)) if found else None


def host_path_volumes(pod: Object, minor: int) -> Violation | None:
    volumes = (pod.get("spec") or {}).get("volumes") or ()
    names = [str(v.get("name")) for v in volumes if v.get("hostPath") is not None]
    return Violation("hostPath volumes", _named("volume", names)) if names else None


def host_ports(pod: Object, minor: int) -> Violation | None:
    names, ports = [], set()
    for container in _containers(pod):
        found = {port["hostPort"] for port in container.get("ports") or () if port.get("hostPort")}
        if found:
            names.append(str(container.get("name")))
            ports |= found
    if not names:
        return None
    uses = "uses" if len(names) == 1 else "use"
    listed = ", ".join(str(port) for port in sorted(ports, key=str))
    return Violation(
        "hostPort", f"{_named('container', names)} {uses} {_plural('hostPort', len(ports))} {listed}"
    )


def host_probes(pod: Object, minor: int) -> Violation | None:
    names, hosts = [], set()
    for container in _containers(pod):
        found = set(_probe_hosts(container))
        if found:
            names.append(str(container.get("name")))
            hosts |= found
    if not names:
        return None
    uses = "uses" if len(names) == 1 else "use"
    what = _plural("probe or lifecycle host", len(hosts))
    return Violation(
        "probe or lifecycle host", f"{_named('container', names)} {uses} {what} {quoted(sorted(hosts))}"
    )


def _probe_hosts(container: Object) -> Iterator[str]:
    handlers = [container.get(field) for field in ("livenessProbe", "readinessProbe", "startupProbe")]
    handlers += [(container.get("lifecycle") or {}).get(field) for field in ("postStart", "preStop")]
    for handler in handlers:
        for action in ("httpGet", "tcpSocket"):
            host = ((handler or {}).get(action) or {}).get("host")
            if host:
                yield host


def privileged(pod: Object, minor: int) -> Violation | None:
    names = _names(pod, lambda container: _context(container).get("privileged"))
    if not names:
        return None
    return Violation(
        "privileged", f"{_named('container', names)} must not set securityContext.privileged=true"
    )


def proc_mount(pod: Object, minor: int) -> Violation | None:
    return None if _in_user_namespace(pod, minor) else proc_mount_restricted(pod, minor)


def proc_mount_restricted(pod: Object, minor: int) -> Violation | None:
    def forbidden(container: Object) -> str:
        value = _context(container).get("procMount") or "Default"
        return value if value != "Default" else ""

    names = _names(pod, forbidden)
    if not names:
        return None
    values = sorted({forbidden(container) for container in _containers(pod)} - {""})
    detail = f"{_named('container', names)} must not set securityContext.procMount to {quoted(values)}"
    return Violation("procMount", detail)


def selinux_options(pod: Object, minor: int) -> Violation | None:
    types: set[str] = set()
    fields: set[str] = set()

    def forbidden(owner: Object) -> bool:
        options = _context(owner).get("seLinuxOptions") or {}
        kind = options.get("type") or ""
        bad = {field for field in ("user", "role") if options.get(field)}
        fields.update(bad)
        if _SELINUX_TYPES.get(kind, 99) > minor:
            types.add(kind)
            return True
        return bool(bad)

    pod_bad = forbidden(pod.get("spec") or {})
    names = _names(pod, forbidden)
    if not pod_bad and not names:
        return None
    problems = [f"{_plural('type', len(types))} {quoted(sorted(types))}"] if types else []
    problems += [f"{field} may not be set" for field in ("user", "role") if field in fields]
    setters = _setters(pod_bad, names)
    return Violation(
        "seLinuxOptions", f"{setters} set forbidden securityContext.seLinuxOptions: {'; '.join(problems)}"
    )


def _seccomp(owner: Object) -> str:
    return str((_context(owner).get("seccompProfile") or {}).get("type") or "")


_SECCOMP_POD: Final = "seccomp.security.alpha.kubernetes.io/pod"
_SECCOMP_CONTAINER: Final = "container.seccomp.security.alpha.kubernetes.io/"
#: The minor version in which seccomp fields replaced the annotations.
_SECCOMP_FIELDS: Final = 19


def seccomp_baseline(pod: Object, minor: int) -> Violation | None:
    if minor >= _SECCOMP_FIELDS:
        return _bad_seccomp(pod)
    annotations = meta.annotations_of(pod)
    keys = [_SECCOMP_POD, *(f"{_SECCOMP_CONTAINER}{container.get('name')}" for container in _containers(pod))]
    bad = [
        f'{key}="{annotations[key]}"'
        for key in keys
        if key in annotations
        and annotations[key] not in ("", "runtime/default", "docker/default")
        and not annotations[key].startswith("localhost/")
    ]
    if not bad:
        return None
    return Violation("seccompProfile", f"forbidden {_plural('annotation', len(bad))} {', '.join(bad)}")


def _bad_seccomp(pod: Object) -> Violation | None:
    allowed = ("", "RuntimeDefault", "Localhost")
    pod_kind = _seccomp(pod.get("spec") or {})
    bad = [c for c in _containers(pod) if _seccomp(c) not in allowed]
    pod_bad = pod_kind not in allowed
    if not pod_bad and not bad:
        return None
    kinds = {_seccomp(container) for container in bad} | ({pod_kind} if pod_bad else set())
    setters = _setters(pod_bad, [str(container.get("name")) for container in bad])
    detail = f"{setters} must not set securityContext.seccompProfile.type to {quoted(sorted(kinds))}"
    return Violation("seccompProfile", detail)


def sysctls(pod: Object, minor: int) -> Violation | None:
    found = [
        item.get("name")
        for item in _pod_context(pod).get("sysctls") or ()
        if _SYSCTLS.get(item.get("name") or "", 99) > minor
    ]
    return Violation("forbidden sysctls", ", ".join(found)) if found else None


def windows_host_process(pod: Object, minor: int) -> Violation | None:
    def forbidden(owner: Object) -> Any:
        return (_context(owner).get("windowsOptions") or {}).get("hostProcess")

    pod_bad = bool(forbidden(pod.get("spec") or {}))
    names = _names(pod, forbidden)
    if not pod_bad and not names:
        return None
    setters = _setters(pod_bad, names)
    return Violation("hostProcess", f"{setters} must not set securityContext.windowsOptions.hostProcess=true")


# -- restricted


def allow_privilege_escalation(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None
    names = _names(pod, lambda container: _context(container).get("allowPrivilegeEscalation") is not False)
    if not names:
        return None
    detail = f"{_named('container', names)} must set securityContext.allowPrivilegeEscalation=false"
    return Violation("allowPrivilegeEscalation != false", detail)


def capabilities_restricted(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None

    def keeps(container: Object) -> bool:
        return "ALL" not in ((_context(container).get("capabilities") or {}).get("drop") or ())

    keeping = _names(pod, keeps)
    adding, found = _added_capabilities(pod, frozenset(("NET_BIND_SERVICE",)))
    details = []
    if keeping:
        details.append(f'{_named("container", keeping)} must set securityContext.capabilities.drop=["ALL"]')
    if adding:
        details.append(
            f"{_named('container', adding)} must not include {quoted(found)} in "
            f"securityContext.capabilities.add"
        )
    return Violation("unrestricted capabilities", "; ".join(details)) if details else None


def restricted_volumes(pod: Object, minor: int) -> Violation | None:
    names: list[str] = []
    types: set[str] = set()
    for volume in (pod.get("spec") or {}).get("volumes") or ():
        found = {field for field, value in volume.items() if field != "name" and value is not None}
        if found - _VOLUMES:
            names.append(str(volume.get("name")))
            types |= found - _VOLUMES
    if not names:
        return None
    uses = "uses" if len(names) == 1 else "use"
    kinds = f"{_plural('restricted volume type', len(types))} {quoted(sorted(types))}"
    return Violation("restricted volume types", f"{_named('volume', names)} {uses} {kinds}")


def run_as_non_root(pod: Object, minor: int) -> Violation | None:
    if _in_user_namespace(pod, minor):
        return None
    pod_value = _pod_context(pod).get("runAsNonRoot")
    explicit = _names(pod, lambda c: _context(c).get("runAsNonRoot") is False)
    # Containers that do not set the field inherit the pod's value.
    implicit = _names(pod, lambda c: _context(c).get("runAsNonRoot") is None)
    if pod_value is False or explicit:
        setters = _setters(pod_value is False, explicit)
        return Violation("runAsNonRoot != true", f"{setters} must not set securityContext.runAsNonRoot=false")
    if pod_value or not implicit:
        return None
    detail = f"{_setters(True, implicit, 'or')} must set securityContext.runAsNonRoot=true"
    return Violation("runAsNonRoot != true", detail)


def run_as_user(pod: Object, minor: int) -> Violation | None:
    if _in_user_namespace(pod, minor):
        return None
    pod_bad = _pod_context(pod).get("runAsUser") == 0
    names = _names(pod, lambda c: _context(c).get("runAsUser") == 0)
    if not pod_bad and not names:
        return None
    return Violation("runAsUser=0", f"{_setters(pod_bad, names)} must not set runAsUser=0")


def seccomp_restricted(pod: Object, minor: int) -> Violation | None:
    if _is_windows(pod, minor):
        return None
    bad = _bad_seccomp(pod)
    if bad is not None:
        return bad
    if _seccomp(pod.get("spec") or {}):
        return None
    names = _names(pod, lambda container: not _seccomp(container))
    if not names:
        return None
    wanted = 'securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost"'
    return Violation("seccompProfile", f"{_setters(True, names, 'or')} must set {wanted}")


BASELINE: Final[tuple[Rule, ...]] = (
    Rule("appArmorProfile", app_armor_profile),
    Rule("capabilities_baseline", capabilities_baseline),
    Rule("hostNamespaces", host_namespaces),
    Rule("hostPathVolumes", host_path_volumes),
    Rule("hostPorts", host_ports),
    Rule("hostProbesAndHostLifecycle", host_probes, since=34),
    Rule("privileged", privileged),
    Rule("procMount", proc_mount),
    Rule("seLinuxOptions", selinux_options),
    Rule("seccompProfile_baseline", seccomp_baseline),
    Rule("sysctls", sysctls),
    Rule("windowsHostProcess", windows_host_process),
)
RESTRICTED: Final[tuple[Rule, ...]] = (
    Rule("allowPrivilegeEscalation", allow_privilege_escalation, since=8),
    Rule("capabilities_restricted", capabilities_restricted, since=22, replaces=("capabilities_baseline",)),
    Rule("procMount_restricted", proc_mount_restricted, since=35, replaces=("procMount",)),
    Rule("restrictedVolumes", restricted_volumes, replaces=("hostPathVolumes",)),
    Rule("runAsNonRoot", run_as_non_root),
    Rule("runAsUser", run_as_user, since=23),
    Rule("seccompProfile_restricted", seccomp_restricted, since=19, replaces=("seccompProfile_baseline",)),
)


def evaluate(level: str, minor: int, pod: Object) -> list[Violation]:
    """Returns the pod's violations of a level, in upstream's order.

    ``minor`` is the version of the standards (1.<minor>).
    """
    if level == "privileged":
        return []
    restricted = [rule for rule in RESTRICTED if rule.since <= minor] if level == "restricted" else []
    replaced = {name for rule in restricted for name in rule.replaces}
    baseline = [rule for rule in BASELINE if rule.since <= minor and rule.name not in replaced]
    violations = (rule.check(pod, minor) for rule in (*baseline, *restricted))
    return [violation for violation in violations if violation is not None]
