"""Pod networks of others: what `network.plugin` names besides KubeForge's own, and the add-on that brings it.

An add-on of the plug-in's name in the settings takes the place of the one that is known here: another
version, a mirror, further values. Either is told the pod network, see `kubeforge.stages.addons.cni_manifests`.

Source: flannel's Documentation/kube-flannel.yml, Calico's manifests/calico.yaml and Cilium's chart; checksums
are those of the files in the tagged sources.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal

import msgspec

from kubeforge.config import addons, schema

OWN = "kubeforge"
NONE = "none"


class Plugin(msgspec.Struct, frozen=True, kw_only=True):
    """`conflist` is the file that it writes into /etc/cni/net.d, `links` are interfaces that it leaves
    behind; `ipv6`: whether it can be told an IPv6 network."""

    conflist: str
    source: Literal["manifests", "chart"]
    addon: addons.AddonSettings
    links: tuple[str, ...] = ()
    ipv6: bool = False


_RAW = "https://raw.githubusercontent.com"
PLUGINS = {
    "flannel": Plugin(
        conflist="10-flannel.conflist",
        source="manifests",
        addon=addons.AddonSettings(
            name="flannel",
            manifests=(
                addons.Download(
                    url=f"{_RAW}/flannel-io/flannel/v0.28.9/Documentation/kube-flannel.yml",
                    sha256="e875824be2f552b45711dbda91af81b17eb961d00025d914d9fef18fad8f09c0",
                ),
            ),
        ),
        links=("flannel.1", "flannel-v6.1", "cni0"),
        ipv6=True,
    ),
    "calico": Plugin(
        conflist="10-calico.conflist",
        source="manifests",
        addon=addons.AddonSettings(
            name="calico",
            manifests=(
                addons.Download(
                    url=f"{_RAW}/projectcalico/calico/v3.32.1/manifests/calico.yaml",
                    sha256="a1df919d9721cf667accdc3e72848911b0cb25cfab7d2478ad0c996302c95744",
                ),
            ),
        ),
        links=("vxlan.calico",),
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
    ),
}


def is_foreign(settings: schema.ClusterSettings) -> bool:
    """Whether pods are on a network that others bring."""
    return settings.network.plugin != OWN


def comes_by_addon(settings: schema.ClusterSettings) -> bool:
    """Whether nothing that needs pods or Services can be proven before the add-ons are there."""
    return is_foreign(settings) or not settings.kube_proxy


def complete(settings: schema.ClusterSettings) -> schema.ClusterSettings:
    """Return the settings with the plug-in among the add-ons: the first, unless it is listed."""
    plugin = PLUGINS.get(settings.network.plugin)
    if plugin is None:
        return settings
    name = plugin.addon.name
    listed = settings.addons
    if name not in {one.name for one in listed}:
        listed = (plugin.addon, *listed)
    told = tuple(_with_values(one, settings) if one.name == name else one for one in listed)
    return msgspec.structs.replace(settings, addons=told)


def _with_values(addon: addons.AddonSettings, settings: schema.ClusterSettings) -> addons.AddonSettings:
    """A chart is told by values; those of the settings stand above them."""
    if addon.source != "chart":
        return addon
    values = _merged(_cilium(settings), addon.chart.values)
    return msgspec.structs.replace(addon, chart=msgspec.structs.replace(addon.chart, values=values))


def _cilium(settings: schema.ClusterSettings) -> dict[Any, Any]:
    values: dict[Any, Any] = {"ipam": {"mode": "kubernetes"}, "kubeProxyReplacement": not settings.kube_proxy}
    if not settings.kube_proxy:
        # `auto`: as the ConfigMap kube-public/cluster-info has it.
        values |= {"k8sServiceHost": "auto", "k8sServicePort": settings.api.port}
    if settings.network.mode == "routes":
        values |= {
            "routingMode": "native",
            "autoDirectNodeRoutes": True,
            "ipv4NativeRoutingCIDR": str(settings.pod_cidr),
        }
    if settings.network.mtu:
        values["MTU"] = settings.network.mtu
    return values


def _merged(below: dict[Any, Any], above: dict[Any, Any]) -> dict[Any, Any]:
    merged = dict(below)
    for key, value in above.items():
        mine = merged.get(key)
        both = isinstance(mine, dict) and isinstance(value, dict)
        merged[key] = _merged(mine, value) if both and mine is not None else value
    return merged


def problems(settings: schema.ClusterSettings) -> Iterator[tuple[tuple[str, ...], str]]:
    """What does not go together, each with the keys that lead there."""
    name = settings.network.plugin
    if name != OWN and settings.network.encryption != "none":
        yield (
            ("network", "encryption"),
            (
                f"this applies only to KubeForge's built-in network, and network.plugin is {name}; use "
                "that plugin's encryption settings"
            ),
        )
    if name != OWN and settings.network.bgp.peers:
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
    if plugin := PLUGINS.get(name):
        for number, addon in enumerate(settings.addons, start=1):
            if addon.name == name and addon.source and addon.source != plugin.source:
                yield (
                    ("addons", str(number)),
                    (
                        f"{name} must be installed from its {plugin.source}, not from {addon.source}; "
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


def hides(settings: schema.ClusterSettings, found: str) -> bool:
    """Whether a CNI configuration that is there goes before the cluster's: the first by name counts."""
    plugin = PLUGINS.get(settings.network.plugin)
    own = plugin.conflist if plugin else "" if is_foreign(settings) else "10-kubeforge.conflist"
    return bool(found) and found < own


def kept(settings: schema.ClusterSettings, runs: str, found: str) -> str:
    """Say why a machine's pods cannot come into another network than that of the plug-in `runs`; "" where
    they can, which is while there is none: `found` is the first CNI configuration."""
    wanted = settings.network.plugin
    plugin = PLUGINS.get(wanted)
    if runs in ("", wanted) or (runs == NONE and found in ("", plugin.conflist if plugin else "")):
        return ""
    return (
        f"the cluster runs with network.plugin: {runs}, not {wanted}. The plugin cannot be changed, "
        f"because pods keep their interfaces, addresses and routes; put {runs} back into the "
        "inventory, or create a new cluster"
    )


def units(settings: schema.ClusterSettings) -> tuple[str, ...]:
    """Services of ours that every node has for its network. With another plug-in, kube-network is there only
    to announce addresses."""
    announces = bool(settings.metal_load_balancer.all_addresses) and settings.provider in (
        "none",
        "local",
        "libvirt",
    )
    return (
        *(("kube-proxy",) if settings.kube_proxy else ()),
        *(("kube-network",) if announces or not is_foreign(settings) else ()),
    )


def variables(settings: schema.ClusterSettings) -> dict[str, Any]:
    """For Ansible: nothing where network and proxy are KubeForge's own."""
    found: dict[str, Any] = {}
    if is_foreign(settings):
        plugin = PLUGINS.get(settings.network.plugin)
        found["kubeforge_network_plugin"] = {
            "name": settings.network.plugin,
            "modules": ["vxlan"] if plugin and settings.network.mode == "vxlan" else [],
            "links": list(plugin.links if plugin else ()),
            "conflist": plugin.conflist if plugin else "",
        }
    if not settings.kube_proxy:
        found["kubeforge_kube_proxy"] = False
    return found
