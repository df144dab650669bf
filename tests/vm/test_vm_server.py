"""A VM as an existing server (`provider: none`): power cuts during the first `up`, and then `down`.

The VM is created through qemu+ssh.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.provision.libvirt.virsh import Virsh
from tests import hypervisor
from tests.e2e.cluster import CHEAP_LOGINS, Cluster, eventually, idle_pod
from tests.vm import machine
from tests.vm.machine import NODE, SLOW, Vm

_FOOTPRINT = """
find /etc /opt /srv /usr/local /usr/sbin /var/lib/kube* /var/lib/containerd /var/lib/etcd /var/lib/cni |
  grep -v '^/etc/.*-$' || true
find /sys/fs/cgroup -type d -name 'kubepods*'
sysctl net.ipv4.ip_forward kernel.panic vm.overcommit_memory fs.inotify.max_user_instances
dpkg-query -W -f='package ${Package} ${db:Status-Status}\\n'
findmnt --raw --noheadings --output TARGET | grep -Ev '^/run/(user|credentials)'
swapon --noheadings --show=NAME
cat /etc/fstab /etc/hosts
ip -o link | cut -d: -f2
ip route
systemctl --failed --no-legend
ps -eo comm= | grep -E 'kube|containerd|etcd|pause' || true
"""
#: Scripts that print something once `up` has reached that moment.
_MOMENTS = {
    "dpkg-unpacks-containerd": "ls /usr/bin/containerd*",
    "services-start": "ls /etc/systemd/system/kube-apiserver.service",
}


@pytest.fixture(scope="module")
def server(virsh: Virsh, directory: Path) -> Iterator[Vm]:
    with (
        hypervisor.over_ssh(directory) as remote,
        machine.defined(remote, directory, "server", "10.79.202") as made,
    ):
        made.create()
        if not (made.state / "footprint").exists():
            (made.state / "footprint").write_text(made.shell(_FOOTPRINT))
        yield made


@pytest.fixture(scope="module")
def cluster(server: Vm, directory: Path) -> Cluster:
    key = str(server.state / "machines/id_ed25519")
    variables = {
        "ansible_user": "kubeforge",
        "ansible_ssh_private_key_file": key,
        "kubeforge": {"name": "own"},
    }
    hosts = {"control_plane": {"hosts": {NODE: {"ansible_host": server.addresses[NODE]}}}}
    return Cluster(directory, "own", {"all": {"vars": variables | CHEAP_LOGINS, "children": hosts}})


@pytest.mark.parametrize("moment", _MOMENTS)
def test_up_reports_a_power_cut(server: Vm, cluster: Cluster, moment: str) -> None:
    wait = f"timeout 60 sh -c 'until {_MOMENTS[moment]}; do sleep 0.5; done'"
    with cluster.start_up() as process:
        try:
            eventually(
                lambda: process.poll() is not None or server.shell(wait, expect=None),
                seconds=3 * SLOW,
                what=moment,
            )
            assert process.poll() is None, process.communicate()[0]
            server.power_off(NODE)
            server.power_on(NODE)
            output = process.communicate(timeout=3 * SLOW)[0]
        finally:
            process.kill()
    print(output)
    assert process.returncode != 0
    assert "Traceback" not in output


def test_the_next_up_completes_the_cluster(server: Vm, cluster: Cluster) -> None:
    machine.up(cluster)
    assert server.shell("dpkg --audit; find /usr/sbin -name policy-rc.d") == ""
    cluster.apply(idle_pod("idle"), namespace="default")
    cluster.wait("pod/idle", condition="condition=Ready", seconds=SLOW)


def test_down_leaves_the_machine_as_it_was(server: Vm, cluster: Cluster) -> None:
    assert "is gone" in cluster.kubeforge("down", "--yes", seconds=2 * SLOW).stdout
    before = set((server.state / "footprint").read_text().splitlines())
    after = set(server.shell(_FOOTPRINT).splitlines())
    assert (sorted(after - before), sorted(before - after)) == ([], [])
    server.down()
