"""All features, with their units in the order in which they depend on each other."""

from collections.abc import Callable, Iterator

from control_plane.lib.volume_copies import messages as volume_messages
from kubeforge.config import dns, monitoring, node_storage, upgrade
from kubeforge.inventory import api_listeners, dns_port, model, upstream
from kubeforge.inventory.features import network
from kubeforge.inventory.features.description import (
    MACHINES,
    MACHINES_AND_PODS,
    POD_NETWORK_CHECKS,
    Binding,
    Cleanup,
    Feature,
    Traffic,
    loopback_binding,
)

API_PORT, DNS_PORT, KUBELET_PORT, NODE_EXPORTER_PORT = 6443, dns.OWN_PORT, 10250, 9100
DNS_PORTS = (dns.STANDARD_PORT, DNS_PORT)
"""Firewalls open both, so that `dns.port` can change, and be rolled back, while DNS keeps working."""
ETCD_PORTS, CONTROLLER_PORTS = "2379-2380", "10257-10259"
_CONTROLLER_CHECKS: dict[str, upgrade.CheckName] = {
    "kube-controller-manager": "controllers",
    "kube-scheduler": "scheduling",
}


def _is_node(inventory: model.Inventory, machine: model.Machine) -> bool:
    return machine.is_node


def _is_control_plane(inventory: model.Inventory, machine: model.Machine) -> bool:
    return "control_plane" in machine.groups


def _on_control_plane_if(
    is_enabled: Callable[[model.Inventory], object],
) -> Callable[[model.Inventory, model.Machine], bool]:
    return lambda inventory, machine: _is_control_plane(inventory, machine) and bool(is_enabled(inventory))


def _binds_metrics_port(unit: str) -> Callable[[model.Inventory, model.Machine], list[Binding]]:
    def bindings(inventory: model.Inventory, machine: model.Machine) -> list[Binding]:
        flag = str(inventory.settings.component_flags.get(unit, {}).get("secure-port", ""))
        return [Binding(int(flag) if flag.isdecimal() else monitoring.DIRECT_PORTS[unit], f"{unit}.service")]

    return bindings


def _binds_loopback_port(unit: str) -> Callable[[model.Inventory, model.Machine], list[Binding]]:
    return lambda inventory, machine: loopback_binding(inventory, unit, monitoring.RELAYED_PORTS[unit])


def _dns_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    ports = dict.fromkeys((*DNS_PORTS, dns_port.choose(inventory, predates_setting=False)))
    protocols = tuple(f"{protocol} {port}" for port in ports for protocol in ("udp", "tcp"))
    yield Traffic("cluster DNS", MACHINES_AND_PODS, protocols)


def _dns_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    port = dns_port.choose(inventory, predates_setting=inventory.predates_dns_port)
    remedy = f"set dns.port: {dns.OWN_PORT}" if port == dns.STANDARD_PORT else ""
    yield Binding(port, "cluster-dns.service", machine.address, "tcp", remedy)
    yield Binding(port, "cluster-dns.service", machine.address, "udp", remedy)
    yield from _binds_loopback_port("cluster-dns")(inventory, machine)


def _kubelet_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    yield Binding(KUBELET_PORT, "kubelet.service")
    if not any("healthz" in name for name in (*machine.kubelet.config, *machine.kubelet.flags)):
        yield from loopback_binding(inventory, "kubelet", 10248)


def _api_server_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    port = inventory.settings.component_flags.get("kube-apiserver", {}).get("secure-port", API_PORT)
    yield Traffic(
        "API server",
        MACHINES_AND_PODS,
        (f"tcp {port}",),
        public=api_listeners.clients_bypass_load_balancers(inventory),
    )


def _haproxy_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    for address, port in api_listeners.haproxy_addresses(inventory, machine):
        yield Binding(port, "haproxy.service", address)


def _haproxy_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    ports = dict.fromkeys(f"tcp {api.port}" for api in inventory.api_endpoints)
    yield Traffic("API address", MACHINES_AND_PODS, tuple(ports), public=True)


def _controller_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    if inventory.settings.monitoring.enabled:
        yield Traffic("metrics of the controllers", MACHINES_AND_PODS, (f"tcp {CONTROLLER_PORTS}",))


