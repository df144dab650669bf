"""The `kubelet` settings of a machine or pool.

Fields are upstream's in snake case, and `config` accepts any other KubeletConfiguration field. Unset fields
keep the kubelet's defaults. `flags` adds to `component_flags.kubelet`.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import msgspec

from control_plane.api import quantity
from control_plane.component_base import kubelet_configuration as upstream

_SETTING_BY_FIELD = {name: key for key, name in upstream.FIELDS.items()}
"""Maps our field names to those of KubeletConfiguration."""
MANAGED_FIELDS = (
    *("address", "apiVersion", "authentication", "authorization", "cgroupDriver", "clusterDNS"),
    *("clusterDomain", "containerRuntimeEndpoint", "healthzBindAddress", "healthzPort", "kind", "port"),
    *("providerID", "registerNode", "resolvConf", "rotateCertificates", "serverTLSBootstrap"),
    *("staticPodPath", "tlsCertFile", "tlsCipherSuites", "tlsMinVersion", "tlsPrivateKeyFile"),
)
"""Fields derived from the cluster settings, which users cannot set."""
_DISK_SIGNALS = [
    f"{disk}.{metric}"
    for disk in ("nodefs", "imagefs", "containerfs")
    for metric in ("available", "inodesFree")
]
_SIGNALS = ("memory.available", "pid.available", *_DISK_SIGNALS)
_DISABLED_DISK_EVICTION = dict.fromkeys(
    ("nodefs.available", "nodefs.inodesFree", "imagefs.available", "imagefs.inodesFree"), "0%"
)
_MAX_FREE_PERCENT = 75
_CPUS = r"^([0-9]+(-[0-9]+)?(,[0-9]+(-[0-9]+)?)*)?$"
Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]
Problems = Iterator[tuple[tuple[str, ...], str]]


class KubeletSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Kubelet settings that can differ between machines."""

    max_pods: Annotated[int, msgspec.Meta(ge=1, le=2500)] | None = None
    """The maximum number of pods. Defaults to 110."""
    pod_pids_limit: Annotated[int, msgspec.Meta(ge=-1, le=4194304)] | None = None
    """The maximum number of processes in a pod. Defaults to 4096 in a hardened cluster."""
    system_reserved: dict[str, str] = {}
    """Resources that are reserved for the system: `{cpu: 500m, memory: 1Gi}`."""
    kube_reserved: dict[str, str] = {}
    """Resources that are reserved for the Kubernetes components. [Memory has a
    default](nodes.md#reserved-memory)."""
    reserved_system_cpus: Annotated[
        str, msgspec.Meta(pattern=_CPUS, description="CPUs such as 0-1 or 0,2")
    ] = ""
    """Specific CPUs to reserve instead of a quantity, such as `0-1`."""
    reserved_memory: dict[str, dict[str, str]] = {}
    """The reserved memory of each NUMA node, for `memory_manager_policy`: `{0: {memory: 1Gi}}`. By default
    all of it is on node 0."""
    eviction_hard: dict[str, str] = {}
    """Hard eviction thresholds: `{memory.available: 500Mi}`. Omitted signals keep their defaults."""
    eviction_soft: dict[str, str] = {}
    """Soft eviction thresholds."""
    eviction_soft_grace_period: dict[str, str] = {}
    """How long each soft threshold must be exceeded: `{memory.available: 1m}`."""
    cpu_manager_policy: Literal["", "none", "static"] = ""
    """The CPU Manager policy: `none` or `static`."""
    cpu_manager_policy_options: dict[str, str] = {}
    """The CPU Manager's options: `{full-pcpus-only: "true"}`."""
    memory_manager_policy: Literal["", "None", "Static"] = ""
    """The Memory Manager policy: `None` or `Static`."""
    topology_manager_policy: Literal["", "none", "best-effort", "restricted", "single-numa-node"] = ""
    """The Topology Manager policy."""
    topology_manager_policy_options: dict[str, str] = {}
    """The Topology Manager's options."""
    topology_manager_scope: Literal["", "container", "pod"] = ""
    """Aligns resources for each `container` or for the whole `pod`."""
    image_gc_high_threshold_percent: Percent | None = None
    """The disk usage at which image garbage collection starts. Defaults to 85."""
    image_gc_low_threshold_percent: Percent | None = None
    """The disk usage at which image garbage collection stops. Defaults to 80."""
    container_log_max_size: str = ""
    """The size at which a container's log file is rotated. Defaults to 10Mi."""
    container_log_max_files: Annotated[int, msgspec.Meta(ge=2, le=1000)] | None = None
    """How many log files are kept for each container. Defaults to 5."""
    shutdown_grace_period: str = ""
    """How long graceful node shutdown waits for pods, such as `60s`."""
    shutdown_grace_period_critical_pods: str = ""
    """The part of that period for critical pods, which are stopped last."""
    allowed_unsafe_sysctls: tuple[str, ...] = ()
    """The unsafe sysctls that pods may set: `[net.core.somaxconn]`."""
    config: dict[str, Any] = {}
    """Other KubeletConfiguration fields, except those that follow from cluster settings."""
    flags: dict[str, str] = {}
    """Kubelet flags without dashes, which override `component_flags.kubelet`: `{v: 4}`."""


