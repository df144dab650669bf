"""A server as administrators really set one up: a sudo user, a greeting, a strict umask, stale package lists
and /var/lib/kubelet on another disk. The cluster works there, and `down` leaves the machine as it was."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e import machines
from tests.e2e.cluster import Cluster, container, pod

_ADDRESSES = {"node1": "10.89.0.11"}
_QUIRKS = """
sed -i '1i echo "Hello from the login"' /home/admin/.bashrc
printf 'Defaults umask=0077\\nDefaults umask_override\\n' >/etc/sudoers.d/strict
echo 'session optional pam_umask.so umask=077' >>/etc/pam.d/common-session
umount /var/lib/kubelet
rmdir /var/lib/kubelet
mkdir -p /opt/data/photos /srv/mine/photos
touch /opt/data/photos/file /srv/mine/photos/file
ln -s /opt/data /var/lib/kubelet
echo 0 >/proc/sys/net/ipv4/ip_forward
# Lists that name files which the mirror has deleted.
echo 'Acquire::GzipIndexes "false";' >/etc/apt/apt.conf.d/plain
apt-get update -qq
sed -i '/^Filename: .*conntrack/s/[.]deb$/.old.deb/' /var/lib/apt/lists/*Packages
rm -f /var/lib/apt/lists/*Release /var/cache/apt/*.bin
"""
_FOOTPRINT = """
find /etc /opt /srv /usr/local /var/lib/kubeforge /var/lib/containerd /var/lib/etcd /var/lib/cni 2>/dev/null |
  grep -v '^/etc/.*-$' || true
find /sys/fs/cgroup -type d -name 'kubepods*'
grep -r . /proc/sys/net/ipv4/ip_forward /proc/sys/net/bridge
dpkg-query -W -f='package ${Package}\\n'
awk '{print "mount", $5}' /proc/self/mountinfo | grep -v /run/user
ip -o link | cut -d: -f2
ps -eo comm= | grep -E 'kube|containerd|keepalived|haproxy|etcd|pause' || true
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[machines.Servers]:
    directory = tmp_path_factory.mktemp("server")
    with machines.provision_servers(
        directory, "e2e-server", "10.89.0.0/24", _ADDRESSES, image="bare"
    ) as provisioned:
        provisioned.add_sudo_user("admin")
        provisioned.shell("node1", f"{_QUIRKS}\n({_FOOTPRINT}) >/root/footprint")
        yield provisioned


@pytest.fixture(scope="module")
def cluster(server: machines.Servers, tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    settings = {"name": "e2e-ordinary", "cgroup_driver": "systemd"}
    settings |= {"metal_load_balancer": {"addresses": ["10.89.0.100-10.89.0.101"]}}
    settings |= {"registries": {"docker.io": {"mirrors": ["http://10.89.0.1:5000"], "fallback": False}}}
    hosts = {"control_plane": {"hosts": {"node1": {"ansible_host": _ADDRESSES["node1"]}}}}
    inventory = {"all": {"vars": {"ansible_user": "admin", "kubeforge": settings}, "children": hosts}}
    new_cluster = Cluster(
        tmp_path_factory.mktemp("ordinary"), "e2e-ordinary", server.add_connection_settings(inventory)
    )
    new_cluster.up()
    return new_cluster


def test_commands_work_despite_shell_login_banner(cluster: Cluster, tmp_path: Path) -> None:
    cluster.kubeforge("backup", str(tmp_path / "b.tar"), seconds=120)
    assert "is intact" in cluster.kubeforge("backup", "--verify", str(tmp_path / "b.tar")).stdout
    assert json.loads(cluster.kubeforge("status", "-o", "json").stdout)["healthy"]
    assert json.loads(cluster.kubeforge("doctor", "-o", "json").stdout)["ok"]
    assert json.loads(cluster.kubeforge("plan", "-o", "json", seconds=120).stdout)["changes"] == []
    assert "Hello" not in cluster.kubeforge("logs", "-u", "kubelet").stdout
    cluster.kubeforge("support-bundle", str(tmp_path / "s.tar.gz"), seconds=120)
    with tarfile.open(tmp_path / "s.tar.gz") as bundle:
        names = {name.partition("/")[2] for name in bundle.getnames()}
    assert {"cluster/nodes.yaml", "cluster/warning-events.yaml", "machines/node1/etcd.log"} <= names


def test_down_restores_machine_to_original_state(cluster: Cluster, server: machines.Servers) -> None:
    mounts = [{"name": "data", "mountPath": "/data", "subPath": "photos"}]
    volumes = [{"name": "data", "hostPath": {"path": "/srv/mine"}}]
    reader = pod("reader", container("sleep", "9999", volumeMounts=mounts), volumes=volumes)
    cluster.apply(reader, namespace="default")
    cluster.kubectl("create", "service", "loadbalancer", "web", "--tcp=80")
    cluster.wait("pod/reader", condition="condition=Ready", namespace="default")

    printed = cluster.kubeforge("down", "--yes", seconds=300).stdout
    assert "encryption-" in printed and "/var/backups/kubeforge/e2e-ordinary-etcd.db" in printed
    before = set(server.shell("node1", "cat /root/footprint").splitlines())
    after = set(server.shell("node1", _FOOTPRINT).splitlines())
    assert (sorted(after - before), sorted(before - after)) == ([], [])
