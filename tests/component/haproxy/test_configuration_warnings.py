"""The real HAProxy and keepalived accept the roles' configurations without a warning.

A warning is how both announce that a later version will reject a configuration.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import Authority
from tests.component.haproxy.balancers import render, role_variables
from tests.component.network.vrrp_machines import Network, check_keepalived_configuration


@pytest.fixture(scope="module", params=["ipv4", "ipv6"])
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    directory = tmp_path_factory.mktemp("warnings")
    with contextlib.closing(Network(directory, ipv6=request.param == "ipv6")) as network:
        yield network


def test_haproxy_has_no_warning_about_the_api_load_balancer(network: Network, tmp_path: Path) -> None:
    machine, path = network.machines[0], tmp_path / "haproxy.cfg"
    variables = role_variables(network, machine) | {"haproxy_extra_binds": [{"address": "", "port": 7443}]}
    text = render(machine, "haproxy", "haproxy.cfg.j2", variables)
    path.write_text(text.replace("/etc/haproxy/kubernetes-ca.crt", str(Authority(tmp_path).cafile)))
    result = subprocess.run(["haproxy", "-c", "-f", path], capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize("machine_count", [1, 3])
def test_keepalived_has_no_warning_about_the_virtual_ip(
    network: Network, tmp_path: Path, machine_count: int
) -> None:
    machine, path = network.machines[0], tmp_path / "keepalived.conf"
    variables = role_variables(network, machine, machine_count) | {
        "keepalived_prefix": 128 if ":" in machine.address else 32,
        "keepalived_extra_addresses": [{"address": f"{network.virtual_ip[:-1]}1", "interface": "eth0"}],
    }
    path.write_text(render(machine, "keepalived", "keepalived.conf.j2", variables))
    check_keepalived_configuration(machine.space, path)
