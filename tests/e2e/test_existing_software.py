"""On machines with existing software, Docker, its containerd, ufw and firewalld stay as they were."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.providers import interface, provider_for
from tests.e2e.cluster import ON_THIS_DISK, Cluster, eventually, idle_pod, kubeforge_command, run
from tests.support import egress

_ADDRESSES = {"node1": "10.86.0.11", "node2": "10.86.0.12"}
_NETWORK = "10.86.0.0/24"
_THEIRS = """
export DEBIAN_FRONTEND=noninteractive
mkdir -p /etc/docker
# Overlay on a container's own overlay is refused.
echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
apt-get update -qq
# From Debian 13 on docker.io has its command in a package of its own.
apt-get install -y -qq --no-install-recommends docker.io ufw busybox-static \
  $(apt-cache search --names-only '^docker-cli$' | cut -d ' ' -f 1) >/dev/null
ufw allow 22/tcp >/dev/null
ufw --force enable >/dev/null
systemctl start docker
tar c -C / bin/busybox | docker import - theirs >/dev/null
docker run --detach --name theirs --restart always theirs /bin/busybox sleep 99999
"""
_FIREWALLD = """
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends firewalld netbase >/dev/null
systemctl start firewalld
"""
# Docker's own package of containerd and runc, made of Debian's programs: it tolerates neither beside it, and
# switches off what kubelets talk to.
_CONTAINERD_IO = """
set -e
cd $(mktemp -d)
apt-get download -qq containerd runc
mkdir -p tree/DEBIAN tree/etc/containerd
for package in *.deb; do dpkg-deb --extract $package tree; done
echo 'disabled_plugins = ["cri"]' >tree/etc/containerd/config.toml
printf '%s\\n' 'Package: containerd.io' 'Version: 1.7.0-1' "Architecture: $(dpkg --print-architecture)" \
  'Maintainer: nobody <nobody@example.com>' 'Description: both in one package' 'Depends: libc6, libseccomp2' \
  'Provides: containerd, runc' 'Conflicts: containerd, runc' 'Replaces: containerd, runc' >tree/DEBIAN/control
echo /etc/containerd/config.toml >tree/DEBIAN/conffiles
dpkg-deb --build -Znone tree containerd.io.deb >/dev/null
apt-get install -y -qq ./containerd.io.deb >/dev/null
systemctl enable --now containerd
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("own")
    provider = provider_for(
        interface.ProvisionSettings(
            cluster_name="e2e-theirs",
            state_dir=directory / "theirs",
            provider="local",
            local=interface.LocalSettings(
                network=_NETWORK, image="bare", release=os.environ.get("E2E_RELEASE") or "bookworm"
            ),
        )
    )
    assert provider is not None
    egress.restrict_egress("e2e-theirs", _NETWORK, mirror_for=os.environ.get("E2E_RELEASE") or "bookworm")
    try:
        specs = [interface.MachineSpec(name=name, address=address) for name, address in _ADDRESSES.items()]
        machines = provider.ensure(specs, lambda machine, text: None)
        node1, node2 = (
            {
                machine.name: {
                    "ansible_host": machine.address,
                    "ansible_ssh_private_key_file": str(machine.ssh_key),
                }
            }
            for machine in machines
        )
        settings = {"name": "e2e-own", "datastore": "sqlite", "cgroup_driver": "cgroupfs"}
        yield Cluster(
            directory,
            "e2e-own",
            {
                "all": {
                    "vars": {"ansible_user": "root", "kubeforge": settings, "kubelet": ON_THIS_DISK},
                    "children": {"control_plane": {"hosts": node1}, "workers": {"hosts": node2}},
                }
            },
        )
    finally:
        provider.destroy(lambda machine, text: None)
        egress.remove_egress_rules("e2e-theirs")


_ZONES = "firewall-cmd --list-all-zones"
_BLOCKED = 'rule family="ipv4" source address="203.0.113.7" drop'
_PACKAGES = "dpkg-query -W containerd.io"
_CONTAINERD_SETTINGS = "cat /etc/containerd/config.toml"
_SETTINGS = "md5sum /etc/containerd/config.toml /etc/docker/daemon.json"
_CONTAINER = "docker inspect --format '{{.State.StartedAt}}' theirs"


def test_existing_docker_and_its_containers_survive_up_and_down(cluster: Cluster, tmp_path: Path) -> None:
    cluster.on("node1", _THEIRS, seconds=600)
    started = cluster.on("node1", _CONTAINER)
    settings = cluster.on("node1", _SETTINGS, expect=None)
    assert "-P FORWARD DROP" in cluster.on("node1", "iptables -S")
    cluster.on("node2", _FIREWALLD, seconds=600)
    cluster.on("node2", _CONTAINERD_IO, seconds=600)
    baseline = {
        command: cluster.on("node2", command) for command in (_ZONES, _PACKAGES, _CONTAINERD_SETTINGS)
    }

    # A rule that exists only at runtime must survive the reload that new policies need.
    cluster.on("node2", f"firewall-cmd --add-rich-rule='{_BLOCKED}'")
    baseline[_ZONES] = cluster.on("node2", _ZONES)
    assert (
        "allow 10250/tcp from the cluster's machines and pods"
        in cluster.kubeforge("plan", "--no-diff", seconds=300, expect=2).stdout
    )

    assert "a pod reaches a pod by Service address" in cluster.up("-v")
    assert cluster.on("node2", _ZONES) == baseline[_ZONES]
    cluster.apply(idle_pod("client"), namespace="default")
    cluster.wait("pod/client", condition="condition=Ready", namespace="default", seconds=120)
    for name, address in _ADDRESSES.items():
        cluster.on(name, "systemd-run --quiet python3 -m http.server 8000 --directory /nonexistent")
        eventually(lambda name=name: ":8000" in cluster.on(name, "ss -ltn"), what="a service on the host")
        for port, is_open in ((10250, True), (8000, False)):
            probe = ("exec", "client", "--", "sh", "-c", f"nc -w 3 {address} {port} -e true")
            assert (cluster.try_kubectl(*probe).returncode == 0) == is_open, (name, port)
    cluster.on("node1", "ufw insert 1 deny from 10.86.0.1 to any port 6443")
    assert cluster.try_kubectl("get", "nodes", "--request-timeout=2s").returncode != 0
    cluster.on("node1", "ufw delete deny from 10.86.0.1 to any port 6443")
    assert cluster.on("node1", _CONTAINER) == started

    other_inventory = tmp_path / "inventory.yml"
    other_inventory.write_text(cluster.inventory.read_text().replace("e2e-own", "e2e-other"))
    rejected = run(*kubeforge_command(), "up", "-i", other_inventory, expect=4)
    assert "node1: it belongs to the cluster e2e-own that" in rejected.stderr
    cluster.kubectl("get", "nodes", "node1")

    # The API server with its store is there and says nothing: nobody may wait for it.
    cluster.on("node1", "systemctl kill --signal=STOP kube-apiserver")
    cluster.down()
    assert cluster.on("node1", _CONTAINER) == started
    assert cluster.on("node1", _SETTINGS, expect=None) == settings
    assert cluster.on("node1", "systemctl is-active containerd docker").split() == ["active", "active"]
    assert {command: cluster.on("node2", command) for command in baseline} == baseline
    assert "kubeforge" not in cluster.on("node2", "firewall-cmd --get-policies; firewall-cmd --get-ipsets")
    leftovers = cluster.on("node1", "iptables -S; ls /etc /var/lib /etc/systemd/system")
    assert "kubeforge" not in leftovers.lower()
