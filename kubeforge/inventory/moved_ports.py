"""Finds the flags and fields that move a port or path away from where an enabled feature expects it."""

import ipaddress
from collections.abc import Iterator

from kubeforge.config import fixed_locations, monitoring, schema
from kubeforge.inventory import clouds, model, source_locations
from kubeforge.inventory.features import network, table

_FLAGS = (*source_locations.SETTINGS, "component_flags")
_POD_LOGS, _AUDIT_LOGS = "/var/log/pods", "/var/log/kube-apiserver"
_SCRAPED_PORTS = (
    *((name, "secure-port", port) for name, port in monitoring.DIRECT_PORTS.items()),
    *(
        (name, "healthz-bind-address", monitoring.RELAYED_PORTS[name])
        for name in ("kube-network", "cluster-dns", "node-storage", "gateway", "log-shipper")
    ),
    ("gateway", "metrics-bind-address", monitoring.RELAYED_PORTS["gateway-haproxy"]),
    ("etcd", "listen-metrics-urls", monitoring.RELAYED_PORTS["kube-etcd"]),
    ("kube-proxy", "metrics-bind-address", monitoring.RELAYED_PORTS["kube-proxy"]),
    ("kube-proxy", "metrics-port", monitoring.RELAYED_PORTS["kube-proxy"]),
)
Problems = Iterator[tuple[source_locations.Keys, str]]


def find_errors(inventory: model.Inventory) -> Problems:
    yield from _overridden_settings(inventory.settings)
    yield from _moved_ports(inventory.settings)
    yield from _unshipped_logs(inventory)


def api_server_port_problem(inventory: model.Inventory) -> str:
    """Return why no client would find a new API server. In a running cluster, the rollout's checks notice."""
    settings = inventory.settings
    port = settings.component_flags.get("kube-apiserver", {}).get("secure-port")
    if inventory.load_balancer or clouds.is_cloud_provider(settings):
        if port not in (None, str(table.API_PORT)):
            return (
                f"load balancers connect to port {table.API_PORT}; remove kube-apiserver's flag secure-port"
            )
    elif not settings.api.host and port not in (None, str(settings.api.port)):
        return (
            f"kube-apiserver's flag secure-port is {port}, but clients use {settings.api.port}; set api.port"
        )
    return ""


def _overridden_settings(settings: schema.ClusterSettings) -> Problems:
    """Firewalls, backups and other components follow these settings, but not their flags."""
    for component, flag, setting, expected in (
        ("kube-apiserver", "service-node-port-range", "node_port_range", settings.node_port_range),
        ("kube-network", "vxlan-port", "network.vxlan_port", settings.network.vxlan_port),
        ("node-storage", "path", "node_storage.path", settings.node_storage.path),
        ("gateway", "http-bind-address", "gateway.http_port", settings.gateway.http_port),
        ("gateway", "https-bind-address", "gateway.https_port", settings.gateway.https_port),
    ):
        value = settings.component_flags.get(component, {}).get(flag, "").rpartition(":")[2]
        if value and value != str(expected):
            text = f"the rest of the cluster would still use {expected}; set {setting}: {value}"
            yield (*_FLAGS, component, flag), text


def _moved_ports(settings: schema.ClusterSettings) -> Problems:
    fields: dict[str, tuple[int, str]] = {}
    flags: dict[tuple[str, str], tuple[int, str]] = {}
    if settings.monitoring.enabled:
        reason = "monitoring scrapes it"
        flags |= {(component, flag): (port, reason) for component, flag, port in _SCRAPED_PORTS}
        fields["metricsBindAddress"] = flags["kube-proxy", "metrics-port"]
    if clouds.is_cloud_provider(settings):
        health = (network.PROXY_HEALTH_PORT, "the cloud's load balancers check it")
        flags |= {("kube-proxy", flag): health for flag in ("healthz-bind-address", "healthz-port")}
        fields["healthzBindAddress"] = health
    values: list[tuple[source_locations.Keys, object, tuple[int, str]]] = [
        ((*_FLAGS, component, flag), settings.component_flags.get(component, {}).get(flag), expected)
        for (component, flag), expected in flags.items()
    ]
    values += [
        ((*source_locations.SETTINGS, "proxy_config", field), settings.proxy_config.get(field), expected)
        for field, expected in fields.items()
    ]
    for keys, value, (port, reason) in values:
        # kube-proxy adds its default port to a bare address.
        if (
            value is not None
            and not _is_address(str(value))
            and not fixed_locations.has_port(str(value), port)
        ):
            yield keys, f"this must keep port {port}, because {reason}"


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _unshipped_logs(inventory: model.Inventory) -> Problems:
    settings = inventory.settings
    if not settings.logs.store:
        return
    shipper = settings.component_flags.get("log-shipper", {})
    pod_logs = shipper.get("logs-dir", _POD_LOGS).rstrip("/")
    for machine in inventory.cluster:
        if (written := str(machine.kubelet.config.get("podLogsDir", _POD_LOGS)).rstrip("/")) != pod_logs:
            text = (
                f"the kubelet of {machine.name} writes pods' logs to {written}, but they are shipped from "
                f"{pod_logs}; its podLogsDir and log-shipper's flag logs-dir must be the same"
            )
            yield (*source_locations.SETTINGS, "logs", "store"), text
            break
    audit_log = settings.component_flags.get("kube-apiserver", {}).get("audit-log-path", "")
    shipped = f"{shipper.get('audit-dir', _AUDIT_LOGS).rstrip('/')}/audit.log"
    if settings.logs.audit and audit_log and audit_log != shipped:
        text = f"logs.audit ships only {shipped}; remove this flag, or turn logs.audit off"
        yield (*_FLAGS, "kube-apiserver", "audit-log-path"), text
