"""The kubelet's metrics, by upstream's names, help texts and buckets.

Source: kubernetes pkg/kubelet/metrics/metrics.go, pkg/volume/util/metrics.go,
k8s.io/client-go/util/certificate (certificate_manager's gauges).
"""

import contextlib
import functools
import re
import time
from collections.abc import Iterator
from typing import Final

from prometheus_client import Counter, Gauge, Histogram

from control_plane.lib.grpc.status import Code, RpcError


def _exponential_buckets(start: float, factor: float, count: int) -> tuple[float, ...]:
    return tuple(start * factor**step for step in range(count))


_START_BUCKETS: Final = (
    *(0.5, 1, 2, 3, 4, 5, 6, 8, 10, 20, 30, 45, 60, 120, 180, 240, 300, 360, 480, 600),
    *(900, 1200, 1800, 2700, 3600),
)

NODE_NAME: Final = Gauge("kubelet_node_name", "The node's name. The count is always 1.", ["node"])
SHUTDOWN_TIMES: Final = {
    f"{edge}Time": Gauge(
        f"kubelet_graceful_shutdown_{edge}_time_seconds",
        f"Last graceful shutdown {edge} time since unix epoch in seconds",
    )
    for edge in ("start", "end")
}
RUNNING_PODS: Final = Gauge("kubelet_running_pods", "Number of pods that have a running pod sandbox")
RUNNING_CONTAINERS: Final = Gauge(
    "kubelet_running_containers", "Number of containers currently running", ["container_state"]
)
TERMINATED_CONTAINERS: Final = Counter(
    "kubelet_terminated_containers",
    "Cumulative number of container terminations.",
    ["container_type", "exit_code", "reason"],
)
EVICTIONS: Final = Gauge(
    "kubelet_evictions", "Cumulative number of pod evictions by eviction signal", ["eviction_signal"]
)
PREEMPTIONS: Final = Counter(
    "kubelet_preemptions",
    "Cumulative number of pod preemptions by preemption resource",
    ["preemption_signal"],
)
_ADMISSION_REJECTIONS: Final = Counter(
    "kubelet_admission_rejections", "Cumulative number pod admission rejections by the Kubelet.", ["reason"]
)
LOG_BYTES: Final = Gauge(
    "kubelet_container_log_filesystem_used_bytes",
    "Bytes used by the container's logs on the filesystem.",
    ["uid", "namespace", "pod", "container"],
)
IMAGES_COLLECTED: Final = Counter(
    "kubelet_image_garbage_collected",
    "Total number of images garbage collected by the kubelet, whether through disk usage or image age.",
    ["reason"],
)
PROVIDER_ERRORS: Final = Gauge(
    "kubelet_credential_provider_plugin_errors",
    "Number of errors from credential provider plugin",
    ["plugin_name"],
)
PROVIDER_DURATION: Final = Histogram(
    "kubelet_credential_provider_plugin_duration",
    "Duration of execution in seconds for credential provider plugin",
    ["plugin_name"],
)
DEVICE_REGISTRATIONS: Final = Counter(
    "kubelet_device_plugin_registration",
    "Cumulative number of device plugin registrations. Broken down by resource name.",
    ["resource_name"],
)
DEVICE_ALLOCATION: Final = Histogram(
    "kubelet_device_plugin_alloc_duration_seconds",
    "Duration in seconds to serve a device plugin Allocation request. Broken down by resource name.",
    ["resource_name"],
)
_CLAIM_BUCKETS: Final = _exponential_buckets(0.1, 400 ** (1 / 14), 15)
CLAIMS: Final = Gauge(
    "dra_resource_claims_in_use",
    "The number of ResourceClaims that are currently in use on the node, by driver name (driver_name label "
    "value) and across all drivers (special value <any> for driver_name). Note that the sum of all by-driver "
    "counts is not the total number of in-use ResourceClaims because the same ResourceClaim might use "
    "devices from different drivers. Instead, use the count for the <any> driver_name.",
    ["driver_name"],
)
CLAIM_CALLS: Final = Histogram(
    "dra_grpc_operations_duration_seconds",
    "Duration in seconds of the DRA gRPC operations",
    ["driver_name", "method_name", "grpc_status_code"],
    buckets=_CLAIM_BUCKETS,
)
_CLAIM_OPERATIONS: Final = Histogram(
    "dra_operations_duration_seconds",
    "Latency histogram in seconds for the duration of handling all ResourceClaims referenced by a pod when "
    "the pod starts or stops. Identified by the name of the operation (PrepareResources or "
    "UnprepareResources) and separated by the success of the operation. The number of failed operations is "
    "provided through the histogram's overall count.",
    ["operation_name", "is_error"],
    buckets=_CLAIM_BUCKETS,
)
POD_START: Final = Histogram(
    "kubelet_pod_start_duration_seconds",
    "Duration in seconds from kubelet seeing a pod for the first time to the pod starting to run",
    buckets=_START_BUCKETS,
)
POD_WORKER: Final = Histogram(
    "kubelet_pod_worker_duration_seconds",
    "Duration in seconds to sync a single pod. Broken down by operation type: create, update, or sync",
    ["operation_type"],
)
CGROUPS: Final = Histogram(
    "kubelet_cgroup_manager_duration_seconds",
    "Duration in seconds for cgroup manager operations. Broken down by method.",
    ["operation_type"],
)
RELIST: Final = Histogram(
    "kubelet_pleg_relist_duration_seconds", "Duration in seconds for relisting pods in PLEG."
)
RELIST_INTERVAL: Final = Histogram(
    "kubelet_pleg_relist_interval_seconds", "Interval in seconds between relisting in PLEG."
)
RELISTED: Final = Gauge(
    "kubelet_pleg_last_seen_seconds", "Timestamp in seconds when PLEG was last seen active."
)
CLIENT_TTL: Final = Gauge(
    "kubelet_certificate_manager_client_ttl_seconds",
    "Gauge of the TTL (time-to-live) of the Kubelet's client certificate. The value is in seconds until "
    "certificate expiry (negative if already expired). If client certificate is invalid or unused, the value "
    "will be +INF.",
)
SERVER_TTL: Final = Gauge(
    "kubelet_certificate_manager_server_ttl_seconds",
    "Gauge of the shortest TTL (time-to-live) of the Kubelet's serving certificate. The value is in seconds "
    "until certificate expiry (negative if already expired). If serving certificate is invalid or unused, "
    "the value will be +INF.",
)
CLIENT_RENEW_ERRORS: Final = Gauge(
    "kubelet_certificate_manager_client_expiration_renew_errors",
    "Counter of certificate renewal errors.",
)
SERVER_RENEW_ERRORS: Final = Gauge(
    "kubelet_server_expiration_renew_errors", "Counter of certificate renewal errors."
)
VOLUMES: Final = Gauge(
    "volume_manager_total_volumes", "Number of volumes in Volume Manager", ["plugin_name", "state"]
)
STORAGE: Final = Histogram(
    "storage_operation_duration_seconds",
    "Storage operation duration",
    ["migrated", "operation_name", "status", "volume_plugin"],
    buckets=(0.1, 0.25, 0.5, 1, 2.5, 5, 10, 15, 25, 50, 120, 300, 600),
)
_OPERATIONS: Final = Counter(
    "kubelet_runtime_operations",
    "Cumulative number of runtime operations by operation type.",
    ["operation_type"],
)
_OPERATION_ERRORS: Final = Counter(
    "kubelet_runtime_operations_errors",
    "Cumulative number of runtime operation errors by operation type.",
    ["operation_type"],
)
_OPERATION_SECONDS: Final = Histogram(
    "kubelet_runtime_operations_duration_seconds",
    "Duration in seconds of runtime operations. Broken down by operation type.",
    ["operation_type"],
    buckets=_exponential_buckets(0.005, 2.5, 14),
)

