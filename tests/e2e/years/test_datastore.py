"""A datastore that is lost, damaged, outdated or out of space."""

import pytest
import yaml

from tests.e2e.cluster import eventually
from tests.e2e.years.aged_cluster import (
    control_plane,
    follow_manual,
    is_ha,
    wait_for_diagnosis,
    wait_until_healthy,
)

SQLITE = "/var/lib/kube-apiserver/state.db"
#: Moves a service's directory to a file system of its own, with 200 MB free.
SMALL_DISK = """set -e; systemctl stop {unit}; cp -a {directory} /var/tmp/data
mount -t tmpfs -o size=$(($(du -sm {directory} | cut -f 1) + 200))m small {directory}
cp -a /var/tmp/data/. {directory}; rm -r /var/tmp/data; systemctl start {unit}"""
LARGE_DISK = """set -e; rm -f {directory}/filler; systemctl stop {unit}; cp -a {directory} /var/tmp/data
umount {directory}; rm -rf {directory}/*; cp -a /var/tmp/data/. {directory}; rm -r /var/tmp/data
systemctl start {unit}"""


def running_containers(cluster):
    script = "ctr -n k8s.io tasks list | awk '/RUNNING/ {print $1, $2}' | sort"
    return {name: cluster.on(name, script) for name in cluster.addresses if not name.startswith("lb")}


def write_config_map(cluster, name, size):
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"big": "1"}}}
    text = yaml.safe_dump(config_map | {"data": {"blob": "x" * size}})
    return cluster.try_kubectl("create", "-f", "-", text=text).returncode == 0


def test_an_empty_datastore_keeps_the_pods_until_a_backup_is_restored(aged, tmp_path):
    cluster, checksum = aged
    cluster.kubeforge("backup", str(tmp_path / "saved.tar"), seconds=300)
    containers = running_containers(cluster)
    for name in control_plane(cluster):
        if is_ha(cluster):
            cluster.on(name, "systemctl stop etcd; rm -r /var/lib/etcd/*; systemctl start --no-block etcd")
        else:
            empty = f"truncate -s 0 {SQLITE}; rm -f {SQLITE}-*"
            cluster.on(
                name, f"systemctl stop kube-apiserver; {empty}; systemctl start --no-block kube-apiserver"
            )
    assert "mount it" in wait_for_diagnosis(cluster, "kubeforge restore FILE")
    assert "kubeforge restore FILE" in cluster.kubeforge("up", seconds=300, expect=9).stderr
    assert running_containers(cluster) == containers
    follow_manual(cluster, "The datastore is empty or corrupt", FILE=tmp_path / "saved.tar")
    wait_until_healthy(cluster, checksum)
    assert running_containers(cluster) == containers


@pytest.mark.only_on("single")
def test_a_corrupt_sqlite_file_is_named_and_restored(aged, tmp_path):
    cluster, checksum = aged
    cluster.kubeforge("backup", str(tmp_path / "saved.tar"), seconds=300)
    damage = f"rm -f {SQLITE}-*; dd if=/dev/urandom of={SQLITE} bs=4096 seek=1 count=40 conv=notrunc"
    cluster.on("node1", f"systemctl stop kube-apiserver; {damage}; systemctl start --no-block kube-apiserver")
    assert "etcd" not in wait_for_diagnosis(cluster, "The datastore of node1 is corrupt")
    assert "is corrupt" in cluster.kubeforge("up", seconds=300, expect=9).stderr
    follow_manual(cluster, "The datastore is empty or corrupt", FILE=tmp_path / "saved.tar")
    wait_until_healthy(cluster, checksum)


