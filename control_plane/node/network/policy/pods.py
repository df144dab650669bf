"""Compiles the base chains and the per-pod part of the NetworkPolicy table.

The table filters forwarded packets, after Service DNAT and before masquerading, so it sees pod IPs. Traffic
between a node and its own pods, such as kubelet probes, passes other hooks. Packets from IPVS pass the output
hook and are recognized by their source. Each node filters for its own pods, and both ends must allow a
connection.

Traffic between pods on one node reaches the table through br_netfilter. Services need that module anyway to
translate replies, all supported kernels have it, and it tracks connections. The nftables ``bridge`` family
would need nf_conntrack_bridge, which some kernels lack and which does not see kube-proxy's translation.

While any policy exists, an address in the node's pod CIDR without a known pod can neither send nor receive. A
new pod is therefore isolated until its rules are installed.

Source: kubernetes.io/docs/concepts/services-networking/network-policies (Pod lifecycle).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from control_plane.api.endpoint_slices import usable_ports
from control_plane.api.meta import Object, labels_of, namespace_of
from control_plane.api.validation_names import canonical_ip
from control_plane.component_base.nftables import Ruleset
from control_plane.node.network.cni_configuration import BRIDGE
from control_plane.node.network.policy import families
from control_plane.node.network.policy.families import Family
from control_plane.node.network.policy.policies import (
    DIRECTIONS,
    DNS_LABELS,
    DNS_NAMESPACE,
    DNS_PORTS,
    NamedPort,
    Policies,
    Policy,
)

TABLE = "kubeforge-policy"
FAMILY = "inet"

#: Pods on one bridge could bypass all policies with link-local addresses. Neighbour discovery must still
#: work.
_WITHOUT_IPV6 = f'meta nfproto ipv6 iifname "{BRIDGE}" oifname "{BRIDGE}" drop'
_NEIGHBOURS = (
    f'iifname "{BRIDGE}" oifname "{BRIDGE}" icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept'
)
_LINK_LOCAL = (
    f'iifname "{BRIDGE}" oifname "{BRIDGE}" ip6 saddr fe80::/10 drop',
    f'iifname "{BRIDGE}" oifname "{BRIDGE}" ip6 daddr {{ fe80::/10, ff00::/8 }} drop',
)


def render_base_table(cluster: Sequence[Family]) -> str:
    """Renders the static part of the table for the IP families in ``cluster``.

    Each hook has two chains, because a packet that the egress policies accept must still pass the ingress
    policies.
    """
    has_ipv6 = families.IPV6 in cluster
    set_declarations: list[str] = []
    egress: list[str] = []
    ingress: list[str] = []
    for ip_family in cluster:
        ip, end = ip_family.name, ip_family.suffix
        set_declarations += [
            f"set node-range{end} {{ type {ip_family.address}; flags interval; }}",
            f"set node-pods{end} {{ type {ip_family.address}; }}",
            f"set itself{end} {{ type {ip_family.address} . {ip_family.address}; }}",
            f"map egress-pods{end} {{ type {ip_family.address} : verdict; }}",
            f"map ingress-pods{end} {{ type {ip_family.address} : verdict; }}",
        ]
        hairpin_rule = f"{ip} saddr . {ip} daddr @itself{end} accept"
        for rules, addr_field in ((egress, "saddr"), (ingress, "daddr")):
            pods = "egress-pods" if addr_field == "saddr" else "ingress-pods"
            rules += [
                hairpin_rule,
                f"{ip} {addr_field} vmap @{pods}{end}",
                f"{ip} {addr_field} @node-range{end} {ip} {addr_field} != @node-pods{end} drop",
            ]
    established_rule = "ct state established,related accept"
    from_node_rule = "fib saddr type local accept"
    bridge_rules = (_NEIGHBOURS, *_LINK_LOCAL) if has_ipv6 else (_WITHOUT_IPV6,)
    chains = "\n".join(
        (
            _render_base_chain("egress", "forward priority filter", *bridge_rules, established_rule, *egress),
            _render_base_chain(
                "ingress",
                "forward priority filter + 1",
                *bridge_rules[: int(has_ipv6)],
                established_rule,
                *ingress,
            ),
            _render_base_chain(
                "egress-served", "output priority filter", established_rule, from_node_rule, *egress
            ),
            _render_base_chain(
                "ingress-served", "output priority filter + 1", established_rule, from_node_rule, *ingress
            ),
        )
    )
    sets_text = "\n  ".join(set_declarations)
    return f"""table {FAMILY} {TABLE}
delete table {FAMILY} {TABLE}
table {FAMILY} {TABLE} {{
  comment "network policies, by kube-network"
  {sets_text}
{chains}
}}
"""


def _render_base_chain(name: str, hook: str, *rules: str) -> str:
    lines = "\n    ".join((f"type filter hook {hook}; policy accept;", *rules))
    return f"  chain {name} {{\n    {lines}\n  }}"


REMOVAL = f"table {FAMILY} {TABLE}\ndelete table {FAMILY} {TABLE}\n"


def is_subject_to_policies(pod: Object) -> bool:
    """Whether policies apply. Host-network pods use the node IP, and a finished pod's IP may be reused."""
    spec, status = pod.get("spec") or {}, pod.get("status") or {}
    return not spec.get("hostNetwork") and status.get("phase") not in ("Succeeded", "Failed")