def configuration_overrides(
    settings: KubeletSettings, extra_reserved: Mapping[str, str] | None = None, *, is_local: bool = False
) -> dict[str, Any]:
    """Return the KubeletConfiguration fields that differ from the cluster's.

    `extra_reserved` is capacity that the kubelet sees but the machine may not use. A local machine shares the
    admin host's disk, so disk usage must not trigger image garbage collection or eviction.
    """
    overrides: dict[str, Any] = {"imageGCHighThresholdPercent": 100} if is_local else {}
    for field in msgspec.structs.fields(KubeletSettings):
        value = getattr(settings, field.name)
        if field.name in _SETTING_BY_FIELD and value not in (None, "", (), {}):
            overrides[_SETTING_BY_FIELD[field.name]] = list(value) if isinstance(value, tuple) else value
    if thresholds := (_DISABLED_DISK_EVICTION if is_local else {}) | settings.eviction_hard:
        # Upstream drops all default thresholds when any is set.
        overrides["evictionHard"] = upstream.KubeletConfiguration().eviction_hard | thresholds
    if extra_reserved:
        overrides["systemReserved"] = _sum_resources(settings.system_reserved, extra_reserved)
    if settings.memory_manager_policy == "Static":
        nodes = settings.reserved_memory or {"0": {"memory": _reserved_memory(overrides)}}
        overrides["reservedMemory"] = [
            {"numaNode": int(node), "limits": dict(limits)} for node, limits in sorted(nodes.items())
        ]
    return overrides | settings.config


def has_custom_memory_reservation(settings: KubeletSettings, flags: Mapping[str, str]) -> bool:
    """Return whether the user decides how much memory is reserved, so that no default is added.

    The Static memory manager needs the exact sum in `reservedMemory`.
    """
    return (
        "memory" in total_reserved(settings)
        or settings.memory_manager_policy == "Static"
        or any("memory=" in flags.get(name, "") for name in ("kube-reserved", "system-reserved"))
        or "reserved-memory" in flags
    )


def _sum_resources(left: Mapping[str, str], right: Mapping[str, str]) -> dict[str, str]:
    return {
        name: quantity.sum_quantities(amounts[name] for amounts in (left, right) if name in amounts)
        for name in {**left, **right}
    }


def total_reserved(settings: KubeletSettings) -> dict[str, str]:
    """Return the total reserved for the system and Kubernetes, by resource."""
    totals = _sum_resources(settings.system_reserved, settings.kube_reserved)
    if settings.reserved_system_cpus:
        ranges = [cpu_range.partition("-") for cpu_range in settings.reserved_system_cpus.split(",")]
        cpus = {
            cpu
            for first_cpu, _, last_cpu in ranges
            for cpu in range(int(first_cpu), int(last_cpu or first_cpu) + 1)
        }
        totals["cpu"] = str(len(cpus))
    return totals


def min_free_disk_bytes(settings: KubeletSettings, signal: str, size: int, *, is_local: bool) -> int:
    """Return the free bytes that a disk of `size` needs for the kubelet to admit pods.

    `signal` is `nodefs.available` or `imagefs.available`.
    """
    thresholds = configuration_overrides(settings, is_local=is_local).get("evictionHard")
    limit = str((thresholds or upstream.KubeletConfiguration().eviction_hard).get(signal, "0"))
    if limit.endswith("%"):
        return int(size * float(limit[:-1]) / 100)
    return int(quantity.parse(limit))


def _reserved_memory(kubelet_config: Mapping[str, Any]) -> str:
    """Return the memory that is not allocatable to pods.

    Raises: ValueError if part of it is a percentage.
    """
    eviction = kubelet_config.get("evictionHard") or upstream.KubeletConfiguration().eviction_hard
    parts = [
        kubelet_config.get(section, {}).get("memory", "0") for section in ("systemReserved", "kubeReserved")
    ]
    return quantity.sum_quantities([*parts, eviction.get("memory.available", "0")])