def test_a_full_disk_is_named_and_needs_only_free_space(aged):
    cluster, checksum = aged
    name = control_plane(cluster)[-1]
    unit, message = (
        ("etcd", f"etcd on {name} cannot write") if is_ha(cluster) else ("kube-apiserver", "full disk")
    )
    directory = f"/var/lib/{unit}"
    cluster.on(name, SMALL_DISK.format(unit=unit, directory=directory), seconds=180)
    wait_until_healthy(cluster, checksum)
    cluster.on(name, f"cat /dev/zero >{directory}/filler", expect=1)
    for number in range(8):
        write_config_map(cluster, f"on-a-full-disk-{number}", 900_000)
    assert is_ha(cluster) == ("etcd" in wait_for_diagnosis(cluster, message))
    cluster.on(name, f"rm {directory}/filler")
    wait_until_healthy(cluster, checksum)
    assert write_config_map(cluster, "with-free-space", 900_000)
    cluster.kubectl("delete", "configmaps", "-l", "big")
    cluster.on(name, LARGE_DISK.format(unit=unit, directory=directory), seconds=180)
    wait_until_healthy(cluster, checksum)


@pytest.mark.only_on("ha")
@pytest.mark.parametrize("fault", ["from-a-snapshot", "without-data"])
def test_up_rejoins_an_etcd_member(aged, fault):
    cluster, checksum = aged
    replace = "systemctl stop etcd; rm -r /var/lib/etcd/member"
    if fault == "from-a-snapshot":
        cluster.on("cp3", "systemctl stop etcd; cp -a /var/lib/etcd/member /var/tmp; systemctl start etcd")
        cluster.kubectl("annotate", "--overwrite", "namespace", "default", "after=snapshot")
        wait_until_healthy(cluster, checksum)
        replace += "; mv /var/tmp/member /var/lib/etcd"
    cluster.on("cp3", f"{replace}; systemctl start --no-block etcd")
    wait_for_diagnosis(cluster, "Rejoin it with: kubeforge up")
    assert "kubeforge up" in cluster.kubeforge("recover-etcd", "--yes", expect=8).stderr
    follow_manual(cluster, "An etcd member does not start")
    wait_until_healthy(cluster, checksum)
    assert cluster.etcdctl("cp3", "member list").count(", started, ") == 3


@pytest.mark.only_on("ha")
def test_deleting_objects_ends_the_nospace_alarm_of_etcd(aged):
    cluster, checksum = aged
    original = cluster.inventory.read_text()
    inventory = yaml.safe_load(original)
    flags = {"etcd": {"quota-backend-bytes": str(24 << 20)}}
    inventory["all"]["vars"]["kubeforge"]["component_flags"] = flags
    cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
    cluster.up()
    numbers = iter(range(200))

    def fill():
        while write_config_map(cluster, f"big-{next(numbers)}", 900_000):
            pass
        return cluster.kubeforge("status", expect=None).stdout

    # The API server first frees the space of old revisions.
    eventually(fill, lambda status: "over its quota" in status, seconds=300, what="the alarm")
    eventually(
        lambda: cluster.try_kubectl("delete", "configmaps", "-l", "big").returncode == 0, what="the deletion"
    )
    wait_until_healthy(cluster, checksum)
    cluster.inventory.write_text(original)
    cluster.up()


@pytest.mark.only_on("ha")
def test_etcd_is_recovered_from_the_last_member_with_data(aged):
    cluster, checksum = aged
    for name in ("cp1", "cp3"):
        cluster.on(name, "systemctl stop etcd; rm -r /var/lib/etcd/*; systemctl start --no-block etcd")
    wait_for_diagnosis(cluster, "kubeforge recover-etcd")
    follow_manual(cluster, "etcd has lost quorum")
    wait_until_healthy(cluster, checksum)


@pytest.mark.only_on("single")
def test_a_cluster_starts_empty_on_request_and_gets_its_volume_back_from_a_backup(aged, tmp_path):
    cluster, checksum = aged
    cluster.kubeforge("backup", str(tmp_path / "saved.tar"), seconds=300)
    cluster.on(
        "node1", f"systemctl stop kube-apiserver; rm {SQLITE}*; systemctl start --no-block kube-apiserver"
    )
    wait_for_diagnosis(cluster, "The datastore of node1 is empty")
    cluster.kubeforge("up", "--start-empty", seconds=900)
    assert not cluster.get("statefulsets", namespace="default")["items"]
    cluster.kubeforge("restore", str(tmp_path / "saved.tar"), "--yes", seconds=900)
    wait_until_healthy(cluster, checksum)
