"""The third-party CNI plugins that `network.plugin` can select, and their add-ons.

A configured add-on with the plugin's name replaces the default one, for example to use another version, a
mirror or more values. Either gets the pod CIDR; see `kubeforge.addons.cni_manifests`.

Source: flannel's Documentation/kube-flannel.yml, Calico's manifests/calico.yaml and Cilium's chart; checksums
are those of the files in the tagged sources.
"""

import functools
from collections.abc import Iterator, Sequence
from typing import Any, Literal

import msgspec

from kubeforge.config import addons, pod_network, schema

BUILT_IN = "kubeforge"
NONE = "none"
NODE_LABEL = "kubeforge.io/network-plugin"
"""Names a node's plugin while the cluster changes it."""
SETTING = "network.plugin"
INTERCHANGEABLE = (BUILT_IN, "flannel", "calico")
"""The plugins between which a running cluster can change."""
VXLAN_PORT = pod_network.VXLAN_PORT
"""The default of `network.vxlan_port`, which is the only port that cloud firewalls open for pod traffic."""
_VXLAN = f"udp {VXLAN_PORT}"
_NATIVE_ROUTING_VALUES = ("autoDirectNodeRoutes", "ipv4NativeRoutingCIDR")
_INSPECTED_VALUES = ("tunnelPort", "tunnelProtocol", "k8sServiceHost")
"""The values of Cilium's chart that firewalls and dry runs depend on."""


class Plugin(msgspec.Struct, frozen=True, kw_only=True):
    """A third-party CNI plugin.

    `conflist` is its file in /etc/cni/net.d, `links` are the interfaces that it leaves behind, and `ipv6` is
    whether it can be given an IPv6 pod CIDR. `traffic` is what its nodes send to each other, as a protocol
    and a port, and `pod_traffic` is what its pods also send to nodes.

    The host firewall forwards the pod CIDR for every plugin, because a plugin's own rules may come after
    a rule that denies everything, and they do not count in firewalld.
    """

    conflist: str
    source: Literal["manifests", "chart"]
    addon: addons.AddonSettings
    links: tuple[str, ...] = ()
    ipv6: bool = False
    traffic: tuple[str, ...] = ()
    pod_traffic: tuple[str, ...] = ()


_GITHUB_RAW_URL = "https://raw.githubusercontent.com"
PLUGINS = {
    "flannel": Plugin(
        conflist="10-flannel.conflist",
        source="manifests",
        addon=addons.AddonSettings(
            name="flannel",
            manifests=(
                addons.Download(
                    url=f"{_GITHUB_RAW_URL}/flannel-io/flannel/v0.28.9/Documentation/kube-flannel.yml",
                    sha256="e875824be2f552b45711dbda91af81b17eb961d00025d914d9fef18fad8f09c0",
                ),
            ),
        ),
        links=("flannel.1", "flannel-v6.1", "cni0"),
        ipv6=True,
        traffic=(_VXLAN,),
    ),
    "calico": Plugin(
        conflist="10-calico.conflist",
        source="manifests",
        addon=addons.AddonSettings(
            name="calico",
            manifests=(
                addons.Download(
                    url=f"{_GITHUB_RAW_URL}/projectcalico/calico/v3.32.1/manifests/calico.yaml",
                    sha256="a1df919d9721cf667accdc3e72848911b0cb25cfab7d2478ad0c996302c95744",
                ),
            ),
        ),
        links=("vxlan.calico",),
        # BGP, IP-in-IP, Typha and WireGuard. In routes mode, users' own VXLAN pools have port 4789.
        traffic=(_VXLAN, "tcp 179", "4", "udp 4789", "tcp 5473", "udp 51820"),
    ),
    "cilium": Plugin(
        conflist="05-cilium.conflist",
        source="chart",
        addon=addons.AddonSettings(
            name="cilium",
            namespace="kube-system",
            chart=addons.ChartSettings(
                name="cilium", repository="https://helm.cilium.io", version="1.20.1", values={}
            ),
        ),
        links=("cilium_host", "cilium_vxlan"),
        # Geneve, health checks and WireGuard. Hubble Relay is a pod that connects to each node.
        traffic=(_VXLAN, "udp 6081", "tcp 4240", "icmp", "udp 51871"),
        pod_traffic=("tcp 4244",),
    ),
}


def is_third_party(settings: schema.ClusterSettings) -> bool:
    """Return whether a third-party plugin provides the pod network."""
    return settings.network.plugin != BUILT_IN