def validate_settings(settings: KubeletSettings, extra_reserved: Mapping[str, str] | None = None) -> Problems:
    """Yield each error with its keys below `kubelet`."""
    field_errors = [*_validate_quantities(settings), *_validate_raw_config(settings)]
    yield from field_errors
    if field_errors:
        return
    kubelet_config = configuration_overrides(settings, extra_reserved)
    cpus = [kubelet_config.get(section, {}).get("cpu", "0") for section in ("systemReserved", "kubeReserved")]
    if (
        settings.cpu_manager_policy == "static"
        and not settings.reserved_system_cpus
        and not any(map(quantity.parse, cpus))
    ):
        yield (
            ("cpu_manager_policy",),
            ('the static policy needs CPUs that are reserved for the system; set reserved_system_cpus: "0"'),
        )
    if settings.reserved_memory and settings.memory_manager_policy != "Static":
        yield ("reserved_memory",), "requires memory_manager_policy: Static; set that, or remove this setting"
    elif settings.reserved_memory:
        numa_total = quantity.sum_quantities(
            node_limits.get("memory", "0") for node_limits in settings.reserved_memory.values()
        )
        expected_memory = _reserved_memory(kubelet_config)
        if quantity.parse(numa_total) != quantity.parse(expected_memory):
            yield (
                ("reserved_memory",),
                (
                    f"the NUMA nodes reserve {numa_total} of memory, but system_reserved, kube_reserved and "
                    f"eviction_hard add up to {expected_memory}; the two must be equal"
                ),
            )
    try:
        upstream.read(kubelet_config)
    except ValueError as error:
        yield (), _message_without_location(error)


def _validate_quantities(settings: KubeletSettings) -> Problems:
    reserved_memory = {f"reserved_memory.{node}": limits for node, limits in settings.reserved_memory.items()}
    for node in settings.reserved_memory:
        if not node.isdecimal():
            yield (
                ("reserved_memory", node),
                f"{node!r} is not a NUMA node number; write it like 0: {{memory: 1Gi}}",
            )
    for setting, amounts in (
        ("system_reserved", settings.system_reserved),
        ("kube_reserved", settings.kube_reserved),
        *reserved_memory.items(),
    ):
        for name, amount in amounts.items():
            if not _is_non_negative_quantity(amount):
                yield (*setting.split("."), name), f"{amount!r} is not a quantity; write it like 500m or 1Gi"
    for setting in ("eviction_hard", "eviction_soft", "eviction_soft_grace_period"):
        for signal, text in getattr(settings, setting).items():
            if signal not in _SIGNALS:
                yield (setting, signal), f"unknown signal; valid signals: {', '.join(_SIGNALS)}"
            elif setting != "eviction_soft_grace_period" and not _is_non_negative_quantity(
                text.removesuffix("%")
            ):
                yield (setting, signal), f"{text!r} is neither a quantity such as 500Mi nor a percentage"
            elif problem := eviction_threshold_error(text):
                yield (setting, signal), problem
    soft_signals = {signal for signal, text in settings.eviction_soft.items() if text not in ("0%", "100%")}
    for signal in soft_signals - settings.eviction_soft_grace_period.keys():
        yield (
            ("eviction_soft", signal),
            "a soft threshold needs a grace period; set eviction_soft_grace_period",
        )
    eviction_threshold = settings.eviction_hard.get("memory.available", "")
    if settings.memory_manager_policy == "Static" and eviction_threshold.endswith("%"):
        yield (
            ("eviction_hard", "memory.available"),
            "with memory_manager_policy: Static this must be a quantity, not a percentage",
        )


def eviction_threshold_error(text: str) -> str:
    """Return why an eviction threshold would evict the pods of an almost idle node. 100% turns it off."""
    percent = float(text[:-1]) if re.fullmatch(r"\d+(\.\d+)?%", text) else 0
    if not _MAX_FREE_PERCENT <= percent < 100:
        return ""
    return (
        f"pods would be evicted as soon as less than {text} is free; "
        f'to evict when {text} is used, write "{100 - percent:g}%"'
    )


def _message_without_location(error: ValueError, key: str = "") -> str:
    """Return the error message without its location, which is reported separately."""
    return str(error).partition(" - at `$")[0].removeprefix(f"{key}: ")


def _is_non_negative_quantity(text: str) -> bool:
    try:
        return quantity.parse(text) >= 0
    except ValueError:
        return False


def _validate_raw_config(settings: KubeletSettings) -> Problems:
    """Check the raw KubeletConfiguration fields in `config`."""
    for key, value in settings.config.items():
        setting = upstream.FIELDS.get(key, "")
        if key in MANAGED_FIELDS:
            yield ("config", key), "this is derived from the cluster's settings; remove it"
        elif setting in KubeletSettings.__struct_fields__:
            yield ("config", key), f"use the setting {setting} instead, next to config"
        else:
            yield from ((("config", key), text) for text in raw_field_errors(key, value, settings.config))


def raw_field_errors(key: str, value: object, others: Mapping[str, object]) -> Iterator[str]:
    """Yield why a field is invalid, unless it is valid together with one of the `others`."""
    errors = []
    for companion in ({}, *({name: other} for name, other in others.items())):
        try:
            upstream.read(companion | {key: value})
            return
        except ValueError as error:
            errors.append(_message_without_location(error, key))
    yield errors[0]
