"""`network.bgp`: its validation errors, and the configuration that each machine gets."""

from pathlib import Path

import msgspec
import pytest
import yaml

from control_plane.node.network import bgp as node
from kubeforge import errors
from kubeforge.config import bgp
from kubeforge.converge import variables
from kubeforge.inventory import load, model
from kubeforge.preflight import checks
from kubeforge.state import local as states
from kubeforge.status import machine_status

ROUTER = "{address: 192.0.2.1, asn: 64513}"


def inventory(directory: Path, network: str, more: str = "") -> model.Inventory:
    path = directory / "my.yml"
    path.write_text(
        f"""all:
  vars:
    kubeforge:
      name: test
      network: {network}
      {more}
  children:
    control_plane: {{hosts: {{cp1: {{ansible_host: 192.0.2.11, kubeforge_node_labels: {{rack: a}}}}}}}}
    workers: {{hosts: {{w1: {{ansible_host: 192.0.2.21, kubeforge_node_labels: {{rack: b}}}}}}}}
"""
    )
    return load.load(path)


@pytest.mark.parametrize(
    ("network", "expected"),
    [
        pytest.param("{bgp: {asn: 64512}}", "no peers are listed, so nothing is announced", id="no-peers"),
        pytest.param(f"{{bgp: {{peers: [{ROUTER}]}}}}", "need an AS number", id="no-own-asn"),
        pytest.param(
            f"{{bgp: {{asn: 1, peers: [{ROUTER}]}}}}", "there are no load balancer addresses", id="no-pool"
        ),
        pytest.param(
            f"{{bgp: {{asn: 1, announce: [pods], peers: [{ROUTER}, {ROUTER}]}}}}",
            "is listed twice",
            id="twice",
        ),
        pytest.param(
            "{bgp: {asn: 1, announce: [pods], peers: [{address: 'fe80::1', asn: 2}]}}",
            "'fe80::1' is not a router's IP address",
            id="link-local",
        ),
        pytest.param(
            "{bgp: {asn: 1, announce: [pods], peers: [{address: 192.0.2.1, asn: 2, password: 'a\"b'}]}}",
            "printable ASCII characters, without",
            id="password",
        ),
        pytest.param(
            "{bgp: {asn: 1, announce: [pods], peers: "
            "[{address: 192.0.2.1, asn: 2, node_selector: {rack: c}}]}}",
            "no machine has these labels",
            id="selector",
        ),
        pytest.param(
            f"{{plugin: calico, bgp: {{asn: 1, announce: [pods], peers: [{ROUTER}]}}}}",
            "network.plugin is calico; use that plugin's own settings",
            id="plug-in",
        ),
    ],
)
def test_invalid_bgp_settings_are_rejected(tmp_path: Path, network: str, expected: str) -> None:
    with pytest.raises(errors.ConfigError) as caught:
        inventory(tmp_path, network)
    assert any(expected in problem for problem in caught.value.problems), caught.value.problems


def test_each_machine_gets_its_bgp_peers_in_node_config_format(tmp_path: Path) -> None:
    peers = "[{address: 192.0.2.1, asn: 64513, password: \"{{ '{{x' }}\", node_selector: {rack: a}}]"
    loaded = inventory(tmp_path, f"{{bgp: {{asn: 64512, announce: [pods], peers: {peers}}}}}")
    hosts = variables.build_ansible_inventory(loaded, states.ClusterState(tmp_path / "state"), {})["all"][
        "hosts"
    ]
    configs = {name: node.decode(msgspec.json.encode(host["kubeforge_bgp"])) for name, host in hosts.items()}
    assert configs["cp1"].peers == (node.Peer("192.0.2.1", 64513, 179, "{{x"),)
    assert configs["w1"].peers == (), "it has no router, and announces in no other way"
    assert 'password: !unsafe "{{x"' in variables.dump_yaml(hosts).replace("'", '"')
    assert yaml.safe_load(variables.dump_yaml({"a": "{{ b }}"})) == {"a": "{{ b }}"}, (
        "other variables are Ansible's"
    )
    ports = {machine.name: checks.listening_ports(loaded, machine).get(179) for machine in loaded.machines}
    assert ports == {"cp1": f"{bgp.UNIT}.service", "w1": None}, "somebody's router there is in the way"


def test_bgp_allows_any_load_balancer_range_but_no_interface(tmp_path: Path) -> None:
    network = f"{{bgp: {{asn: 64512, peers: [{ROUTER}]}}}}"
    inventory(tmp_path, network, "metal_load_balancer: {addresses: [198.51.100.0/24]}")
    with pytest.raises(errors.ConfigError, match=r"for keepalived, but network\.bgp announces"):
        inventory(tmp_path, network, "metal_load_balancer: {addresses: [198.51.100.0/24], interface: eth1}")


def test_down_bgp_sessions_are_reported_by_peer_address() -> None:
    lines = ["active", "{}", "bgp=192.0.2.1", "certificate=x y", "bgp=2001:db8::1"]
    assert list(machine_status.down_bgp_peers(lines)) == ["192.0.2.1", "2001:db8::1"]
