"""Finds the NetworkPolicies that block DNS by mistake in a cluster with Calico or Cilium and no DNS pods.

Such a cluster cannot simply get DNS pods, because other policies may allow DNS by the machines' addresses.
"""

from collections.abc import Iterable, Mapping, Sequence

from control_plane.api import meta, selectors, validation_names
from control_plane.api.meta import Object
from control_plane.api.resources import NAMESPACES, NETWORK_POLICIES, SERVICES
from control_plane.client import rest
from kubeforge.config import dns, network_plugins
from kubeforge.inventory import model

_NAMESPACE, _SERVICE, _POD_LABELS = "kube-system", "kube-dns", {"k8s-app": "kube-dns"}
_MAX_NAMES = 10


async def find_warnings(api: rest.Client, inventory: model.Inventory) -> list[str]:
    """Return a warning that names the policies, or else one about those that users may create later.

    The inventory's own warnings have the latter if it sets `dns.provider`.
    """
    if not network_plugins.needs_dns_pods(inventory.settings):
        return []
    services = await api.list(SERVICES, _NAMESPACE, field_selector=f"metadata.name={_SERVICE}")
    if all(service["spec"].get("selector") for service in services.items):
        return []
    # Cilium does not match the nodes' addresses with an ipBlock.
    servers = inventory.control_plane if inventory.settings.network.plugin == "calico" else ()
    names = blocking_policies(
        (await api.list(NETWORK_POLICIES)).items,
        meta.labels_of(await api.get(NAMESPACES, _NAMESPACE)),
        [machine.address for machine in servers],
    )
    if not names:
        return [network_plugins.dns_label_warning(inventory.settings)] if inventory.prefers_dns_pods else []
    more = f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else ""
    return [
        f"These NetworkPolicies allow DNS only to pods, but cluster-dns runs on the control-plane machines, "
        f"so {inventory.settings.network.plugin} blocks their pods' lookups unless another policy allows "
        f"them: {', '.join(names[:_MAX_NAMES])}{more}. Set dns.provider: coredns and run kubeforge up. "
        "Policies that allow DNS only by the machines' addresses must then select k8s-app: kube-dns instead"
    ]


def blocking_policies(
    policies: Iterable[Object], namespace_labels: Mapping[str, str], servers: Sequence[str]
) -> list[str]:
    """Return the policies that allow DNS to pods in kube-system, but not to the addresses in `servers`."""
    names = []
    for policy in policies:
        spec = policy.get("spec") or {}
        if "Egress" not in (spec.get("policyTypes") or ("Egress",)):
            continue
        rules = [rule for rule in spec.get("egress") or () if _allows_dns_port(rule)]
        if not all(rule.get("to") for rule in rules):
            continue
        peers = [peer for rule in rules for peer in rule["to"]]
        if servers and all(any(_has_address(peer, server) for peer in peers) for server in servers):
            continue
        if any(_selects_dns_pods(peer, meta.namespace_of(policy), namespace_labels) for peer in peers):
            names.append(f"{meta.namespace_of(policy)}/{meta.name_of(policy)}")
    return sorted(names)


def _allows_dns_port(rule: Object) -> bool:
    ports: Sequence[Object] = rule.get("ports") or ({"protocol": "UDP"},)
    for item in ports:
        port = item.get("port")
        is_in_range = isinstance(port, int) and port <= dns.STANDARD_PORT <= (item.get("endPort") or port)
        if item.get("protocol") == "UDP" and (is_in_range or port in (None, "dns")):
            return True
    return False


def _has_address(peer: Object, text: str) -> bool:
    block, address = peer.get("ipBlock"), validation_names.parse_ip(text)
    if not block or address is None:
        return False
    networks = map(validation_names.parse_cidr, (block["cidr"], *(block.get("except") or ())))
    is_in_block, *is_excepted = (network is not None and address in network for network in networks)
    return is_in_block and not any(is_excepted)


def _selects_dns_pods(peer: Object, namespace: str, namespace_labels: Mapping[str, str]) -> bool:
    if peer.get("ipBlock"):
        return False
    try:
        is_in_scope = (
            namespace == _NAMESPACE
            if peer.get("namespaceSelector") is None
            else selectors.from_label_selector(peer["namespaceSelector"]).matches(namespace_labels)
        )
        pods = selectors.from_label_selector(peer.get("podSelector") or {})
    except ValueError:  # An invalid selector selects nothing.
        return False
    return is_in_scope and pods.matches(_POD_LABELS)
