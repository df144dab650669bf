"""The features of the pod network, Services and ingress."""

from collections.abc import Iterator

from kubeforge.config import bgp, monitoring, network_plugins
from kubeforge.inventory import clouds, model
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

PROXY_HEALTH_PORT = 10256
_PLUGIN_CLEANUP = {
    "flannel": Cleanup(
        paths=("/run/flannel", "/opt/cni/bin/flannel", "/var/lib/cni/flannel", "/var/lib/cni/*/cbr0*"),
        links=("flannel-wg", "flannel-wg-v6", "flannel.ipip"),
        tables=("ip flannel-ipv4", "ip6 flannel-ipv6"),
        chains=("FLANNEL-",),
    ),
    "calico": Cleanup(
        paths=(
            *("/etc/cni/net.d/calico-kubeconfig", "/etc/cni/net.d/calico-tls", "/opt/cni/bin/calico"),
            *(
                "/opt/cni/bin/calico-ipam",
                "/opt/cni/bin/flannel",  # Calico installs this one too.
                "/var/lib/calico",
                "/var/log/calico",
                "/run/calico",
                "/run/nodeagent",
            ),
            "/var/lib/cni/results/k8s-pod-network-*",
        ),
        links=("vxlan-v6.calico", "wireguard.cali", "wg-v6.cali", "bpfin.cali"),
        tables=("ip calico", "ip6 calico", "arp calico-arp"),
        chains=("cali-", "cali40", "cali60", "cali4t", "cali6t"),
    ),
    "cilium": Cleanup(
        paths=(
            "/opt/cni/bin/cilium-cni",
            "/run/cilium",
            "/sys/fs/bpf/cilium",
            "/var/lib/cni/results/cilium-*",
        ),
        links=("cilium_geneve", "cilium_wg0"),
        chains=("CILIUM_", "OLD_CILIUM_", "cilium_"),
    ),
}


_BUILT_IN_CLEANUP = Cleanup(
    paths=(
        "/etc/cni/net.d/10-kubeforge.conflist",
        "/opt/cni/bin/kubeforge-ipam",
        "/run/cni-ipam-state/kubeforge",
        "/run/kube-network/known-pods",
        "/var/lib/cni/kubeforge-chained-plugins.json",
        "/var/lib/cni/networks/kubeforge",
        "/var/lib/cni/results/kubeforge-*",
    ),
    links=("cni0", "kubeforge.1"),
    tables=("inet kubeforge-network", "inet kubeforge-policy"),
)


def plugin_cleanup(name: str) -> Cleanup:
    """Return what a CNI plugin leaves on a node."""
    if name == network_plugins.BUILT_IN:
        return _BUILT_IN_CLEANUP
    plugin, cleanup = network_plugins.PLUGINS[name], _PLUGIN_CLEANUP[name]
    return Cleanup(
        paths=(f"/etc/cni/net.d/{plugin.conflist}", *cleanup.paths),
        links=(*plugin.links, *cleanup.links),
        tables=cleanup.tables,
        chains=cleanup.chains,
    )


def coexisting_plugin(inventory: model.Inventory) -> str:
    """Return the plugin that some nodes may run instead of the inventory's, during a change of the plugin."""
    return inventory.coexisting_values(network_plugins.SETTING).get(network_plugins.SETTING, "")


def plugin_addons_in_use(inventory: model.Inventory) -> set[str]:
    """Return the add-ons that must not be uninstalled, although a change of the plugin does not list them."""
    return {inventory.settings.network.plugin, coexisting_plugin(inventory)} & network_plugins.PLUGINS.keys()


def _coexisting_plugin_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    settings = network_plugins.with_plugin(inventory.settings, coexisting_plugin(inventory))
    open_protocols = network_plugins.node_traffic(inventory.settings)
    protocols = tuple(text for text in network_plugins.node_traffic(settings) if text not in open_protocols)
    yield Traffic(f"network.plugin {settings.network.plugin}", MACHINES, protocols)


def _migration_cleanup() -> Cleanup:
    """Return what `down` removes in the middle of a change, when a node may have any of the plugins."""
    cleanups = [plugin_cleanup(name) for name in network_plugins.INTERCHANGEABLE]
    return Cleanup(
        paths=tuple(path for cleanup in cleanups for path in cleanup.paths),
        links=("cni0-migration", *(link for cleanup in cleanups for link in cleanup.links)),
        tables=("inet kubeforge-migration", *(table for cleanup in cleanups for table in cleanup.tables)),
        chains=tuple(chain for cleanup in cleanups for chain in cleanup.chains),
    )


def _is_third_party(inventory: model.Inventory, machine: model.Machine) -> bool:
    return machine.is_node and network_plugins.is_third_party(inventory.settings)


def _pod_network_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    settings = inventory.settings
    is_third_party = network_plugins.is_third_party(settings)
    purpose = f"network.plugin {settings.network.plugin}" if is_third_party else "pod network"
    yield Traffic(purpose, MACHINES, network_plugins.node_traffic(settings))
    yield Traffic(purpose, MACHINES_AND_PODS, network_plugins.pod_traffic(settings))


