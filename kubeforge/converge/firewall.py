"""Turns the features' traffic into each machine's firewall rules. docs/ports.md lists them for users.

`roles/base/files/firewall.py` applies the rules.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubeforge import fan_out, resources
from kubeforge.converge import pod_networks
from kubeforge.inventory import clouds, connection, members, model
from kubeforge.inventory.features import table as features
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

CONFIGURATION_PATH = "/etc/kubeforge/firewall.json"
PROGRAM_PATH = "/etc/kubeforge/firewall.py"
_NO_PYTHON = "its own firewall rules were not checked, because it has no Python yet"
_MAX_LINE_LENGTH = 1000
_PROTOCOL_NAMES = {"4": "IP-in-IP", "50": "ESP", "112": "VRRP", "icmp": "ICMP", "all": "all traffic"}
_SOURCE_NAMES = {
    "machines": "the cluster's machines",
    "control": "the control plane and etcd",
    "pods": "pods",
    "routers": "BGP peers",
}


class Rule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Incoming traffic to allow from address groups, and with `public` from all addresses."""

    purpose: str
    protocol: str
    ports: str = ""
    sources: tuple[str, ...]
    destination: str = ""
    public: bool = False

    def describe(self) -> str:
        traffic_text = f"{self.ports}/{self.protocol}" if self.ports else _PROTOCOL_NAMES[self.protocol]
        destination = f" to {self.destination}" if self.destination else ""
        sources = " and ".join(_SOURCE_NAMES[name] for name in self.sources)
        if self.public:
            sources = "anywhere, unless your own rules may limit it to certain sources"
        return f"allow {traffic_text}{destination} from {sources} ({self.purpose})"