POD_EVENTS_DROPPED: Final = Counter(
    "kubelet_pod_watch_events_dropped", "Cumulative number of pod watch events dropped."
)
_BROKEN_DOWN: Final = "Broken down by server api version and status code."
_POD_REQUEST_LABELS: Final = ("server_api_version", "status_code")
_POD_REQUESTS: Final = Counter(
    "kubelet_pod_requests",
    f"Cumulative number of requests to the PodsAPI endpoint. {_BROKEN_DOWN}",
    _POD_REQUEST_LABELS,
)
_POD_REQUESTS_BY_METHOD: Final = {
    method: Counter(
        f"kubelet_pod_requests_{verb.lower()}",
        f"Number of requests to the PodsAPI {verb} endpoint. {_BROKEN_DOWN}",
        _POD_REQUEST_LABELS,
    )
    for method, verb in (("ListPods", "List"), ("GetPod", "Get"), ("WatchPods", "Watch"))
}


def record_admission_rejection(reason: str) -> None:
    """Counts a rejected pod. Other resources share one label, because their names are unbounded."""
    if reason.startswith("OutOf") and reason[5:] not in ("cpu", "memory", "ephemeral-storage", "pods"):
        reason = "OutOfExtendedResources"
    _ADMISSION_REJECTIONS.labels(reason).inc()


@functools.cache
def operation_type(procedure: str) -> str:
    """Converts an RPC name to upstream's label, such as ``RunPodSandbox`` to ``run_podsandbox``."""
    snake_name = re.sub(r"(?<!^)([A-Z])", r"_\1", procedure).lower()
    return snake_name.replace("pod_sandbox", "podsandbox").removesuffix("_resources")


@contextlib.contextmanager
def measure_runtime_operation(procedure: str) -> Iterator[None]:
    """Measures a CRI call."""
    operation = operation_type(procedure)
    _OPERATIONS.labels(operation).inc()
    start_time = time.perf_counter()
    try:
        yield
    except Exception:
        _OPERATION_ERRORS.labels(operation).inc()
        raise
    finally:
        _OPERATION_SECONDS.labels(operation).observe(time.perf_counter() - start_time)


@contextlib.contextmanager
def record_pods_api_request(version: str, method: str) -> Iterator[None]:
    """Records a Pods API request when it finishes."""
    code = "Canceled"
    try:
        yield
        code = "OK"
    except RpcError as error:
        code = error.code.go_name
        raise
    except Exception:
        code = Code.UNKNOWN.go_name
        raise
    finally:
        for counter in (_POD_REQUESTS, _POD_REQUESTS_BY_METHOD[method]):
            counter.labels(version, code).inc()


@contextlib.contextmanager
def measure_dra_operation(name: str) -> Iterator[None]:
    """Measures preparing or unpreparing a pod's ResourceClaims."""
    start_time, failed_label = time.perf_counter(), "true"
    try:
        yield
        failed_label = "false"
    finally:
        _CLAIM_OPERATIONS.labels(name, failed_label).observe(time.perf_counter() - start_time)


@contextlib.contextmanager
def measure_storage_operation(name: str, plugin: str) -> Iterator[None]:
    """Measures a volume mount or unmount."""
    start_time, status = time.perf_counter(), "success"
    try:
        yield
    except Exception:
        status = "fail-unknown"
        raise
    finally:
        STORAGE.labels("false", name, status, plugin).observe(time.perf_counter() - start_time)
