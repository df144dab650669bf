"""Scraping by Prometheus: the key `monitoring`."""

import msgspec

RELAY_PORT = 10269
#: The ports of components that authenticate clients themselves, by Prometheus job.
DIRECT_PORTS = {
    "kube-controller-manager": 10257,
    "cloud-controller-manager": 10258,
    "kube-scheduler": 10259,
    "metrics-server": 4443,
    "metrics-relay": RELAY_PORT,
}
#: The loopback ports of components that are scraped through metrics-relay.
RELAYED_PORTS = {
    "kube-etcd": 2381,
    "kube-proxy": 10249,
    "kube-network": 10261,
    "cluster-dns": 10262,
    "node-storage": 10263,
    "gateway-haproxy": 10264,
    "gateway": 10265,
    "log-shipper": 10268,
}
#: The service that runs next to upstream's controller manager. It is relayed only in clusters that have it.
COMPANION, COMPANION_PORT = "companion-controllers", 10266


class MonitoringSettings(msgspec.Struct, frozen=True, kw_only=True):
    """With `enabled`, every component on the nodes has an authenticated metrics endpoint and a Service."""

    enabled: bool = False
    """Lets Prometheus discover and [scrape the components](metrics.md#scraping-with-prometheus) with a
    token."""
