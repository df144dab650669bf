"""A running cluster moves from the distribution's etcd and containerd to the release archives."""

import json

import pytest

from kubeforge.config import software
from tests.e2e import busy, machines
from tests.e2e.cluster import Cluster
from tests.e2e.restoring import restore_and_expire_watches
from tests.support import releases

VERSIONS = software.Versions()
ETCD_3_5 = f"etcd-{software.etcd_versions()[3, 5]}-{releases.ARCH}"


@pytest.fixture(scope="module")
def archives():
    with releases.software_settings() as settings:
        yield settings


class TestRunningCluster:
    @pytest.fixture(scope="class")
    @classmethod
    def running(cls, tmp_path_factory, archives):
        if "mirror" in archives:
            assert ETCD_3_5 in archives["checksums"], f"RELEASE_BUILDS lacks {ETCD_3_5}, a step from 3.4"
        inventory = busy.ha_inventory("e2e-software", "10.71.0.0/24")
        new_cluster = Cluster(tmp_path_factory.mktemp("software"), "e2e-software", inventory)
        try:
            new_cluster.up()
            busy.start_workloads(new_cluster)
            yield new_cluster
        finally:
            new_cluster.down()

    def test_a_wrong_checksum_stops_the_run_before_any_change(self, running, archives):
        bad_checksum = {ETCD_3_5: "0" * 64}
        busy.update_settings(
            running, software=archives | {"checksums": archives.get("checksums", {}) | bad_checksum}
        )
        assert "has the checksum" in running.kubeforge("up", seconds=600, expect=6).stderr
        running.on("cp1", "test ! -e /opt/kubeforge/software")

    def test_switch_to_release_archives_causes_no_disruption(self, running, archives):
        # etcd 3.4 logs this request in a form that makes 3.6 panic.
        probe = "import urllib.request as u; u.urlopen('http://127.0.0.1:2381/health')"
        running.on("cp1", f'python3 -c "{probe}"')
        busy.update_settings(running, software=archives)
        assert f"then {VERSIONS.etcd}" in running.kubeforge("plan", seconds=300, expect=2).stdout
        busy.run_without_disruption(running, "up")
        members = json.loads(running.etcdctl("cp1", "endpoint status --cluster -w json"))
        assert [member["Status"]["version"] for member in members] == [VERSIONS.etcd] * 3
        assert VERSIONS.containerd in running.on("w1", "ctr version").partition("Server")[2]
        busy.assert_pods_start_and_stop(running)
        assert "Nothing to do" in running.kubeforge("plan", seconds=300).stdout
        assert "etcd 3.4" not in running.kubeforge("status").stdout

    def test_the_backup_of_the_old_etcd_restores_into_the_new_one(self, running):
        (backup,) = (running.state / "backups").glob("before-etcd-*")
        running.kubectl("create", "configmap", "later")
        restore_and_expire_watches(running, backup)
        assert "NotFound" in running.try_kubectl("get", "configmap", "later").stderr

    def test_downgrade_to_distribution_etcd_is_rejected(self, running):
        busy.update_settings(running, software={})
        assert "may not read its data" in running.kubeforge("up", expect=4).stderr


def test_release_archives_install_without_packages_and_down_removes_them(tmp_path, archives):
    with machines.provision_servers(
        tmp_path, "e2e-archives", "10.72.0.0/24", {"cp1": "10.72.0.11"}
    ) as servers:
        packages = "etcd-server etcd-client containerd runc containernetworking-plugins"
        servers.shell("cp1", f"dpkg --purge {packages} || true; userdel etcd || true; ! command -v etcd")
        inventory = {
            "vars": {"kubeforge": {"name": "fresh", "software": archives, "cgroup_driver": "cgroupfs"}},
            "children": {"control_plane": {"hosts": {"cp1": {"ansible_host": "10.72.0.11"}}}},
        }
        new_cluster = Cluster(tmp_path, "fresh", servers.add_connection_settings({"all": inventory}))
        assert "a pod reaches a pod by name" in new_cluster.up("-v")
        new_cluster.kubeforge("backup", str(tmp_path / "backup.tar"), seconds=120)
        restore_and_expire_watches(new_cluster, tmp_path / "backup.tar")
        new_cluster.kubeforge("backup", str(tmp_path / "later.tar"), seconds=120)
        for name in ("backup.tar", "later.tar"):
            restore_and_expire_watches(new_cluster, tmp_path / name)
        new_cluster.down()
        find_leftovers = (
            "find /opt/kubeforge /usr/local/bin/* /etc/systemd/system/containerd*; pgrep 'containerd|etcd'"
        )
        assert servers.shell("cp1", f"set +e; {find_leftovers}", expect=None) == ""
