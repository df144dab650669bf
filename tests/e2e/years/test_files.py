"""Every file that KubeForge has written on a machine is empty, truncated or missing after a power cut."""

import shlex

import pytest

from tests.e2e.years.aged_cluster import (
    control_plane,
    follow_manual,
    reboot,
    wait_until_healthy,
)

HEADING = "Services do not start after a power cut"
IDENTITY = "/etc/kubeforge/machine.json"
DAMAGE = """
import glob, json, os, sys
mode, *paths = sys.argv[1:]
if not paths:
    for record in glob.glob("/var/lib/kubeforge/roles/*.json"):
        paths += [path for written in json.load(open(record)).values() for path in written]
    for pattern in (
        "/etc/kubeforge/**", "/etc/kubernetes/**", "/etc/cni/**", "/opt/cni/**", "/var/lib/cni/**",
        "/var/lib/gateway/**", "/var/lib/kubelet/*", "/var/lib/kubelet/pki/*", "/var/lib/kubeforge/*",
        "/var/lib/kubeforge/roles/*", "/var/lib/kubeforge/kube-apiserver/*", "/opt/kubeforge/venv/*",
        "/opt/kubeforge/venv/bin/*", "/opt/kubeforge/venv/lib/*/site-packages/*.pth",
    ):
        paths += glob.glob(pattern, recursive=True)
    paths = set(paths) - {"/etc/kubeforge/machine.json"}
for path in paths:
    if os.path.isfile(path) and not os.path.islink(path):
        print(path)
        size = os.path.getsize(path) // 2 if mode == "truncated" else 0
        os.unlink(path) if mode == "missing" else os.truncate(path, size)
"""
MODES = ("empty", "truncated", "missing")


def one_of_each_role(cluster):
    return [name for name in cluster.addresses if name not in control_plane(cluster)[:-1]]


def damage(cluster, machine, *arguments):
    return cluster.on(machine, shlex.join(["python3", "-c", DAMAGE, *arguments])).splitlines()


@pytest.mark.parametrize("mode", MODES)
def test_up_rewrites_all_damaged_files(aged, mode):
    cluster, checksum = aged
    machines = one_of_each_role(cluster)
    for name in machines:
        assert "/etc/kubeforge/firewall.json" in damage(cluster, name, mode)
    reboot(cluster, *machines)
    follow_manual(cluster, HEADING)
    wait_until_healthy(cluster, checksum)
    cluster.kubeforge("plan", "--full", seconds=600)


def test_up_rewrites_the_record_of_the_cluster_that_a_machine_belongs_to(aged):
    """With all other files damaged too, nothing would show whose machine it is."""
    cluster, checksum = aged
    machines = one_of_each_role(cluster)
    records = [cluster.on(name, f"cat {IDENTITY}") for name in machines]
    for start in range(0, len(MODES), len(machines)):
        for name, mode in zip(machines, MODES[start:], strict=False):
            assert damage(cluster, name, mode, IDENTITY)
        follow_manual(cluster, HEADING)
    assert [cluster.on(name, f"cat {IDENTITY}") for name in machines] == records
    wait_until_healthy(cluster, checksum)


def test_up_replaces_a_damaged_file_of_the_services(aged):
    cluster, checksum = aged
    name = list(cluster.addresses)[-1]
    module = "/opt/kubeforge/venv/lib/*/site-packages/control_plane/node/kubelet/__pycache__/tokens.*.pyc"
    cluster.on(name, f"truncate -s 100 {module} && systemctl restart --no-block kubelet")
    assert "damaged" in cluster.kubeforge("plan", "--diff", seconds=300, expect=None).stdout
    cluster.up()
    wait_until_healthy(cluster, checksum)
