"""Importers select VXLAN where plain routes cannot work."""

import pytest

from tests.unit.kubeforge.inventory.importers.installer_files import convert_inventory


def k0sctl(first: str, second: str, extra: str = "") -> str:
    return f"""
        kind: Cluster
        spec:
          hosts:
            - {{role: controller, ssh: {{address: "{first}"}}, {extra}}}
            - {{role: worker, ssh: {{address: "{second}"}}}}
    """


@pytest.mark.parametrize(
    ("kind", "content", "mode", "note"),
    [
        ("k0sctl", k0sctl("100.101.1.1", "100.101.1.2"), "vxlan", "Tailscale"),
        ("k0sctl", k0sctl("10.0.0.1", "10.0.0.2", "privateInterface: wg0"), "vxlan", "wg0 is a VPN's"),
        ("k0sctl", k0sctl("10.0.0.1", "192.168.1.2"), "vxlan", "different subnets"),
        ("k0sctl", k0sctl("100.101.1.1", "10.0.0.2", "privateAddress: 10.0.0.1"), "routes", ""),
        (
            "kubeadm",
            "{kind: InitConfiguration, localAPIEndpoint: {advertiseAddress: 100.99.0.1}}",
            "vxlan",
            "Tail",
        ),
        ("kubespray", "[kube_control_plane]\na ansible_host=10.0.0.1 ip=100.99.0.1", "vxlan", ""),
        ("k3s", "node-ip: 100.99.0.1\nflannel-backend: host-gw", "routes", "set it to vxlan"),
    ],
)
def test_machines_on_a_vpn_or_in_several_subnets_get_vxlan(kind, content, mode, note, tmp_path, capsys):
    inventory, output = convert_inventory(kind, content, tmp_path, capsys)
    assert inventory.settings.network.mode == mode and note in output