def _may_delay_shutdown(inventory: model.Inventory, machine: model.Machine) -> bool:
    kubelet = machine.kubelet
    flags = {**inventory.settings.component_flags.get("kubelet", {}), **kubelet.flags}
    is_in_config = any(field.startswith("shutdownGracePeriod") for field in kubelet.config)
    return bool(kubelet.shutdown_grace_period or is_in_config or flags.keys() & {"config", "config-dir"})


_CONTROL_PLANE = (
    Feature(
        name="etcd",
        checks=("services", "stored-data"),
        runs=lambda inventory, machine: machine in inventory.etcd,
        role="etcd",
        units=("etcd",),
        traffic=lambda inventory: [Traffic("etcd", ("control",), (f"tcp {ETCD_PORTS}",))],
        bindings=lambda inventory, machine: [
            Binding(2379, "etcd.service", "127.0.0.1"),
            Binding(2379, "etcd.service", machine.address),
            Binding(2380, "etcd.service", machine.address),
            *loopback_binding(inventory, "etcd", monitoring.RELAYED_PORTS["kube-etcd"]),
        ],
        removable=False,
    ),
    Feature(
        name="kube-apiserver",
        checks=("services", "stored-data", "new-tokens"),
        runs=_is_control_plane,
        role="kube_apiserver",
        units=("kube-apiserver",),
        traffic=_api_server_traffic,
        bindings=lambda inventory, machine: [
            Binding(
                API_PORT,
                "kube-apiserver.service",
                machine.address if api_listeners.api_server_binds_own_address(inventory, machine) else "",
            )
        ],
        removable=False,
        cleanup=Cleanup(user="kube-apiserver"),
    ),
    Feature(
        name="haproxy",
        checks=("services", "api-address"),
        runs=lambda inventory, machine: machine in inventory.load_balancer,
        role="haproxy",
        units=("haproxy",),
        stops="with_roles",
        traffic=_haproxy_traffic,
        bindings=_haproxy_bindings,
        cleanup=Cleanup(
            files=("/etc/haproxy/haproxy.cfg", "/etc/haproxy/kubernetes-ca.crt"),
            paths=("/run/haproxy-master.sock", "/run/haproxy.pid", "/run/haproxy/admin.sock"),
            packages=("haproxy",),
            configuration="/etc/haproxy/haproxy.cfg",
        ),
    ),
    Feature(
        name="keepalived",
        checks=("services", "api-address"),
        runs=lambda inventory, machine: inventory.has_virtual_ip and machine in inventory.load_balancer,
        role="keepalived",
        units=("keepalived",),
        stops="with_roles",
        traffic=lambda inventory: [Traffic("api.vip", MACHINES, ("112",))],
        cleanup=Cleanup(
            files=(
                "/etc/keepalived/keepalived.conf",
                "/etc/kubeforge/address_guard.py",
                "/etc/kubeforge/address_guard.json",
            ),
            paths=("/run/kubeforge-vip.*",),
            packages=("keepalived",),
            configuration="/etc/keepalived/keepalived.conf",
        ),
    ),
    *(
        Feature(
            name=unit,
            checks=("services", check),
            runs=_is_control_plane,
            role=unit.replace("-", "_"),
            units=(unit,),
            bindings=_binds_metrics_port(unit),
            removable=False,
            cleanup=Cleanup(user=unit),
        )
        for unit, check in _CONTROLLER_CHECKS.items()
    ),
    Feature(
        name=monitoring.COMPANION,
        checks=("services",),
        runs=lambda inventory, machine: (
            "kube-controller-manager" in upstream.upstream_components(inventory, machine)
        ),
        role="kube_controller_manager",
        units=(monitoring.COMPANION,),
        bindings=lambda inventory, machine: loopback_binding(
            inventory, monitoring.COMPANION, monitoring.COMPANION_PORT
        ),
        stops="with_roles",
    ),
    Feature(
        name="cluster-dns",
        checks=("services", "pod-dns", "external-names"),
        runs=_on_control_plane_if(lambda inventory: inventory.settings.dns.provider == "kubeforge"),
        role="cluster_dns",
        units=("cluster-dns",),
        traffic=_dns_traffic,
        bindings=_dns_bindings,
        templates=("40-dns.yaml.j2", "41-coredns.yaml.j2"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/cluster-dns.conf",),
            paths=("/var/lib/kubeforge/cluster-dns",),
            user="cluster-dns",
        ),
    ),
    Feature(
        name="metrics-server",
        checks=("services", "aggregated-apis"),
        runs=_on_control_plane_if(lambda inventory: inventory.settings.metrics_server),
        role="metrics_server",
        units=("metrics-server",),
        traffic=lambda inventory: [
            Traffic("metrics API", MACHINES_AND_PODS, (f"tcp {monitoring.DIRECT_PORTS['metrics-server']}",))
        ],
        bindings=_binds_metrics_port("metrics-server"),
        templates=("70-metrics.yaml.j2",),
        cleanup=Cleanup(
            files=("/etc/kubernetes/metrics-server.conf", "/etc/kubernetes/pki/metrics-server.key"),
            paths=("/etc/kubernetes/pki/metrics-server.crt",),
            user="metrics-server",
        ),
    ),
    Feature(
        name="cloud-controller-manager",
        checks=("services",),
        runs=_on_control_plane_if(lambda inventory: inventory.cloud_provider),
        role="cloud_controller_manager",
        units=("cloud-controller-manager",),
        bindings=_binds_metrics_port("cloud-controller-manager"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/cloud-controller-manager.conf", "/etc/kubernetes/cloud.conf"),
            user="cloud-controller-manager",
        ),
    ),
    Feature(
        name="controller-metrics", checks=("services",), runs=_is_control_plane, traffic=_controller_traffic
    ),
    Feature(
        name="backup",
        checks=("backup-schedule", "last-backup"),
        runs=_on_control_plane_if(lambda inventory: inventory.settings.backup.schedule),
        role="cluster_backup",
        other_units=("cluster-backup.timer", "cluster-backup", "kubeforge-backup-proof"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/pki/backup-keys.vault", "/etc/kubernetes/pki/backup-store.json"),
            paths=("/var/lib/systemd/timers/stamp-cluster-backup.timer", "/var/lib/kubeforge/cluster-backup"),
        ),
    ),
    Feature(
        name="volume-store",
        checks=("volume-store",),
        runs=_on_control_plane_if(lambda inventory: inventory.settings.backup.volumes),
        role="volume_store",
        other_units=(
            "kubeforge-volume-store.socket",
            "kubeforge-volume-store",
            "kubeforge-volume-proof.timer",
            "kubeforge-volume-proof",
        ),
        traffic=lambda inventory: [Traffic("volume backups", MACHINES, (f"tcp {volume_messages.PORT}",))],
        bindings=lambda inventory, machine: [
            Binding(volume_messages.PORT, "kubeforge-volume-store.socket", machine.address)
        ],
    ),
    Feature(
        name="notifications",
        checks=("notifications", "last-notification"),
        runs=_on_control_plane_if(lambda inventory: inventory.settings.notifications.webhook_url),
        role="notifier",
        other_units=("kubeforge-notifier.timer", "kubeforge-notifier"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/notifier.json",),
            paths=("/var/lib/kubeforge/notifier",),
            command=("/opt/kubeforge/venv/bin/python3", "-Im", "control_plane.services.notifier", "--forget"),
        ),
    ),
)
_NODES = (
    Feature(
        name="python-services", checks=("services",), runs=_is_node, role="python_services", removable=False
    ),
    Feature(name="cni-plugins", checks=POD_NETWORK_CHECKS, runs=_is_node, role="cni", removable=False),
    Feature(
        name="containerd",
        checks=("services", "logs-and-exec", "containerd-settings"),
        runs=lambda inventory, machine: machine.is_node and not inventory.settings.container_runtime.endpoint,
        role="containerd",
        units=("containerd",),
        removable=False,
    ),
    Feature(
        name="kubelet",
        checks=("services", "kubelet-access", "logs-and-exec"),
        runs=_is_node,
        role="kubelet",
        units=("kubelet",),
        traffic=lambda inventory: [Traffic("kubelet", MACHINES_AND_PODS, (f"tcp {KUBELET_PORT}",))],
        bindings=_kubelet_bindings,
        removable=False,
    ),
    Feature(
        name="graceful-shutdown",
        checks=("graceful-shutdown",),
        runs=_may_delay_shutdown,
        cleanup=Cleanup(files=("/etc/systemd/logind.conf.d/zz-kubelet.conf",), readers=("systemd-logind",)),
    ),
    Feature(
        name="renewal",
        checks=("renewal-schedule", "last-renewal"),
        runs=_is_node,
        role="renewal",
        other_units=("kubeforge-renewal",),
        removable=False,
    ),
    *network.SERVICES,
    Feature(
        name="node-storage",
        checks=("services", "local-volumes"),
        runs=lambda inventory, machine: (
            machine.is_node
            and node_storage.is_enabled(inventory.settings.node_storage, inventory.settings.provider)
        ),
        role="node_storage",
        units=("node-storage",),
        bindings=_binds_loopback_port("node-storage"),
        templates=("64-group-snapshots.yaml.j2", "64-snapshots.yaml.j2", "65-node-storage.yaml.j2"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/node-storage.conf",),
            paths=(
                "/var/lib/kubelet/plugins_registry/node-storage.kubeforge.io-reg.sock",
                "/var/lib/kubelet/plugins/node-storage.kubeforge.io",
                "/var/lib/kubelet/plugins/kubernetes.io/csi/node-storage.kubeforge.io",
            ),
        ),
    ),
    Feature(
        name="volume-backup",
        checks=("volume-backup-schedule",),
        runs=lambda inventory, machine: machine.is_node and inventory.settings.backup.volumes,
        role="volume_backup",
        other_units=("kubeforge-volume-backup.timer", "kubeforge-volume-backup"),
        cleanup=Cleanup(
            paths=(
                "/opt/kubeforge/software/restic-*",
                "/run/kubeforge-volume-backup",
                "/var/cache/kubeforge-volume-backup",
                "/var/lib/systemd/timers/stamp-kubeforge-volume-backup.timer",
            ),
            packages=("restic",),
        ),
    ),
    Feature(
        name="csi-driver",
        checks=("csi-driver",),
        runs=lambda inventory, machine: (
            machine.is_node and inventory.cloud_provider not in ("", "metal") and inventory.settings.cloud.csi
        ),
        templates=("70-csi.yaml.j2",),
    ),
    network.GATEWAY,
    Feature(
        name="monitoring",
        checks=("services", "metrics-scraping"),
        runs=lambda inventory, machine: machine.is_node and inventory.settings.monitoring.enabled,
        role="metrics_relay",
        units=("metrics-relay",),
        traffic=lambda inventory: [
            Traffic(
                "monitoring", MACHINES_AND_PODS, (f"tcp {NODE_EXPORTER_PORT}", f"tcp {monitoring.RELAY_PORT}")
            )
        ],
        bindings=_binds_metrics_port("metrics-relay"),
        cleanup=Cleanup(files=("/etc/kubernetes/metrics-relay.conf",), user="metrics-relay"),
    ),
    Feature(
        name="logs",
        checks=("services",),
        health_depends_on_users=True,
        runs=lambda inventory, machine: machine.is_node and bool(inventory.settings.logs.store),
        role="log_shipper",
        units=("log-shipper",),
        bindings=_binds_loopback_port("log-shipper"),
        cleanup=Cleanup(
            files=("/etc/kubernetes/log-shipper.json", "/etc/kubernetes/log-shipper.conf"),
            paths=("/var/log/log-shipper",),
        ),
    ),
)
FEATURES = (
    Feature(
        name="base",
        checks=("firewall",),
        runs=lambda inventory, machine: True,
        role="base",
        other_units=("kubeforge-firewall",),
        removable=False,
    ),
    # Tunnels come first, because each of their packets passes the firewall's list.
    *network.TUNNELS,
    *_CONTROL_PLANE,
    *_NODES,
)


def features_on(inventory: model.Inventory, machine: model.Machine) -> list[Feature]:
    return [feature for feature in FEATURES if feature.runs(inventory, machine)]


STOPPED_IN_WAVES = tuple(
    feature for feature in FEATURES if feature.removable and feature.units and feature.stops != "with_roles"
)


def leaving_features(machine: model.Machine) -> list[Feature]:
    """Return the features that a machine still has, although the inventory has turned them off."""
    return [feature for feature in STOPPED_IN_WAVES if feature.name in machine.leaving_features]


def units_on(inventory: model.Inventory, machine: model.Machine) -> list[str]:
    """Return the units that have to run on a machine, in dependency order."""
    return [unit for feature in features_on(inventory, machine) for unit in feature.units]


def machines_with(inventory: model.Inventory, name: str) -> tuple[model.Machine, ...]:
    """Return the machines on which a feature runs."""
    (feature,) = (feature for feature in FEATURES if feature.name == name)
    return tuple(machine for machine in inventory.machines if feature.runs(inventory, machine))
