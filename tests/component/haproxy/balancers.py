"""Runs the roles' keepalived and HAProxy in network namespaces, in front of stand-ins for API servers."""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jinja2
import yaml

from tests.component.apiserver.running_server import Authority
from tests.component.network.vrrp_machines import ROLES, Machine, Network


def render(machine: Machine, role: str, template: str, variables: dict[str, Any]) -> str:
    """Renders a role's template, with the machine's directory instead of the system's directories."""
    defaults = yaml.safe_load((ROLES / role / "defaults/main.yml").read_text())
    source = (ROLES / role / "templates" / template).read_text()
    text = jinja2.Template(source, trim_blocks=True).render(defaults | variables)
    for directory in ("/run/haproxy/", "/run/"):
        text = text.replace(directory, f"{machine.directory}/")
    return text.replace("/etc/kubeforge/address_guard.json", f"{machine.directory}/guard.json")


def start_api_server(machine: Machine) -> None:
    identity = (str(machine.directory.parent / name) for name in ("server.crt", "server.key"))
    machine.start(
        "api", sys.executable, str(ROLES.parent / "tests/molecule/readyz.py"), machine.address, *identity
    )


def role_variables(network: Network, machine: Machine, count: int = 3) -> dict[str, Any]:
    return {
        "haproxy_bind_address": network.virtual_ip,
        "haproxy_maxconn": 100,
        "haproxy_servers": [{"name": peer.name, "address": peer.address} for peer in network.machines],
        "keepalived_virtual_address": network.virtual_ip,
        "keepalived_address": machine.address,
        "keepalived_machines": [peer.address for peer in network.machines[:count]],
        "__keepalived_interface": "eth0",
        "__keepalived_priority": 200 - 10 * network.machines.index(machine),
    }


def start_load_balancer(
    network: Network, machine: Machine, ca_file: Path, count: int = 3, **overrides: Any
) -> None:
    variables = role_variables(network, machine, count) | overrides
    haproxy = machine.directory / "haproxy.cfg"
    text = render(machine, "haproxy", "haproxy.cfg.j2", variables)
    haproxy.write_text(text.replace("/etc/haproxy/kubernetes-ca.crt", str(ca_file)))
    machine.start("haproxy", "haproxy", "-db", "-f", str(haproxy))
    guard = render(machine, "keepalived", "address_guard.json.j2", variables)
    (machine.directory / "guard.json").write_text(guard)
    machine.start_keepalived(render(machine, "keepalived", "keepalived.conf.j2", variables))


@contextlib.contextmanager
def running_network(directory: Path, count: int = 3, **overrides: Any) -> Iterator[Network]:
    """Yields three machines with API servers, of which the first ``count`` are load balancers."""
    ca = Authority(directory)
    certificate, key = ca.issue("kube-apiserver", usage="server", names=("kubernetes",))
    Path(certificate).rename(directory / "server.crt")
    Path(key).rename(directory / "server.key")
    network = Network(directory)
    try:
        for machine in network.machines[:count]:
            start_load_balancer(network, machine, ca.cafile, count, **overrides)
        # As during the first installation, the address exists before any API server does.
        network.wait_for_holder(*network.machines)
        for machine in network.machines:
            start_api_server(machine)
        yield network
    finally:
        network.close()
