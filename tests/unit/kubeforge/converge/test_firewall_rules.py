"""Which ports each machine opens in its host firewall."""

import runpy
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from kubeforge.converge import firewall
from kubeforge.inventory import load
from kubeforge.state import local as states

INVENTORY = load.load(Path(__file__).parents[4] / "inventories/local.yml")


def open_ports(machine, source=None):
    """Returns the ports that are open to an address group, or else to everyone."""
    rules = firewall.machine_firewall_rules(INVENTORY, INVENTORY.find_machine(machine))
    return {rule.ports for rule in rules if (source in rule.sources if source else rule.public)}


def test_firewall_opens_the_api_to_everyone_only_on_the_load_balancer():
    assert (open_ports("lb1"), open_ports("cp1"), open_ports("w1")) == (
        {"6443"},
        *[{"80", "443", "30000-32767"}] * 2,
    )


def test_firewall_lets_pods_reach_neither_etcd_nor_unlisted_ports():
    assert open_ports("cp1", "pods") - open_ports("cp1") == {"6443", "53", "10253", "4443", "10250"}
    assert open_ports("cp1", "control") == {"2379-2380"}


def test_firewall_is_unmanaged_when_disabled_or_during_adoption(tmp_path):
    state = states.ClusterState(tmp_path)
    unmanaged = replace(INVENTORY, settings=replace(INVENTORY.settings, manage_firewall=False))
    assert firewall.is_firewall_managed(INVENTORY, state) and not firewall.is_firewall_managed(
        unmanaged, state
    )
    state.adoption_file.touch()
    assert not firewall.is_firewall_managed(INVENTORY, state)


def test_plan_describes_each_firewall_rule():
    lines = list(firewall.describe_firewall_rules(INVENTORY, INVENTORY.find_machine("cp1")))
    assert "allow 2379-2380/tcp from the control plane and etcd (etcd)" in lines
    assert "allow VRRP from the cluster's machines (metal_load_balancer)" in lines


_RICH = 'rich rules:\n\trule family="ipv6" source address="2001:db8::/32"'


@pytest.mark.parametrize(
    ("zone", "is_restricted"),
    [
        (f"public\n  {_RICH} accept", True),
        (f'public\n  {_RICH} port port="6440-6449" protocol="tcp" accept', True),
        (f'public\n  {_RICH} service name="outer" accept', True),
        (f'public\n  {_RICH} service name="unknown" accept', True),
        (f'public\n  {_RICH} protocol value="tcp" accept', True),
        ("work (active)\n  sources: 203.0.113.0/24\n  ports: 6000-7000/tcp", True),
        ("trusted (active)\n  target: ACCEPT\n  interfaces: wg0", True),
        ("own (active)\n  ingress-zones: work\n  egress-zones: HOST\n  services: api", True),
        (f'public\n  {_RICH} port port="6443" protocol="udp" accept', False),
        (f"public\n  {_RICH} drop", False),
        ("public (active)\n  target: default\n  interfaces: eth0\n  ports: 22/tcp", False),
        ("trusted\n  target: ACCEPT\n  interfaces: \n  sources: ", False),
        ("trusted (active)\n  target: ACCEPT\n  sources: 198.51.100.9", False),
        ("docker (active)\n  target: ACCEPT\n  interfaces: docker0", False),
    ],
)
def test_firewalld_zones_restrict_a_public_port_if_they_may_allow_it_for_some(tmp_path, zone, is_restricted):
    (tmp_path / "services").mkdir()
    (tmp_path / "services/api.xml").write_text('<service><port protocol="tcp" port="6443"/></service>')
    (tmp_path / "services/outer.xml").write_text('<service><include service="api"/></service>')
    source = (Path(__file__).parents[4] / "roles/base/files/firewall.py").read_text()
    (tmp_path / "firewall.py").write_text(source.replace("/etc/firewalld", str(tmp_path)))
    program = runpy.run_path(str(tmp_path / "firewall.py"))
    rules = [program["Rule"]("tcp", "6443", public=True)]
    configuration = program["Configuration"]({"machines": ["198.51.100.9"]}, rules, [], [])
    listing = f"block\n  target: %%REJECT%%\n\n{zone}\n"
    assert ("6443" in program["firewalld_restrictions"](configuration, listing)) == is_restricted


_FIREWALL_CMD = """#!/bin/sh
[ "$1" = --reload ] || exit 0
echo reload >> "$0.log"
test -e "$0.works"
"""


def test_failed_reload_of_firewalld_is_repeated_once(tmp_path, monkeypatch):
    command = tmp_path / "firewall-cmd"
    command.write_text(_FIREWALL_CMD)
    command.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    source = (Path(__file__).parents[4] / "roles/base/files/firewall.py").read_text()
    (tmp_path / "firewall.py").write_text(source.replace("/etc/firewalld", str(tmp_path)))
    program = runpy.run_path(str(tmp_path / "firewall.py"))
    rules = [program["Rule"]("tcp", "6443", public=True)]
    configuration = program["Configuration"]({"machines": ["198.51.100.9"]}, rules, [], [])
    with pytest.raises(subprocess.CalledProcessError):
        program["add_firewalld_policies"](configuration)
    (tmp_path / "firewall-cmd.works").touch()
    for _ in range(2):
        program["add_firewalld_policies"](configuration)
    assert (tmp_path / "firewall-cmd.log").read_text().split() == ["reload"] * 2
    assert any(tmp_path.glob("policies/kubeforge-*"))