def _plugin_feature(name: str) -> Feature:
    return Feature(
        name=name,
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: machine.is_node and inventory.settings.network.plugin == name,
        removable=False,
        cleanup=plugin_cleanup(name),
    )


def _proxy_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    settings = inventory.settings
    if settings.proxy_mode == "ipvs":
        # In this mode, the machine treats packets for Services as its own.
        ports = settings.node_port_range
        yield Traffic("NodePorts", MACHINES_AND_PODS, (f"tcp {ports}", f"udp {ports}"))
        for network in ",".join(map(str, inventory.service_cidrs)).split(","):
            yield Traffic("Services", MACHINES_AND_PODS, ("all",), destination=network)


def _proxy_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    yield Binding(PROXY_HEALTH_PORT, "kube-proxy.service")
    if "metricsBindAddress" not in inventory.settings.proxy_config:
        yield from loopback_binding(inventory, "kube-proxy", monitoring.RELAYED_PORTS["kube-proxy"])


def _gateway_bindings(inventory: model.Inventory, machine: model.Machine) -> Iterator[Binding]:
    for scheme, port in zip(("http", "https"), inventory.settings.gateway.ports, strict=True):
        remedy = f"set gateway.{scheme}_port to a free port"
        yield Binding(port, "gateway-haproxy.service", remedy=remedy)
    for unit in ("gateway", "gateway-haproxy"):
        yield from loopback_binding(inventory, "gateway", monitoring.RELAYED_PORTS[unit], unit)


def _gateway_traffic(inventory: model.Inventory) -> Iterator[Traffic]:
    settings = inventory.settings
    ports = [
        *dict.fromkeys((*settings.gateway.ports, *(inventory.derived.previous_gateway_ports or ()))),
        *([settings.node_port_range] if inventory.has_service_addresses else []),
    ]
    yield Traffic("gateway", MACHINES_AND_PODS, tuple(f"tcp {port}" for port in ports), public=True)