def is_firewall_managed(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether KubeForge may change host firewalls. An open adoption never does."""
    return inventory.settings.manage_firewall and not state.adoption_file.exists()


def machine_firewall_rules(inventory: model.Inventory, machine: model.Machine) -> Iterator[Rule]:
    """Yield the rules for the traffic of a machine's features."""
    for feature in (*features.features_on(inventory, machine), *features.leaving_features(machine)):
        for traffic in feature.traffic(inventory):
            for protocol, _, ports in (text.partition(" ") for text in traffic.protocols):
                yield Rule(
                    purpose=traffic.purpose,
                    protocol=protocol,
                    ports=ports,
                    sources=traffic.sources,
                    destination=traffic.destination,
                    public=traffic.public,
                )
    if port := machine.previous_tunnel_port:
        yield Rule(purpose="the previous pod network", protocol="udp", ports=str(port), sources=("machines",))


def machine_addresses(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    """Return the source addresses of the cluster's machines, including those not yet removed.

    In a cloud, whole networks are returned, so that adding or removing a machine does not change the others.
    """
    if clouds.is_cloud_provider(inventory.settings):
        cloud = inventory.settings.cloud
        return [str(network) for network in (cloud.network, *cloud.access.nodes_from)]
    recorded_addresses = {member.address for member in members.read(state).values()}
    addresses = {text for machine in inventory.machines for text in (machine.address, machine.second) if text}
    return sorted(recorded_addresses | addresses)


def _control_plane_addresses(inventory: model.Inventory, state: states.ClusterState) -> list[str]:
    if clouds.is_cloud_provider(inventory.settings):
        return [str(inventory.settings.cloud.network)]
    recorded_members = members.read(state).values()
    addresses = {
        member.address for member in recorded_members if {"control_plane", "etcd"} & set(member.roles)
    }
    return sorted(addresses | {machine.address for machine in (*inventory.control_plane, *inventory.etcd)})


def exposes_pods(inventory: model.Inventory) -> bool:
    """Return whether the inventory asks for pod IPs that the network can reach."""
    bgp = inventory.settings.network.bgp
    return bool(bgp.peers) and "pods" in bgp.announce


def cluster_variables(inventory: model.Inventory, state: states.ClusterState) -> dict[str, Any]:
    """Return the address groups that the rules name."""
    return {
        "kubeforge_manage_firewall": is_firewall_managed(inventory, state),
        "kubeforge_machine_sources": machine_addresses(inventory, state),
        "kubeforge_control_plane_sources": _control_plane_addresses(inventory, state),
        "kubeforge_router_sources": [peer.address for peer in inventory.settings.network.bgp.peers],
        **({"kubeforge_exposes_pods": True} if exposes_pods(inventory) else {}),
    }


def describe_firewall_rules(inventory: model.Inventory, machine: model.Machine) -> Iterator[str]:
    """Yield the lines that `plan` shows for a machine that gets its first rules."""
    settings = inventory.settings
    if not settings.manage_firewall:
        yield "add no rules, because manage_firewall is false"
        return
    yield from (rule.describe() for rule in machine_firewall_rules(inventory, machine))
    if machine in inventory.cluster:
        pods = ",".join(pod_networks.pod_cidrs(inventory))
        if exposes_pods(inventory):
            yield f"forward traffic from and to {pods} (pods, which BGP announces)"
        else:
            yield f"forward traffic from {pods} (pods), and to them only from the cluster or a published port"


class _Configuration(msgspec.Struct, frozen=True):
    """The parts of a machine's file that `plan` describes."""

    rules: tuple[Rule, ...]
    groups: dict[str, list[str]] = {}
    forward: tuple[str, ...] = ()
    exposes_pods: bool = False

    def lines(self) -> list[str]:
        lines = [rule.describe() for rule in self.rules]
        lines += [
            f"count {address} among {title}"
            for name, title in _SOURCE_NAMES.items()
            for address in self.groups.get(name, ())
        ]
        direction = "from and to" if self.exposes_pods else "from"
        return lines + [f"forward traffic {direction} {network} (pods)" for network in self.forward]


def describe_rule_changes(
    inventory: model.Inventory, machine: model.Machine, old: str, new: str
) -> list[str]:
    """Describe what differs between two versions of a machine's file, or all rules if it had none."""
    try:
        before, after = (msgspec.json.decode(text, type=_Configuration).lines() for text in (old, new))
    except msgspec.DecodeError, KeyError, RecursionError:
        return list(describe_firewall_rules(inventory, machine))
    added, removed = set(after) - set(before), set(before) - set(after)
    return [*(it for it in after if it in added), *(f"no longer {it}" for it in before if it in removed)]


def lockout_warnings(
    inventory: model.Inventory, state: states.ClusterState, machine: model.Machine
) -> list[str]:
    """Return what this release's program says about a machine's own rules. It changes nothing there.

    Raises: ssh.Unreachable.
    """
    if not is_firewall_managed(inventory, state):
        return []
    groups = {"machines": machine_addresses(inventory, state), "pods": pod_networks.pod_cidrs(inventory)}
    return _ask_program(state, machine, "check", list(machine_firewall_rules(inventory, machine)), groups)


def explain_closed_ports(
    state: states.ClusterState, machine: model.Machine, rules: Sequence[Rule]
) -> list[str]:
    """Name the machine's firewalls that close the ports of these rules, and the commands that open them."""
    try:
        lines = _ask_program(state, machine, "explain", rules, {"machines": [machine.address]})
    except ssh.Unreachable:
        return []
    return [line[:_MAX_LINE_LENGTH] for line in lines[: 3 * len(rules)] if line != _NO_PYTHON]


def _ask_program(
    state: states.ClusterState,
    machine: model.Machine,
    action: str,
    rules: Sequence[Rule],
    groups: Mapping[str, Sequence[str]],
) -> list[str]:
    """Raises: ssh.Unreachable."""
    configuration = {"rules": rules, "groups": groups, "forward": [], "block_metadata": []}
    source = resources.path("roles/base/files/firewall.py").read_text()
    # The program goes through standard input, because sudo logs command lines.
    loader = "import json, sys; exec(json.loads(sys.stdin.readline()))"
    script = (
        t"if python3 -IS -c 'import sys; sys.exit(sys.version_info < (3, 10))' 2>/dev/null; "
        t"then python3 -IS -c {loader} - {action}; "
        t"else echo {_NO_PYTHON}; fi"
    )
    stdin = b"\n".join(map(msgspec.json.encode, (source, configuration))).decode()
    with ssh.connect(machine, state.known_hosts) as client:
        return ssh.run_as_root(client, machine, script, stdin).splitlines()


def grouped_lockout_warnings(
    inventory: model.Inventory, state: states.ClusterState, machines: Sequence[model.Machine]
) -> list[str]:
    """Return each of the `lockout_warnings` once, after the names of its machines."""

    def check(machine: model.Machine) -> list[str]:
        try:
            # A fresh minimal image has no Python, and then neither ufw nor firewalld.
            return [text for text in lockout_warnings(inventory, state, machine) if text != _NO_PYTHON]
        except ssh.Unreachable as error:
            return [f"its own firewall rules could not be checked ({error})"]

    names_by_warning: dict[str, list[str]] = {}
    results = fan_out.run(check, machines, limit=connection.parallel_connections(inventory))
    for machine, warnings in zip(machines, results, strict=True):
        for warning in warnings:
            names_by_warning.setdefault(warning, []).append(machine.name)
    return [f"{', '.join(names)}: {warning}" for warning, names in names_by_warning.items()]
