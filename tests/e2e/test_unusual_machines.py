"""Machines with a second network and default route, NetworkManager, firewalld and strict sudo settings."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.e2e import machines
from tests.e2e.cluster import Cluster, eventually, idle_pod, pod, web_server
from tests.support import egress

_NETWORK = "10.69.0.0/24"
_ADDRESSES = {"node1": "10.69.0.11", "node2": "10.69.0.12"}
_INSTALL = """
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends {} >/dev/null
"""
# Without udev, NetworkManager manages devices only if /sys is read-only.
_NETWORK_MANAGER = r"""
mkdir -p /etc/systemd/system/NetworkManager.service.d /etc/NetworkManager/conf.d
printf '[Service]\nReadOnlyPaths=/sys\n' >/etc/systemd/system/NetworkManager.service.d/container.conf
printf '[main]\ndns=none\n[keyfile]\nunmanaged-devices=interface-name:storage0\n' \
  >/etc/NetworkManager/conf.d/10-theirs.conf
""" + _INSTALL.format("network-manager ethtool")
_CONNECTION = """
systemctl start NetworkManager
nmcli connection add type ethernet ifname eth0 con-name lan ipv4.method manual ipv4.addresses 10.69.0.11/24 \
  ipv4.gateway 10.69.0.1 ipv4.route-metric 100 ipv6.method ignore
nmcli connection up lan
"""
# Like a VLAN, a macvlan is stacked on eth0, and every kernel for these tests has it.
_SECOND_NETWORK = """
ip link add storage0 link eth0 type macvlan mode bridge
ip address add 10.100.0.{}/24 dev storage0
ip link set storage0 up
"""
_PREFER_SECOND_NETWORK = """
ip route del default
ip route add default via 10.69.0.1 metric 100
ip route add default via 10.100.0.11 metric 50
"""
_DEAD_SOURCE = """
echo 'deb file:/nonexistent stable main' >/etc/apt/sources.list.d/dead.list
dpkg --purge --force-depends containernetworking-plugins >/dev/null 2>&1
rm -f /var/lib/apt/lists/*_*
"""


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[machines.Servers]:
    with machines.provision_servers(tmp_path, "e2e-unusual-servers", _NETWORK, _ADDRESSES) as created:
        egress.restrict_egress(created.name, _NETWORK, mirror_for=os.environ.get("E2E_RELEASE") or "bookworm")
        created.add_sudo_user("ops")
        created.shell("node1", _NETWORK_MANAGER + _CONNECTION + _SECOND_NETWORK.format(11) + _DEAD_SOURCE)
        created.shell("node2", _INSTALL.format("firewalld netbase") + "systemctl start firewalld")
        created.shell("node2", _SECOND_NETWORK.format(12) + _PREFER_SECOND_NETWORK)
        yield created


def test_preflight_names_what_would_break_and_the_cluster_works_once_that_is_fixed(
    servers: machines.Servers, tmp_path: Path
) -> None:
    network = {"mode": "vxlan", "vxlan_port": 4790, "vxlan_checksum_offload": False, "mtu": 1500}
    settings = {"name": "e2e-unusual", "datastore": "sqlite", "cgroup_driver": "cgroupfs", "network": network}
    node1, node2 = ({"hosts": {name: {"ansible_host": address}}} for name, address in _ADDRESSES.items())
    inventory = servers.add_connection_settings(
        {
            "all": {
                "vars": {"ansible_user": "ops", "kubeforge": settings},
                "children": {"control_plane": node1, "workers": node2},
            }
        }
    )
    cluster = Cluster(tmp_path, "e2e-unusual", inventory)
    for name in _ADDRESSES:
        servers.shell(name, "echo 'Defaults use_pty,requiretty' >/etc/sudoers.d/00-policy")

    refusal = cluster.kubeforge("up", expect=4).stderr
    assert "node1: service_cidr 10.96.0.0/12 overlaps the network 10.100.0.0/24 of storage0" in refusal
    assert "such as 10.128.0.0/16" in refusal
    assert "set network.mtu to 1450 or less" in refusal
    assert "`Defaults:ops !requiretty` with visudo on node2" in refusal

    for name in _ADDRESSES:
        servers.shell(name, "echo 'Defaults:ops !requiretty' >>/etc/sudoers.d/ops")
    settings["service_cidr"], network["mtu"] = "10.128.0.0/16", 1450
    cluster.inventory.write_text(yaml.safe_dump(inventory))
    assert "a pod reaches a pod by Service address" in cluster.up("-v")
    assert "dstport 4790 " in servers.shell("node2", "ip -d link show kubeforge.1")
    assert "tx-checksumming: off" in servers.shell("node1", "ethtool -k kubeforge.1")
    assert "overlaps" not in cluster.kubeforge("doctor").stdout

    cluster.apply(
        pod("first", web_server(), nodeName="node1"),
        idle_pod("second", nodeName="node2"),
        namespace="default",
    )
    cluster.wait("pod/first", "pod/second", condition="condition=Ready", namespace="default", seconds=120)
    servers.shell("node1", "nmcli networking off; nmcli networking on; nmcli --wait 30 connection up lan")
    devices = servers.shell("node1", "nmcli --terse --fields DEVICE,STATE device").splitlines()
    assert {"cni0:unmanaged", "storage0:unmanaged"} <= set(devices)
    address = cluster.get("pod", "first", namespace="default")["status"]["podIP"]
    probe = ("exec", "second", "--", "sh", "-c", f"nc -w 3 {address} 9376 -e true")
    eventually(lambda: cluster.try_kubectl(*probe).returncode == 0, what="the pod on the other node")
    cluster.kubectl("exec", "first", "--", "sh", "-c", "nc -w 5 10.100.0.12 22 -e true")

    servers.shell("node2", "ip route add 10.128.7.0/24 via 10.69.0.1")
    assert "Warning: node2: service_cidr 10.128.0.0/16 overlaps" in cluster.kubeforge("doctor").stdout
    network["vxlan_port"] = 4791
    cluster.inventory.write_text(yaml.safe_dump(inventory))
    assert "warning: node2: service_cidr 10.128.0.0/16 overlaps" in cluster.up()
    assert "dstport 4791 " in servers.shell("node2", "ip -d link show kubeforge.1")
    eventually(lambda: cluster.try_kubectl(*probe).returncode == 0, what="the pod on the other node")
    cluster.down()
    assert servers.shell("node1", "ls /etc/NetworkManager/conf.d").split() == ["10-theirs.conf"]