def with_plugin(settings: schema.ClusterSettings, name: str) -> schema.ClusterSettings:
    """Return the settings with another plugin's name. Their add-ons stay as they are."""
    return msgspec.structs.replace(settings, network=msgspec.structs.replace(settings.network, plugin=name))


def node_traffic(settings: schema.ClusterSettings) -> tuple[str, ...]:
    """Return what the pod network sends between nodes. An unknown plugin may need any port."""
    vxlan = f"udp {settings.network.vxlan_port}"
    if not is_third_party(settings):
        return (vxlan,) if settings.network.mode == "vxlan" else ()
    if not (plugin := PLUGINS.get(settings.network.plugin)):
        return ("all",)
    traffic = (vxlan if entry == _VXLAN else entry for entry in plugin.traffic)
    return tuple(dict.fromkeys((*traffic, f"udp {_tunnel_port(settings)}")))


def pod_traffic(settings: schema.ClusterSettings) -> tuple[str, ...]:
    """Return what the plugin's own pods send to nodes."""
    plugin = PLUGINS.get(settings.network.plugin)
    return plugin.pod_traffic if plugin else ()


def _tunnel_port(settings: schema.ClusterSettings) -> int:
    """Return the tunnel's UDP port, which the values of Cilium's chart can change."""
    for addon in settings.addons:
        if addon.name == settings.network.plugin == "cilium" and addon.source_type == "chart":
            port = str(addon.chart.values.get("tunnelPort"))
            if port.isdecimal() and 0 < int(port) < 2**16:
                return int(port)
            if addon.chart.values.get("tunnelProtocol") == "geneve":
                return 6081
    return settings.network.vxlan_port


def needs_addons(settings: schema.ClusterSettings) -> bool:
    """Return whether pods or Services work only after the add-ons are installed."""
    return is_third_party(settings) or not settings.kube_proxy


def with_plugin_addon(
    settings: schema.ClusterSettings, *, nodes: int = 0, file_values: Sequence[dict[Any, Any]] = ()
) -> schema.ClusterSettings:
    """Return the settings with the plugin's add-on, which comes first unless it is already listed.

    `nodes` is the number of nodes, if known. `file_values` is the content of its chart's `value_files`.
    """
    plugin = PLUGINS.get(settings.network.plugin)
    if plugin is None:
        return settings
    name = plugin.addon.name
    configured_addons = settings.addons
    if name not in {addon.name for addon in configured_addons}:
        configured_addons = (plugin.addon, *configured_addons)
    updated_addons = tuple(
        _with_network_values(addon, settings, nodes, file_values) if addon.name == name else addon
        for addon in configured_addons
    )
    return msgspec.structs.replace(settings, addons=updated_addons)


def _with_network_values(
    addon: addons.AddonSettings,
    settings: schema.ClusterSettings,
    nodes: int,
    file_values: Sequence[dict[Any, Any]],
) -> addons.AddonSettings:
    """Give a chart the default namespace and the network settings. The user's values take precedence."""
    if addon.source_type != "chart":
        return addon
    from_files: dict[Any, Any] = functools.reduce(_deep_merge, file_values, {})
    derived = _cilium_values(settings)
    if nodes == 1:
        derived["operator"] = {"replicas": 1}  # The chart's two replicas cannot share a node.
    if _deep_merge(from_files, addon.chart.values).get("routingMode") == "tunnel":
        derived = {key: value for key, value in derived.items() if key not in _NATIVE_ROUTING_VALUES}
    # Helm prefers `values` to files, so they repeat what the files say about the keys that we set or read.
    repeated = _select(from_files, dict.fromkeys(_INSPECTED_VALUES) | derived)
    values = _deep_merge(_deep_merge(derived, repeated), addon.chart.values)
    return msgspec.structs.replace(
        addon,
        namespace=addon.namespace or PLUGINS[addon.name].addon.namespace,
        chart=msgspec.structs.replace(addon.chart, values=values),
    )


def _select(values: Any, shape: Any) -> Any:
    """Return the part of `values` whose keys are in `shape`."""
    if not (isinstance(values, dict) and isinstance(shape, dict)):
        return values
    return {key: _select(values[key], shape[key]) for key in shape if key in values}


