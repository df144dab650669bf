"""The schema and validation of KubeletConfiguration (kubelet.config.k8s.io/v1beta1).

The kubelet decodes its file with it, and ``kubeforge`` validates an inventory before it changes a machine.
Unknown keys are rejected with the closest valid name. Keys of unimplemented features must have their default
value.

Source: k8s.io/kubelet/config/v1beta1/types.go, kubernetes pkg/kubelet/apis/config/v1beta1/defaults.go.
"""

import math
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal

import msgspec

from control_plane.api import nulls, suggestions
from control_plane.component_base.feature_gates import Gates
from control_plane.lib.duration import parse_duration

API_VERSION: Final = "kubelet.config.k8s.io/v1beta1"


class Duration(float):
    """Seconds, written as Go durations."""


type PullPolicy = Literal[
    "NeverVerify", "NeverVerifyPreloadedImages", "NeverVerifyAllowlistedImages", "AlwaysVerify"
]


class X509(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Client certificate authentication for the kubelet API."""

    client_ca_file: str = msgspec.field(name="clientCAFile", default="")


class Webhook(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Bearer token authentication through TokenReviews."""

    enabled: bool = True
    cache_ttl: Duration = msgspec.field(name="cacheTTL", default=Duration(120))


class Anonymous(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Whether the kubelet API accepts anonymous requests."""

    enabled: bool = False


class Authentication(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """How requests to the kubelet API are authenticated."""

    x509: X509 = X509()
    webhook: Webhook = Webhook()
    anonymous: Anonymous = Anonymous()


class AuthorizationWebhook(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """How long SubjectAccessReview results are cached."""

    cache_authorized_ttl: Duration = msgspec.field(name="cacheAuthorizedTTL", default=Duration(300))
    cache_unauthorized_ttl: Duration = msgspec.field(name="cacheUnauthorizedTTL", default=Duration(30))


class Authorization(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """How requests to the kubelet API are authorized."""

    mode: str = "Webhook"
    webhook: AuthorizationWebhook = AuthorizationWebhook()


class MemorySwap(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Whether containers may use swap."""

    swap_behavior: Literal["", "NoSwap", "LimitedSwap"] = ""


class UserNamespaces(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The number of UIDs and GIDs to map for each pod with a user namespace."""

    ids_per_pod: int = msgspec.field(name="idsPerPod", default=65536)


class CrashLoopBackOff(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The maximum restart delay of a crashing container."""

    max_container_restart_period: Duration = Duration(300)


class MemoryReservation(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Memory on one NUMA node that is reserved for the system."""

    numa_node: int
    limits: dict[str, str]


class ShutdownPeriod(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The shutdown grace period for pods from this priority up to the next listed one."""

    priority: int
    shutdown_grace_period_seconds: int


class Logging(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """Log settings. ``flushFrequency`` and ``options`` have no effect, because logs are unbuffered."""

    format: Literal["", "text", "json"] = ""
    verbosity: int = 0
    flush_frequency: Any = 0
    options: dict[str, Any] = {}


class Tracing(msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True):
    """The OTLP endpoint, and the sampling rate for spans without a parent."""

    endpoint: str = "localhost:4317"
    sampling_rate_per_million: int = 0


type Enforcement = Literal[
    "none",
    "pods",
    "system-reserved",
    "kube-reserved",
    "system-reserved-compressible",
    "kube-reserved-compressible",
]


class KubeletConfiguration(
    msgspec.Struct, frozen=True, rename="camel", forbid_unknown_fields=True, kw_only=True
):
    """The kubelet's settings, with upstream's defaults. Durations are in seconds."""

    api_version: str = API_VERSION
    kind: str = "KubeletConfiguration"
    enable_server: bool = True
    static_pod_path: str = ""
    static_pod_url: str = msgspec.field(name="staticPodURL", default="")
    static_pod_url_header: dict[str, tuple[str, ...]] = msgspec.field(name="staticPodURLHeader", default={})
    sync_frequency: Duration = Duration(60)
    file_check_frequency: Duration = Duration(20)
    http_check_frequency: Duration = msgspec.field(name="httpCheckFrequency", default=Duration(20))
    address: str = "0.0.0.0"
    port: int = 10250
    read_only_port: int = 0
    tls_cert_file: str = ""
    tls_private_key_file: str = ""
    tls_cipher_suites: tuple[str, ...] = ()
    tls_min_version: str = "VersionTLS12"
    rotate_certificates: bool = False
    server_tls_bootstrap: bool = msgspec.field(name="serverTLSBootstrap", default=False)
    authentication: Authentication = Authentication()
    authorization: Authorization = Authorization()
    registry_pull_qps: int = msgspec.field(name="registryPullQPS", default=5)
    registry_burst: int = 10
    event_record_qps: int = msgspec.field(name="eventRecordQPS", default=50)
    event_burst: int = 100
    enable_debugging_handlers: bool = True
    healthz_port: int = 10248
    healthz_bind_address: str = "127.0.0.1"
    cluster_domain: str = ""
    cluster_dns: tuple[str, ...] = msgspec.field(name="clusterDNS", default=())
    streaming_connection_idle_timeout: Duration = Duration(4 * 3600)
    node_status_update_frequency: Duration = Duration(10)
    node_status_report_frequency: Duration = Duration(300)
    node_lease_duration_seconds: int = 40
    image_pull_credentials_verification_policy: PullPolicy = "NeverVerifyPreloadedImages"
    preloaded_images_verification_allowlist: tuple[str, ...] = ()
    image_minimum_gc_age: Duration = msgspec.field(name="imageMinimumGCAge", default=Duration(120))
    image_maximum_gc_age: Duration = msgspec.field(name="imageMaximumGCAge", default=Duration(0))
    image_gc_high_threshold_percent: int = msgspec.field(name="imageGCHighThresholdPercent", default=85)
    image_gc_low_threshold_percent: int = msgspec.field(name="imageGCLowThresholdPercent", default=80)
    cgroups_per_qos: bool = msgspec.field(name="cgroupsPerQOS", default=True)
    cgroup_driver: str = "cgroupfs"
    cgroup_root: str = ""
    kubelet_cgroups: str = ""
    system_cgroups: str = ""
    runtime_request_timeout: Duration = Duration(120)
    max_pods: int = 110
    pods_per_core: int = 0
    pod_cidr: str = msgspec.field(name="podCIDR", default="")
    pod_pids_limit: int = -1
    resolv_conf: str = "/etc/resolv.conf"
    cpu_cfs_quota: bool = msgspec.field(name="cpuCFSQuota", default=True)
    cpu_cfs_quota_period: Duration = msgspec.field(name="cpuCFSQuotaPeriod", default=Duration(0.1))
    node_status_max_images: int = 50
    max_open_files: int = 1_000_000
    kube_api_qps: int = msgspec.field(name="kubeAPIQPS", default=50)
    kube_api_burst: int = msgspec.field(name="kubeAPIBurst", default=100)
    serialize_image_pulls: bool = True
    max_parallel_image_pulls: int = 0
    eviction_hard: dict[str, str] = msgspec.field(
        default_factory=lambda: {
            "memory.available": "100Mi",
            "nodefs.available": "10%",
            "nodefs.inodesFree": "5%",
            "imagefs.available": "15%",
            "imagefs.inodesFree": "5%",
        }
    )
    eviction_soft: dict[str, str] = {}
    eviction_soft_grace_period: dict[str, str] = {}
    eviction_pressure_transition_period: Duration = Duration(300)
    eviction_max_pod_grace_period: int = 0
    eviction_minimum_reclaim: dict[str, str] = {}
    merge_default_eviction_settings: bool = False
    pod_logs_dir: str = "/var/log/pods"
    enable_controller_attach_detach: bool = True
    protect_kernel_defaults: bool = False
    fail_swap_on: bool = True
    memory_throttling_factor: float | None = None
    memory_reservation_policy: Literal["None", "TieredReservation"] = "None"
    memory_swap: MemorySwap = MemorySwap()
    user_namespaces: UserNamespaces = UserNamespaces()
    single_process_oom_kill: bool = msgspec.field(name="singleProcessOOMKill", default=False)
    container_log_max_size: str = "10Mi"
    container_log_max_files: int = 5
    container_log_max_workers: int = 1
    container_log_monitor_interval: Duration = Duration(10)
    system_reserved: dict[str, str] = {}
    kube_reserved: dict[str, str] = {}
    system_reserved_cgroup: str = ""
    kube_reserved_cgroup: str = ""
    enforce_node_allocatable: tuple[Enforcement, ...] = ("pods",)
    reserved_system_cpus: str = msgspec.field(name="reservedSystemCPUs", default="")
    reserved_memory: tuple[MemoryReservation, ...] = ()
    cpu_manager_policy: Literal["none", "static"] = "none"
    cpu_manager_policy_options: dict[str, str] = {}
    cpu_manager_reconcile_period: Duration = Duration(10)
    memory_manager_policy: Literal["None", "Static"] = "None"
    topology_manager_policy: Literal["none", "best-effort", "restricted", "single-numa-node"] = "none"
    topology_manager_scope: Literal["container", "pod"] = "container"
    topology_manager_policy_options: dict[str, str] = {}
    allowed_unsafe_sysctls: tuple[str, ...] = ()
    volume_stats_agg_period: Duration = Duration(60)
    seccomp_default: bool = False
    register_node: bool = True
    provider_id: str = msgspec.field(name="providerID", default="")
    register_with_taints: tuple[dict[str, Any], ...] = ()
    container_runtime_endpoint: str = "unix:///run/containerd/containerd.sock"
    image_service_endpoint: str = ""
    shutdown_grace_period: Duration = Duration(0)
    shutdown_grace_period_critical_pods: Duration = Duration(0)
    shutdown_grace_period_by_pod_priority: tuple[ShutdownPeriod, ...] = ()
    crash_loop_back_off: CrashLoopBackOff = CrashLoopBackOff()
    fail_cgroup_v1: bool = msgspec.field(name="failCgroupV1", default=False)
    logging: Logging = Logging()
    enable_system_log_handler: bool = True
    enable_system_log_query: bool = False
    enable_profiling_handler: bool = True
    enable_debug_flags_handler: bool = True
    enable_contention_profiling: bool = False
    make_iptables_util_chains: bool = msgspec.field(name="makeIPTablesUtilChains", default=True)
    hairpin_mode: str = "promiscuous-bridge"
    oom_score_adj: int = -999
    local_storage_capacity_isolation: bool = True
    iptables_masquerade_bit: int = 14
    iptables_drop_bit: int = 15
    volume_plugin_dir: str = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec/"
    content_type: str = "application/vnd.kubernetes.protobuf"
    config_map_and_secret_change_detection_strategy: Literal["Get", "Cache", "Watch"] = "Watch"
    kernel_memcg_notification: bool = False
    feature_gates: dict[str, bool] = {}
    tracing: Tracing | None = None


FIELDS: Final = {field.encode_name: field.name for field in msgspec.structs.fields(KubeletConfiguration)}

_DEFAULT_ONLY: Final[Mapping[str, tuple[Any, ...]]] = {
    "qosReserved": (None, {}),
    "showHiddenMetricsForVersion": ("",),
    "runOnce": (False,),
    "nodeStatusReportJitter": (None,),
    "podCIDR": (None, ""),
    "enableControllerAttachDetach": (None, True),
    "defaultPodSysctls": (None, {}),
    "tlsCurvePreferences": (None, []),
}
"""The supported values for keys of missing or partly implemented features."""

_RANGES: Final[Mapping[str, tuple[float, float]]] = {
    "containerLogMaxFiles": (2, math.inf),
    "containerLogMaxWorkers": (1, math.inf),
    "containerLogMonitorInterval": (3, math.inf),
    "cpuCFSQuotaPeriod": (0.001, 1),
    "healthzPort": (0, 65535),
    "imageGCHighThresholdPercent": (0, 100),
    "imageGCLowThresholdPercent": (0, 100),
    "imageMaximumGCAge": (0, math.inf),
    "imageMinimumGCAge": (0, math.inf),
    "maxParallelImagePulls": (0, math.inf),
    "maxPods": (0, math.inf),
    "nodeLeaseDurationSeconds": (1, math.inf),
    "nodeStatusMaxImages": (-1, math.inf),
    "oomScoreAdj": (-1000, 1000),
    "podsPerCore": (0, math.inf),
    "port": (1, 65535),
    "readOnlyPort": (0, 65535),
}
"""The minimum and maximum values. Durations are in seconds."""

_ZERO_MEANS_ZERO: Final = frozenset({"imageMaximumGCAge", "staticPodPath", "resolvConf"})
_NESTED: Final = frozenset({"authentication", "authorization", "webhook"})


def _decode_duration(target_type: type, value: Any) -> Any:
    if target_type is not Duration:
        raise NotImplementedError(target_type)
    if isinstance(value, str):
        return Duration(parse_duration(value))
    if isinstance(value, int):
        return Duration(value / 1e9)
    raise ValueError(f"expected a duration such as 10s, got {value!r}")


def _without_zero_values(document: Mapping[str, Any]) -> dict[str, Any]:
    """Upstream reads an empty duration or text as "take the default"."""
    return {
        key: _without_zero_values(value) if key in _NESTED and isinstance(value, Mapping) else value
        for key, value in document.items()
        if value not in ("0s", "") or key in _ZERO_MEANS_ZERO
    }


def read(document: Mapping[str, Any]) -> KubeletConfiguration:
    """Decodes and validates a configuration. Raises: ValueError with the key and cause."""
    cleaned_document = {}
    for key, value in document.items():
        if key in _DEFAULT_ONLY and value not in _DEFAULT_ONLY[key]:
            raise ValueError(f"{key}: {value!r} is not supported by KubeForge")
        if value is not None and (key in FIELDS or key not in _DEFAULT_ONLY):
            cleaned_document[key] = value
    cleaned_document = _without_zero_values(cleaned_document)
    known_keys = [*FIELDS, *_DEFAULT_ONLY]
    for key in cleaned_document:
        if key not in known_keys:
            suggestion = suggestions.closest_match(str(key), known_keys)
            hint = f" (did you mean {suggestion}?)" if suggestion else ""
            raise ValueError(f"unknown field {key!r}{hint}")
    if "nodeStatusUpdateFrequency" in cleaned_document:
        cleaned_document.setdefault(
            "nodeStatusReportFrequency", cleaned_document["nodeStatusUpdateFrequency"]
        )
    cleaned_document = nulls.drop_null_fields(cleaned_document, KubeletConfiguration)
    config = msgspec.convert(cleaned_document, KubeletConfiguration, dec_hook=_decode_duration)
    if config.max_parallel_image_pulls > 1 and "serializeImagePulls" not in cleaned_document:
        config = msgspec.structs.replace(config, serialize_image_pulls=False)
    _check_numeric_ranges(config)
    _check_graceful_shutdown(config)
    _check_enforce_node_allocatable(config)
    if 0 < config.image_maximum_gc_age <= config.image_minimum_gc_age:
        raise ValueError("imageMaximumGCAge must be greater than imageMinimumGCAge")
    factor = config.memory_throttling_factor
    if factor is not None and not 0 < factor <= 1:
        raise ValueError(f"memoryThrottlingFactor: {factor} must be greater than 0, and 1 at most")
    if not config.pod_logs_dir.startswith("/") or not config.pod_logs_dir.isascii():
        raise ValueError(f"podLogsDir: {config.pod_logs_dir!r} must be an absolute path of ASCII characters")
    if config.merge_default_eviction_settings:
        merged_thresholds = KubeletConfiguration().eviction_hard | config.eviction_hard
        config = msgspec.structs.replace(config, eviction_hard=merged_thresholds)
    rate = config.tracing.sampling_rate_per_million if config.tracing else 0
    if not 0 <= rate <= 1_000_000:
        raise ValueError(f"tracing.samplingRatePerMillion: {rate} must be between 0 and 1000000")
    ids = config.user_namespaces.ids_per_pod
    if ids % 65536 or not 0 < ids < 1 << 32:
        raise ValueError(f"userNamespaces.idsPerPod: {ids} must be a multiple of 65536 below 4294967296")
    list(feature_gate_warnings(config))
    return config


def _check_enforce_node_allocatable(config: KubeletConfiguration) -> None:
    """Validates ``enforceNodeAllocatable``.

    Raises: ValueError.
    """
    enforced_levels = config.enforce_node_allocatable
    if "none" in enforced_levels and len(enforced_levels) > 1:
        text = 'may not contain additional enforcements when "none" is specified'
        raise ValueError(f"enforceNodeAllocatable {text}")
    if enforced_levels not in ((), ("none",)) and not config.cgroups_per_qos:
        raise ValueError("enforceNodeAllocatable is not supported unless cgroupsPerQOS is set to true")
    for reservation_type, cgroup in (
        ("system", config.system_reserved_cgroup),
        ("kube", config.kube_reserved_cgroup),
    ):
        matches = [name for name in enforced_levels if name.startswith(reservation_type)]
        if len(matches) > 1:
            raise ValueError(f"enforceNodeAllocatable: {' and '.join(matches)} cannot be specified together")
        if matches and not cgroup:
            text = f"must be specified when {matches[0]!r} is contained in enforceNodeAllocatable"
            raise ValueError(f"{reservation_type}ReservedCgroup {text}")


def feature_gate_warnings(config: KubeletConfiguration) -> Iterator[str]:
    """Yields notes on feature gates without effect. Raises: ValueError for an unsupported feature."""
    try:
        yield from Gates().no_effect_warnings(
            {gate: str(is_enabled).lower() for gate, is_enabled in config.feature_gates.items()}
        )
    except ValueError as error:
        raise ValueError(f"featureGates: {error}") from error


def _check_numeric_ranges(config: KubeletConfiguration) -> None:
    """Checks that numbers and durations are in range.

    Raises: ValueError.
    """
    for key, (minimum, maximum) in _RANGES.items():
        value = getattr(config, FIELDS[key])
        if not minimum <= value <= maximum:
            limits = (
                f"{minimum:g} or greater" if maximum == math.inf else f"between {minimum:g} and {maximum:g}"
            )
            raise ValueError(f"{key}: {value:g} must be {limits}")
    restart = config.crash_loop_back_off.max_container_restart_period
    if not 1 <= restart <= 300:
        raise ValueError(f"crashLoopBackOff.maxContainerRestartPeriod: {restart:g} must be between 1 and 300")
    if config.image_gc_low_threshold_percent >= config.image_gc_high_threshold_percent:
        raise ValueError("imageGCLowThresholdPercent must be less than imageGCHighThresholdPercent")
    if config.serialize_image_pulls and config.max_parallel_image_pulls > 1:
        raise ValueError("maxParallelImagePulls cannot be larger than 1 unless serializeImagePulls is false")


def _check_graceful_shutdown(config: KubeletConfiguration) -> None:
    """Validates the graceful node shutdown settings.

    Raises: ValueError.
    """
    total, critical_period = config.shutdown_grace_period, config.shutdown_grace_period_critical_pods
    if critical_period > total:
        raise ValueError("shutdownGracePeriodCriticalPods must be <= shutdownGracePeriod")
    for name, period in (
        ("shutdownGracePeriod", total),
        ("shutdownGracePeriodCriticalPods", critical_period),
    ):
        if 0 < period < 1:
            raise ValueError(f"{name} must be either zero or otherwise >= 1 sec")
    if total and config.shutdown_grace_period_by_pod_priority:
        text = "Cannot specify both shutdownGracePeriodByPodPriority and shutdownGracePeriod at the same time"
        raise ValueError(text)