def addresses_of(pod: Object) -> tuple[str, ...]:
    """Returns the pod IPs from the status in canonical form, because nft treats all spellings as one."""
    status = pod.get("status") or {}
    ips = [str(item.get("ip") or "") for item in status.get("podIPs") or ()] or [status.get("podIP") or ""]
    return tuple(filter(None, map(canonical_ip, ips)))


def node_range_ruleset(pod_cidrs: Iterable[str], cluster: Sequence[Family]) -> Ruleset:
    elements: dict[str, dict[str, str]] = {}
    for cidr in pod_cidrs:
        if (family := families.family_of(cidr)) in cluster:
            elements.setdefault(f"node-range{family.suffix}", {})[cidr] = ""
    return Ruleset(elements=elements)


def dns_server_ruleset(
    slices: Iterable[Object],
    namespace_labels: Mapping[str, str],
    policies: Policies,
    cluster: Sequence[Family] = (families.IPV4,),
) -> Ruleset:
    """Adds the machines that serve cluster DNS to the sets of policies that select DNS pods or port 53."""
    elements: dict[str, dict[str, str]] = {}
    selecting_policies = [
        selection
        for selection in policies.selections
        if selection.can_select_dns_pods and selection.matches(DNS_NAMESPACE, namespace_labels, DNS_LABELS)
    ]
    for address, port in _non_pod_endpoints(slices):
        protocol, port_number = (port.get("protocol") or "TCP").lower(), port["port"]
        family = families.family_of(address)
        if family not in cluster:
            continue
        for selection in selecting_policies:
            name = selection.dns_set_name + family.suffix
            elements.setdefault(name, {})[f"{address} . {protocol} . {port_number}"] = ""
        named_ports = [NamedPort(protocol, port.get("name") or "")]
        if port.get("name") in ("dns", "dns-tcp") and protocol in DNS_PORTS:
            named_ports.append(DNS_PORTS[protocol])
        for named_port in policies.named_ports.intersection(named_ports):
            name = named_port.nft_set_name + family.suffix
            elements.setdefault(name, {})[f"{address} . {port_number}"] = ""
    return Ruleset(elements=elements)


def _non_pod_endpoints(slices: Iterable[Object]) -> Iterable[tuple[str, Mapping[str, Any]]]:
    """Yields the address and port of each endpoint that is not a pod."""
    for item in slices:
        for endpoint in item.get("endpoints") or ():
            if item.get("addressType") != "FQDN" and (endpoint.get("targetRef") or {}).get("kind") != "Pod":
                for address in endpoint["addresses"]:
                    yield from ((address, port) for port in usable_ports(item))


def unmanaged_container_ruleset(address: str) -> Ruleset:
    """Exempts the address of a local container that does not belong to a pod."""
    return Ruleset(elements={f"node-pods{families.family_of(address).suffix}": {address: ""}})


def compile_pod_ruleset(
    address: str, pod: Object, namespace_labels: Mapping[str, str], policies: Policies, *, is_local: bool
) -> Ruleset:
    """Compiles an address's set memberships and, for a local pod, the chains that isolate it."""
    namespace, labels = namespace_of(pod), labels_of(pod)
    end = families.family_of(address).suffix
    elements = {
        selection.nft_set_name + end: {address: ""}
        for scope in (namespace, "")
        for selection in policies.peers_by_namespace.get(scope, ())
        if selection.matches(namespace, namespace_labels, labels)
    }
    for port in policies.named_ports & _named_ports(pod):
        port_elements = {
            f"{address} . {port_number}": ""
            for port_number in resolve_named_port(pod, port.protocol, port.name)
        }
        if port_elements:
            elements[port.nft_set_name + end] = port_elements
    if not is_local:
        return Ruleset(elements=elements)
    elements[f"node-pods{end}"] = {address: ""}
    chains: dict[str, tuple[str, ...]] = {}
    selecting_policies = [
        candidate for candidate in policies.by_namespace.get(namespace, ()) if candidate.pods.matches(labels)
    ]
    for direction in DIRECTIONS:
        jump_rules = _jump_rules(selecting_policies, direction)
        if jump_rules:
            chain = f"{direction}-{address.replace(':', '.')}"
            chains[chain] = (*jump_rules, "drop")
            elements[f"{direction}-pods{end}"] = {address: f"goto {chain}"}
            elements[f"itself{end}"] = {f"{address} . {address}": ""}
    return Ruleset(chains, elements=elements)


def _jump_rules(policies: Iterable[Policy], direction: str) -> list[str]:
    return sorted(f"jump {policy.chains[direction]}" for policy in policies if direction in policy.chains)


def _named_ports(pod: Object) -> set[NamedPort]:
    spec = pod.get("spec") or {}
    return {
        NamedPort((port.get("protocol") or "TCP").lower(), port["name"])
        for container in (*(spec.get("containers") or ()), *(spec.get("initContainers") or ()))
        for port in container.get("ports") or ()
        if port.get("name")
    }


def resolve_named_port(pod: Object, protocol: str, name: str) -> Iterable[int]:
    """Resolves a named port in the pod's containers and sidecars."""
    spec = pod.get("spec") or {}
    sidecars = [
        container
        for container in spec.get("initContainers") or ()
        if container.get("restartPolicy") == "Always"
    ]
    for container in (*(spec.get("containers") or ()), *sidecars):
        for port in container.get("ports") or ():
            if port.get("name") == name and (port.get("protocol") or "TCP").lower() == protocol:
                yield int(port["containerPort"])