def values_without_lookup(addon: addons.AddonSettings, api_host: str) -> dict[Any, Any]:
    """Return a chart's values for rendering it where Helm cannot read `cluster-info`."""
    if addon.name == "cilium" and addon.chart.values.get("k8sServiceHost") == "auto":
        # A cloud's address is unknown until its machines exist.
        return addon.chart.values | {"k8sServiceHost": api_host or "kubernetes.invalid"}
    return addon.chart.values


def _cilium_values(settings: schema.ClusterSettings) -> dict[Any, Any]:
    values: dict[Any, Any] = {"ipam": {"mode": "kubernetes"}, "kubeProxyReplacement": not settings.kube_proxy}
    if not settings.kube_proxy:
        # `auto` reads the host from the ConfigMap kube-public/cluster-info.
        values |= {"k8sServiceHost": "auto", "k8sServicePort": settings.api.port}
    if settings.network.mode == "routes":
        values |= {
            "routingMode": "native",
            "autoDirectNodeRoutes": True,
            "ipv4NativeRoutingCIDR": str(settings.pod_cidr),
        }
    if settings.network.mtu:
        values["MTU"] = settings.network.mtu
    if settings.network.vxlan_port != VXLAN_PORT:
        values["tunnelPort"] = settings.network.vxlan_port
    return values


def _deep_merge(base: dict[Any, Any], overrides: dict[Any, Any]) -> dict[Any, Any]:
    merged_values = dict(base)
    for key, value in overrides.items():
        current_value = merged_values.get(key)
        both_mappings = isinstance(current_value, dict) and isinstance(value, dict)
        merged_values[key] = (
            _deep_merge(current_value, value) if both_mappings and current_value is not None else value
        )
    return merged_values


def validate_settings(settings: schema.ClusterSettings) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each conflict between settings, with its keys."""
    name = settings.network.plugin
    if name != BUILT_IN and settings.network.encryption != "none":
        yield (
            ("network", "encryption"),
            (
                f"this applies only to KubeForge's built-in network, and network.plugin is {name}; use "
                "that plugin's encryption settings"
            ),
        )
    if name != BUILT_IN and settings.network.bgp.peers:
        yield (
            ("network", "bgp"),
            (
                f"this applies only to KubeForge's built-in network, and network.plugin is {name}; use "
                "that plugin's own settings"
            ),
        )
    if settings.network.bgp.peers and settings.provider not in ("none", "local", "libvirt"):
        yield (
            ("network", "bgp"),
            f"not supported with provider {settings.provider}, whose network manages its own routes",
        )
    if settings.network.encryption != "none" and settings.provider not in ("none", "local", "libvirt"):
        yield (
            ("network", "encryption"),
            f"not supported with provider {settings.provider}, whose firewall blocks it",
        )
    if name == NONE and settings.network.mtu:
        yield (
            ("network", "mtu"),
            "with network.plugin none, your CNI plugin sets the MTU; remove this setting",
        )
    if name == "flannel" and settings.network.mtu and settings.network.mode == "routes":
        yield (
            ("network", "mtu"),
            "with network.mode routes, flannel uses the interface's MTU; remove this setting",
        )
    yield from _validate_vxlan_settings(settings)
    if plugin := PLUGINS.get(name):
        for number, addon in enumerate(settings.addons, start=1):
            if addon.name == name and addon.source_type and addon.source_type != plugin.source:
                yield (
                    ("addons", str(number)),
                    (
                        f"{name} must be installed from its {plugin.source}, not from {addon.source_type}; "
                        "to install it another way, set network.plugin: none"
                    ),
                )
    if not settings.kube_proxy and settings.metal_load_balancer.all_addresses:
        yield (
            ("metal_load_balancer", "addresses"),
            (
                "announcing addresses requires kube-proxy, and kube_proxy is false; let its "
                "replacement announce them"
            ),
        )


def _validate_vxlan_settings(settings: schema.ClusterSettings) -> Iterator[tuple[tuple[str, ...], str]]:
    network = settings.network
    for key, is_set, plugins in (
        ("vxlan_port", network.vxlan_port != VXLAN_PORT, (BUILT_IN, *PLUGINS)),
        ("vxlan_checksum_offload", network.vxlan_checksum_offload is not None, (BUILT_IN, "calico")),
    ):
        if is_set and network.plugin not in plugins:
            yield ("network", key), f"this has no effect with network.plugin {network.plugin}; remove it"
        elif is_set and network.mode != "vxlan":
            yield ("network", key), "this applies only to network.mode vxlan; set that, or remove this"


def plugin_warnings(settings: schema.ClusterSettings, *, prefers_dns_pods: bool = False) -> Iterator[str]:
    """Yield what works differently than the plugin's users expect.

    With `prefers_dns_pods`, only the cluster knows whether it has them; see `kubeforge.addons.dns_pods`.
    """
    port = _tunnel_port(settings)
    if port != settings.network.vxlan_port and settings.provider not in ("none", "local", "libvirt"):
        yield (
            f"cilium's values move its tunnel to {port}/udp, but the cloud's firewall opens only "
            f"{settings.network.vxlan_port}/udp, so pods cannot reach other nodes; "
            f"set network.vxlan_port: {port}"
        )
    if needs_dns_pods(settings) and not prefers_dns_pods:
        yield dns_label_warning(settings)


def needs_dns_pods(settings: schema.ClusterSettings) -> bool:
    """Return whether the plugin's NetworkPolicies cannot select cluster-dns, which does not run in pods."""
    return settings.network.plugin in ("calico", "cilium") and settings.dns.provider == "kubeforge"


