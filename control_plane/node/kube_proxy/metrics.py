"""kube-proxy's own metrics, by upstream's names. Source: k8s.io/kubernetes/pkg/proxy/metrics."""

from prometheus_client import Counter, Gauge, Histogram

from control_plane.lib.metrics.histogram import exponential_buckets

_SYNC_BUCKETS = exponential_buckets(0.001, 2, 15)
#: The label ``ip_family``, by the name of the nftables family.
IP_FAMILIES = {"ip": "IPv4", "ip6": "IPv6"}

SYNC_SECONDS = Histogram(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "SyncProxyRules latency in seconds",
    ["ip_family"],
    buckets=_SYNC_BUCKETS,
)
_RESTORE_FAILURES = Counter(
    "kubeproxy_sync_proxy_rules_iptables_restore_failures",
    "Cumulative proxy iptables restore failures",
    ["ip_family"],
)
#: By mode.
SYNC_FAILURES = {
    "nftables": Counter(
        "kubeproxy_sync_proxy_rules_nftables_sync_failures", "Number of failed nftables syncs", ["ip_family"]
    ),
    "iptables": _RESTORE_FAILURES,
    "ipvs": _RESTORE_FAILURES,
}
LAST_SYNC = Gauge(
    "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
    "The last time proxy rules were synced",
    ["ip_family"],
)
PROGRAMMING_SECONDS = Histogram(
    "kubeproxy_network_programming_duration_seconds",
    "In Cluster Network Programming Latency in seconds",
    ["ip_family"],
    buckets=(0.25, 0.5, *range(1, 60), *range(60, 120, 5), *range(120, 301, 30)),
)
NO_LOCAL_ENDPOINTS = Gauge(
    "kubeproxy_sync_proxy_rules_no_local_endpoints_total",
    "Number of service ports with a Local traffic policy and no endpoints",
    ["traffic_policy", "ip_family"],
)
LAST_QUEUED = Gauge(
    "kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds",
    "The last time a sync of proxy rules was queued",
    ["ip_family"],
)
FULL_SYNC_SECONDS = Histogram(
    "kubeproxy_sync_full_proxy_rules_duration_seconds",
    "Duration of syncs of all Services",
    ["ip_family"],
    buckets=_SYNC_BUCKETS,
)
PARTIAL_SYNC_SECONDS = Histogram(
    "kubeproxy_sync_partial_proxy_rules_duration_seconds",
    "Duration of syncs of changed Services",
    ["ip_family"],
    buckets=_SYNC_BUCKETS,
)
SERVICE_CHANGES = Counter("kubeproxy_sync_proxy_rules_service_changes", "Changes of Services")
ENDPOINT_CHANGES = Counter("kubeproxy_sync_proxy_rules_endpoint_changes", "Changes of EndpointSlices")
#: By path.
HEALTH_RESPONSES = {
    f"/{name}": Counter(f"kubeproxy_proxy_{name}", f"Responses to /{name} by status", ["code"])
    for name in ("healthz", "livez")
}
CONNTRACK_SECONDS = Histogram(
    "kubeproxy_conntrack_reconciler_sync_duration_seconds",
    "Duration of stale UDP flow cleanups",
    ["ip_family"],
    buckets=_SYNC_BUCKETS,
)
