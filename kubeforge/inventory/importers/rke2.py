"""Imports the options and defaults in which RKE2 differs from k3s; pure.

Source: RKE2's server configuration reference, and lablabs/ansible-role-rke2's defaults.
"""

from collections.abc import Sequence

from kubeforge.inventory.importers.k3s_roles import Options
from kubeforge.inventory.importers.result import Imported, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue

_NETWORKS = {
    "canal": {"mode": "vxlan"},
    "flannel": {"mode": "vxlan"},
    "calico": {"plugin": "calico", "mode": "vxlan"},
    "cilium": {"plugin": "cilium", "mode": "vxlan"},
    "none": {"plugin": "none"},
}


def import_server_options(sources: Sequence[Options], result: Imported) -> None:
    """Import the CNI plugin, the ingress controller and the CIS profile."""
    disabled = {name for options in sources for name in options["disable"].read_comma_separated()}
    for options in sources:
        for name in options["cni"].read_comma_separated():
            if name not in _NETWORKS:
                options["cni"].reject(f"list {name} under addons")
            elif f"rke2-{name}" not in disabled:
                result.set_setting("network", dict(_NETWORKS[name]), options["cni"])
        if options["profile"].read_text().startswith("cis"):
            result.set_setting("hardening", "restricted", options["profile"])
        elif options["profile"]:
            options["profile"].reject("see the setting hardening")
    if not result.get("network") and disabled & {f"rke2-{name}" for name in _NETWORKS}:
        set_nested_value(result.settings, "network.plugin", "none")
    chosen = [name for options in sources for name in options["ingress-controller"].read_comma_separated()]
    controllers = {name for name in chosen or ["ingress-nginx"] if f"rke2-{name}" not in disabled}
    if "ingress-nginx" in controllers:
        set_nested_value(result.settings, "gateway.nginx_class", True)
    if "traefik" in controllers:
        set_nested_value(result.settings, "gateway.classes", ["traefik"])
    if controllers.isdisjoint(("ingress-nginx", "traefik")):
        set_nested_value(result.settings, "gateway.enabled", False)


def is_imported_component(name: str) -> bool:
    """Return whether `import_server_options` reads this entry of `disable`."""
    return name in {f"rke2-{component}" for component in (*_NETWORKS, "ingress-nginx", "traefik")}


def import_role_variables(variables: TrackedValue, result: Imported) -> None:
    """Import the virtual IP, the load balancers' addresses and the mirrors of lablabs.rke2."""
    has_keepalived = variables["rke2_ha_mode_keepalived"].read_boolean(default=True)
    has_kube_vip = variables["rke2_ha_mode_kubevip"].read_boolean()
    if variables["rke2_ha_mode"].read_boolean() and (has_keepalived or has_kube_vip):
        result.copy_scalar_setting("api.vip", variables["rke2_api_ip"])
        result.copy_scalar_setting("api.vip_interface", variables["rke2_interface"])
    for key in ("range-global", "cidr-global") if has_kube_vip else ():
        addresses = variables["rke2_loadbalancer_ip_range"][key].read_comma_separated()
        result.extend_list_setting("metal_load_balancer.addresses", addresses)
    for mirror in variables["rke2_custom_registry_mirrors"].items():
        if endpoints := mirror["endpoint"].read_strings():
            registries = result.settings.setdefault("registries", {})
            registries.setdefault(mirror["name"].read_text(), {"mirrors": endpoints})
