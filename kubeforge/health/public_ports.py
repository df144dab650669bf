"""Tests the API's and the gateway's ports from the admin host, and names the firewall that closes them."""

import re
import socket
from collections.abc import Mapping, Sequence

import msgspec

from kubeforge import fan_out
from kubeforge.converge import firewall
from kubeforge.health import functions, reports
from kubeforge.inventory import clouds, connection, model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

TIMEOUT = 2.5
"""Seconds for a connection, in which the kernel repeats a lost packet."""
_MAX_MACHINES = 16
_MAX_API_MACHINES = 3
_NO_CONNECTION = re.compile(
    r"timed out|refused|no route to host|unreachable|connect call failed", re.IGNORECASE
)


class Findings(msgspec.Struct, frozen=True):
    """`problems` are caused by a machine's firewall. `warnings` may be meant, or be the admin host's own."""

    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def _public_rule(port: int) -> firewall.Rule:
    return firewall.Rule(purpose="", protocol="tcp", ports=str(port), sources=(), public=True)


def _connection_problem(host: str, port: int) -> str:
    try:
        socket.create_connection((host, port), TIMEOUT).close()
    except OSError as error:
        return error.strerror or str(error)
    return ""


def _is_reached_directly(machine: model.Machine) -> bool:
    """Behind a bastion or a forwarded port, the machine's address may be another host's on this network."""
    is_forwarded = machine.ssh_port != 22 and machine.ssh_host != machine.address
    return not (machine.is_admin_host or is_forwarded or connection.proxy_command(machine))


def check_gateway(
    inventory: model.Inventory, state: states.ClusterState, machine_reports: Mapping[str, reports.Report]
) -> Findings:
    """Connect to the gateways that answer on their own machines, at the address that SSH uses.

    A cloud's firewall and a gateway's own bind addresses restrict the ports on purpose.
    """
    settings = inventory.settings
    has_own_addresses = any("http" in flag for flag in settings.component_flags.get("gateway", {}))
    if (
        "gateway-ports" in settings.upgrade.skip_checks
        or clouds.is_cloud_provider(settings)
        or has_own_addresses
    ):
        return Findings()
    machines = [
        machine
        for machine in inventory.cluster
        if machine_reports.get(machine.name, reports.Report()).features.get("gateway") == ""
        and _is_reached_directly(machine)
    ][:_MAX_MACHINES]

    def check(machine: model.Machine) -> tuple[str, list[str]]:
        ports = (machine.ssh_port, *settings.gateway.ports)
        ssh_problem, *results = fan_out.run(lambda port: _connection_problem(machine.ssh_host, port), ports)
        closed = {port: problem for port, problem in zip(ports[1:], results, strict=True) if problem}
        if ssh_problem or not closed:  # ssh's own configuration may have an alias or a bastion.
            return "", []
        summary = " and ".join(f"port {port} ({problem})" for port, problem in closed.items())
        return summary, firewall.explain_closed_ports(state, machine, list(map(_public_rule, closed)))

    names_by_text: dict[tuple[bool, str], list[str]] = {}
    for machine, (summary, causes) in zip(machines, fan_out.run(check, machines), strict=True):
        unexplained = f"{summary} may be closed by a firewall between the two"
        for cause in causes or ([unexplained] if summary else []):
            names_by_text.setdefault((bool(causes) and settings.manage_firewall, cause), []).append(
                machine.name
            )
    lines: dict[bool, list[str]] = {True: [], False: []}
    for (is_problem, cause), names in names_by_text.items():
        lines[is_problem].append(
            f"The admin host does not reach the gateway on {', '.join(names)}: {cause} "
            f"({functions.hint('gateway-ports')})"
        )
    return Findings(tuple(lines[True]), tuple(lines[False]))


def explain_unreachable_api(inventory: model.Inventory, state: states.ClusterState, reason: str) -> list[str]:
    """Say why the admin host gets no connection to an API that the machines can connect to.

    `reason` is that of the failed request.
    """
    if not _NO_CONNECTION.search(reason):
        return []
    port = inventory.settings.api.port
    machines: Sequence[model.Machine] = (inventory.load_balancer or inventory.control_plane)[
        :_MAX_API_MACHINES
    ]
    code = (
        f"import socket; socket.create_connection({(inventory.api_host, port)!r}, {TIMEOUT}); print('open')"
    )

    def explain(machine: model.Machine) -> list[str] | None:
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                output = ssh.run_as_root(client, machine, t"python3 -IS -c {code} connect")
        except ssh.Unreachable:
            return None
        if output.split()[-1:] != ["open"]:
            return None
        rules = [
            rule
            for rule in firewall.machine_firewall_rules(inventory, machine)
            if rule.purpose.startswith("API") and rule.public
        ]
        return [f"On {machine.name}, {line}" for line in firewall.explain_closed_ports(state, machine, rules)]

    results = [lines for lines in fan_out.run(explain, machines) if lines is not None]
    if not results or not _connection_problem(inventory.api_host, port):
        return []
    advice = (
        "Check `cloud.access.api_from`."
        if clouds.is_cloud_provider(inventory.settings)
        else "Check its route and VPN, and the firewalls between them."
    )
    summary = f"The machines reach port {port} of {inventory.api_host}, but the admin host does not."
    causes = [line for lines in results for line in lines]
    return [summary, *causes] if causes else [f"{summary} {advice}"]
