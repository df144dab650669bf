"""Decides on which port of the control-plane machines cluster-dns listens."""

from kubeforge.config import dns, network_plugins
from kubeforge.inventory import model


def choose(inventory: model.Inventory, *, predates_setting: bool) -> int:
    """Return the port. `predates_setting` says that the cluster was created before `dns.port` existed."""
    settings = inventory.settings
    flag = str(settings.component_flags.get("cluster-dns", {}).get("port", ""))
    if port := int(flag) if flag.isdecimal() else settings.dns.port:
        return port
    # Only kube-network applies a NetworkPolicy for port 53 to another port. CoreDNS pods may not be in front.
    coexisting_plugins = inventory.coexisting_values(network_plugins.SETTING).values()
    plugins = {settings.network.plugin, *coexisting_plugins}
    has_other_policy_engine = not plugins.isdisjoint(("none", "calico", "cilium"))
    return dns.STANDARD_PORT if predates_setting or has_other_policy_engine else dns.OWN_PORT
