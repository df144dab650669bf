"""The role variables that differ while pods have addresses in an old and a new pod CIDR. No I/O."""

from typing import Any

from kubeforge.config import families
from kubeforge.inventory import model

_BY_BRIDGE = {"detectLocalMode": "BridgeInterface", "detectLocal": {"bridgeInterface": "cni0"}}
_BY_CALICO_PREFIX = {"detectLocalMode": "InterfaceNamePrefix", "detectLocal": {"interfaceNamePrefix": "cali"}}


def pod_cidrs(inventory: model.Inventory) -> list[str]:
    """Return the CIDRs in which pods may have addresses. None of them overlaps another."""
    networks = inventory.settings.pod_cidr.all_networks
    if not (other := inventory.coexisting_values("pod_cidr")):
        return list(map(str, networks))
    result: list[families.Network] = []
    for pair in zip(networks, families.parse(other["pod_cidr"]).all_networks, strict=True):
        ordered = sorted(pair, key=lambda network: (network.prefixlen, int(network[0])))
        result += ordered[:1] if ordered[1][0] in ordered[0] else ordered
    return list(map(str, result))


def migration_variables(inventory: model.Inventory) -> dict[str, Any]:
    """Return the variables to add or replace, which are none outside a migration."""
    if not inventory.coexisting_values("pod_cidr"):
        return {}
    settings = inventory.settings
    flags = {name: dict(values) for name, values in settings.component_flags.items()}
    flags.setdefault("kube-controller-manager", {})["allocate-node-cidrs"] = "false"
    # kube-proxy takes one CIDR of a family. It would masquerade the other's pods, which defeats policies.
    detection = _BY_CALICO_PREFIX if settings.network.plugin == "calico" else _BY_BRIDGE
    return {
        "kubeforge_coexisting_pod_cidrs": ",".join(pod_cidrs(inventory)),
        "kubeforge_component_flags": flags,
        "kubeforge_proxy_config": settings.proxy_config | detection,
    }
