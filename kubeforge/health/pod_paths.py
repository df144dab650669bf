"""Tests pod traffic between nodes without creating pods, and names the cause of a failure.

The collection's `pod_traffic` program sends the packets. It needs the built-in pod network.
"""

import contextlib
import ipaddress
from collections.abc import Iterator, Mapping, Sequence

from kubeforge import fan_out
from kubeforge.converge import firewall, programs
from kubeforge.health import reports
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

TIMEOUT = 3.0
"""Seconds for which packets are repeated, on an ordinary machine."""
_GROUP_SIZE = 8
_MAX_SHOWN = 3
_MTU_RANGE = range(576, 65536)
_WIREGUARD_PORT = 51820


def paths(names: Sequence[str]) -> dict[str, Sequence[str]]:
    """Return the nodes that each node tests: all pairs of a small cluster, and each node of a large one."""
    if len(names) <= _GROUP_SIZE:
        return {name: [other for other in names if other != name] for name in names if names[1:]}
    ring = [*names, *names[:_GROUP_SIZE]]
    return {
        ring[start]: ring[start + 1 : start + _GROUP_SIZE + 1] for start in range(0, len(names), _GROUP_SIZE)
    }


def _has_pod_address(report: reports.Report, pod_cidr: str) -> bool:
    """A machine must not direct the others' packets anywhere else than to itself."""
    with contextlib.suppress(ValueError):
        return (
            ipaddress.ip_address(report.pod_address) in ipaddress.ip_network(pod_cidr)
            and report.pod_mtu in _MTU_RANGE
        )
    return False


def find_problems(
    inventory: model.Inventory,
    state: states.ClusterState,
    pod_cidrs: Mapping[str, str],
    machine_reports: Mapping[str, reports.Report],
) -> list[str]:
    """Test the paths between the nodes in `pod_cidrs` whose kube-network works."""
    working = {
        machine.name: report
        for machine in inventory.cluster
        if machine.name in pod_cidrs and (report := machine_reports.get(machine.name))
        if "pod-traffic" in report.features
        and not report.services.get("kube-network", reports.Service()).problem
    }
    machines = {machine.name: machine for machine in inventory.cluster}
    targets = {name: report for name, report in working.items() if _has_pod_address(report, pod_cidrs[name])}
    destinations = paths(list(working))

    def probe(source: str) -> dict[tuple[str, str], str]:
        own = targets.get(source)
        peers = {
            name: {
                "address": machines[name].address,
                "pod_address": report.pod_address,
                "mtu": min(report.pod_mtu, (own or report).pod_mtu),
            }
            for name in destinations[source]
            if (report := targets.get(name))
        }
        if not peers:
            return {}
        params = {
            "source": own.pod_address if own else "",
            "peers": peers,
            "timeout": TIMEOUT * working[source].slowdown,
        }
        with programs.start(machines[source], state.known_hosts, ssh.SCRIPT_TIMEOUT_SECONDS) as process:
            reply = process.call(("pod_traffic",), params)
        if reply.get("failed"):
            raise ssh.Unreachable(source, reply["msg"].strip().rpartition("\n")[2], "check the machine")
        return {(source, name): failure for name, failure in reply["failures"].items() if name in peers}

    problems, pairs = [], dict[str, list[tuple[str, str]]]()
    for outcome in fan_out.outcomes(probe, destinations, expected=ssh.Unreachable, read_only=True):
        try:
            for pair, failure in outcome.result().items():
                if pair[::-1] not in pairs.setdefault(failure, []):
                    pairs[failure].append(pair)
        except ssh.Unreachable as error:
            problems.append(f"Pod traffic could not be tested from {outcome.item}: {error.cause}")
    for failure, failed in pairs.items():
        places = ", ".join(f"{first} and {second}" for first, second in failed[:_MAX_SHOWN])
        places += f", and {len(failed) - _MAX_SHOWN} more pairs of nodes" if failed[_MAX_SHOWN:] else ""
        cause = _describe_cause(inventory, state, failure, [machines[name] for name in failed[0]])
        problems.append(f"Pod traffic fails between {places}: {cause}")
    return problems


def _describe_cause(
    inventory: model.Inventory, state: states.ClusterState, failure: str, pair: Sequence[model.Machine]
) -> str:
    network = inventory.settings.network
    if failure == "size":
        return "large packets are lost. Set a lower `network.mtu`, run `kubeforge up`, and restart the pods."
    if closure := next(_tunnel_closures(inventory, state, pair), ""):
        return closure
    if failure == "node":
        source, target = pair
        return (
            f"{source.name} does not reach {target.address} either. Check the routes and firewalls between "
            "them. A VPN must connect each node to every other one."
        )
    if network.encryption == "ipsec":
        return "the nodes reach each other, but IPsec does not. See `kubeforge logs -u strongswan`."
    if port := _tunnel_port(inventory):
        return f"the nodes reach each other, but not through their tunnel. Allow {port}/udp between them."
    return (
        "the nodes reach each other, but packets with pods' addresses are dropped, as by a VPN, a router or "
        "a firewall. Allow them, or set `network.mode: vxlan`."
    )


def _tunnel_port(inventory: model.Inventory) -> int:
    network = inventory.settings.network
    if network.encryption != "none":
        return _WIREGUARD_PORT if network.encryption == "wireguard" else 0
    return network.vxlan_port if network.mode == "vxlan" else 0


def _tunnel_closures(
    inventory: model.Inventory, state: states.ClusterState, machines: Sequence[model.Machine]
) -> Iterator[str]:
    """Name the host firewalls that close the port of the pod network's tunnel."""
    if port := _tunnel_port(inventory):
        rule = firewall.Rule(purpose="pod network", protocol="udp", ports=str(port), sources=("machines",))
        for machine in machines:
            for line in firewall.explain_closed_ports(state, machine, [rule]):
                yield f"on {machine.name}, {line}"