TUNNELS = (
    Feature(
        name="vxlan",
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: (
            machine.is_node
            and not _is_third_party(inventory, machine)
            and inventory.settings.network.mode == "vxlan"
        ),
        traffic=_pod_network_traffic,
        cleanup=Cleanup(links=("kubeforge.1",), used_with=("kube-network", "mode", "vxlan")),
    ),
    Feature(
        name="third-party-network",
        checks=POD_NETWORK_CHECKS,
        runs=_is_third_party,
        role="cni",
        traffic=_pod_network_traffic,
        cleanup=Cleanup(
            files=(
                "/etc/modules-load.d/kubeforge-cni.conf",
                "/etc/systemd/networkd.conf.d/kubeforge-cni.conf",
                "/etc/kubeforge/network-plugin",
            ),
        ),
    ),
    Feature(
        name="flannel-vxlan",
        checks=POD_NETWORK_CHECKS,
        # Unless flannel is the inventory's plugin, its links are not KubeForge's to remove.
        runs=lambda inventory, machine: (
            not machine.is_node
            or inventory.settings.network.plugin != "flannel"
            or inventory.settings.network.mode == "vxlan"
        ),
        cleanup=Cleanup(unused_links=("flannel.1", "flannel-v6.1")),
    ),
    Feature(
        name="flannel-host-gw",
        checks=POD_NETWORK_CHECKS,
        # During a change of the plugin, direct routes may be the other plugin's.
        runs=lambda inventory, machine: (
            not machine.is_node
            or inventory.settings.network.plugin != "flannel"
            or inventory.settings.network.mode != "vxlan"
            or bool(coexisting_plugin(inventory))
        ),
        cleanup=Cleanup(flannel_direct_routes=True),
    ),
    *map(_plugin_feature, network_plugins.PLUGINS),
    Feature(
        name="network-migration",
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: machine.is_node and bool(coexisting_plugin(inventory)),
        other_units=("kubeforge-network-migration",),
        traffic=_coexisting_plugin_traffic,
        removable=False,  # The migration's last step removes it.
        cleanup=_migration_cleanup(),
    ),
    Feature(
        name="wireguard",
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: (
            machine.is_node and inventory.settings.network.encryption == "wireguard"
        ),
        traffic=lambda inventory: [Traffic("network.encryption", MACHINES, ("udp 51820",))],
        cleanup=Cleanup(links=("kubeforge-wg0",), used_with=("kube-network", "encryption", "wireguard")),
    ),
    Feature(
        name="ipsec",
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: machine.is_node and inventory.settings.network.encryption == "ipsec",
        traffic=lambda inventory: [Traffic("network.encryption", MACHINES, ("udp 500", "udp 4500", "50"))],
        cleanup=Cleanup(
            packages=("charon-systemd", "strongswan-swanctl", "libstrongswan-standard-plugins"),
            packages_in_use=("/etc/swanctl/conf.d/*",),
            configuration="/etc/swanctl/swanctl.conf",
        ),
    ),
)
SERVICES = (
    Feature(
        name="ipv6-forwarding",
        checks=POD_NETWORK_CHECKS,
        runs=lambda inventory, machine: machine.is_node and 6 in inventory.settings.pod_cidr.ip_versions,
        removable=False,
        cleanup=Cleanup(sysctls=("net.ipv6.conf.all.forwarding",)),
    ),
    Feature(
        name="kube-proxy",
        checks=("services", "node-ports"),
        runs=lambda inventory, machine: machine.is_node and inventory.settings.kube_proxy,
        role="kube_proxy",
        units=("kube-proxy",),
        stops="after_addons",
        traffic=_proxy_traffic,
        bindings=_proxy_bindings,
        cleanup=Cleanup(
            files=("/etc/kubernetes/kube-proxy.conf", "/etc/kubernetes/kube-proxy.yaml"),
            command=("/opt/kubeforge/venv/bin/kube-proxy", "--cleanup"),
        ),
    ),
    Feature(
        name="loopback-node-ports",
        checks=("node-ports",),
        runs=lambda inventory, machine: (
            machine.is_node and inventory.settings.kube_proxy and inventory.settings.proxy_mode == "iptables"
        ),
        role="kube_proxy",
        cleanup=Cleanup(sysctls=("net.ipv4.conf.all.route_localnet",), chains=("KUBE-FIREWALL",)),
    ),
    Feature(
        name="kube-network",
        checks=("services", "pod-traffic", *POD_NETWORK_CHECKS),
        runs=lambda inventory, machine: (
            machine.is_node
            and (
                "kube-network" in network_plugins.systemd_units(inventory.settings)
                or coexisting_plugin(inventory) == network_plugins.BUILT_IN
            )
        ),
        role="kube_network",
        units=("kube-network",),
        bindings=lambda inventory, machine: loopback_binding(
            inventory, "kube-network", monitoring.RELAYED_PORTS["kube-network"]
        ),
        stops="with_roles",
        cleanup=Cleanup(
            files=("/etc/kubernetes/kube-network.conf", "/etc/tmpfiles.d/kubeforge-network.conf"),
            paths=("/run/kube-network", "/run/kube-network-memory-guard"),
        ),
    ),
    Feature(
        name="bgp",
        checks=("services",),
        runs=lambda inventory, machine: machine.is_node and bool(inventory.settings.network.bgp.peers),
        role="kube_network",
        other_units=(bgp.UNIT,),
        cleanup=Cleanup(
            files=("/etc/kubernetes/kube-network-bgp.json",),
            packages=("bird2",),
            configuration="/etc/bird/bird.conf",
        ),
    ),
    Feature(
        name="bgp-sessions",
        checks=("bgp-sessions",),
        runs=lambda inventory, machine: (
            machine.is_node and bool(inventory.settings.network.bgp.peers_for_labels(machine.labels))
        ),
        traffic=lambda inventory: [Traffic("network.bgp", ("routers",), (f"tcp {bgp.PORT}",))],
        bindings=lambda inventory, machine: [Binding(bgp.PORT, f"{bgp.UNIT}.service")],
    ),
    Feature(
        name="metal-load-balancer",
        checks=("service-addresses",),
        runs=lambda inventory, machine: (
            machine.is_node and inventory.cloud_provider == "metal" and inventory.has_service_addresses
        ),
        role="kube_network",
        other_units=("kube-network-keepalived",),
        traffic=lambda inventory: [Traffic("metal_load_balancer", MACHINES, ("112", "icmp"))],
        cleanup=Cleanup(files=("/etc/kubeforge/address_guard.py",), packages=("keepalived",)),
    ),
    Feature(
        name="cloud-load-balancer",
        checks=("node-ports",),
        runs=lambda inventory, machine: machine.is_node and clouds.is_cloud_provider(inventory.settings),
        traffic=lambda inventory: [
            Traffic(
                "health checks of load balancers",
                MACHINES,
                (f"tcp {PROXY_HEALTH_PORT}", f"tcp {inventory.settings.node_port_range}"),
            )
        ],
    ),
    Feature(
        name="node-local-dns",
        checks=("pod-dns",),
        runs=lambda inventory, machine: machine.is_node and bool(inventory.settings.dns.address),
        traffic=lambda inventory: [Traffic("dns.address", ("pods",), ("udp 53", "tcp 53"))],
    ),
)
GATEWAY = Feature(
    name="gateway",
    checks=("services", "gateway", "gateway-ports"),
    health_depends_on_users=True,
    runs=lambda inventory, machine: inventory.runs_gateway(machine),
    role="gateway",
    units=("gateway", "gateway-haproxy"),
    traffic=_gateway_traffic,
    bindings=_gateway_bindings,
    cleanup=Cleanup(
        files=("/etc/kubernetes/gateway.conf",),
        paths=("/var/lib/gateway",),
        user="gateway",
        packages=("haproxy",),
    ),
)