def dns_label_warning(settings: schema.ClusterSettings) -> str:
    """Return the warning for a cluster that `needs_dns_pods` and has none."""
    return (
        f"{settings.network.plugin} finds no pods with the label k8s-app: kube-dns, because cluster-dns "
        "runs on the control-plane machines. NetworkPolicies that allow DNS by that label therefore "
        "block it; set dns.provider: coredns if you have such policies"
    )


def is_shadowed_by_cni_config(settings: schema.ClusterSettings, existing: str) -> bool:
    """Return whether an existing CNI configuration shadows the cluster's. The first by name wins."""
    plugin = PLUGINS.get(settings.network.plugin)
    cluster_conflist = (
        plugin.conflist if plugin else "" if is_third_party(settings) else "10-kubeforge.conflist"
    )
    return bool(existing) and existing < cluster_conflist


def plugin_change_error(settings: schema.ClusterSettings, runs: str, existing: str) -> str:
    """Return why the plugin cannot be changed from `runs`, or an empty string if it can.

    Without a migration, it can change only while there is no pod network. `existing` is the machine's first
    CNI configuration.
    """
    desired_plugin = settings.network.plugin
    plugin = PLUGINS.get(desired_plugin)
    if runs in ("", desired_plugin) or (runs == NONE and existing in ("", plugin.conflist if plugin else "")):
        return ""
    difference = f"the cluster runs with network.plugin: {runs}, not {desired_plugin}"
    if runs in INTERCHANGEABLE and desired_plugin in INTERCHANGEABLE:
        return f"{difference}. Changing it needs all nodes to be reachable, and to run the same plugin"
    return (
        f"{difference}. A running cluster can change only between kubeforge, flannel and calico; "
        f"put {runs} back into the inventory, or create a new cluster"
    )


def systemd_units(settings: schema.ClusterSettings) -> tuple[str, ...]:
    """Return each node's network units. With a third-party plugin, kube-network only announces addresses."""
    announces_addresses = bool(settings.metal_load_balancer.all_addresses) and settings.provider in (
        "none",
        "local",
        "libvirt",
    )
    return (
        *(("kube-proxy",) if settings.kube_proxy else ()),
        *(("kube-network",) if announces_addresses or not is_third_party(settings) else ()),
    )


def kernel_modules(settings: schema.ClusterSettings) -> list[str]:
    """Return the kernel modules that a third-party plugin expects to be loaded."""
    is_known = is_third_party(settings) and settings.network.plugin in PLUGINS
    return ["vxlan"] if is_known and settings.network.mode == "vxlan" else []


def ansible_variables(settings: schema.ClusterSettings) -> dict[str, Any]:
    """Return the Ansible variables, which are empty with the built-in network and kube-proxy."""
    result: dict[str, Any] = {}
    if is_third_party(settings):
        plugin = PLUGINS.get(settings.network.plugin)
        result["kubeforge_network_plugin"] = {
            "name": settings.network.plugin,
            "modules": kernel_modules(settings),
            "links": list(plugin.links if plugin else ()),
            "conflist": plugin.conflist if plugin else "",
        }
    if settings.network.vxlan_port != VXLAN_PORT:
        result["kubeforge_vxlan_port"] = settings.network.vxlan_port
    if settings.network.vxlan_checksum_offload is not None:
        result["kubeforge_vxlan_checksum_offload"] = str(settings.network.vxlan_checksum_offload).lower()
    if not settings.kube_proxy:
        result["kubeforge_kube_proxy"] = False
    return result
