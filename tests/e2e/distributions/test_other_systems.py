"""An HA cluster of Debian and imitations of Rocky Linux, Flatcar and SUSE. The tests run in order."""

import json
import shutil
import sys

import msgspec
import pytest

from kubeforge.software.base_tree import locks as base_tree
from kubeforge.state import local as states
from tests.e2e import busy, machines, other_systems
from tests.e2e.cluster import REPOSITORY, ROLLOUT_SECONDS, Cluster, eventually, run
from tests.e2e.upgrade_traffic import running_containers
from tests.support import releases

_ADDRESSES = {"debian": "10.71.0.11", "rocky": "10.71.0.12", "flatcar": "10.71.0.13", "w1": "10.71.0.21"}
_SYSTEMS = {"rocky": other_systems.ROCKY, "flatcar": other_systems.FLATCAR, "w1": other_systems.SUSE}
_VIP = "10.71.0.50"
_FOOTPRINT = """
find /etc /opt/ /usr/local /var/lib/kubeforge /var/lib/haproxy 2>/dev/null | grep -v '^/etc/.*-$' || true
cut -d: -f1 /etc/passwd /etc/group
cat /proc/[0-9]*/comm 2>/dev/null | grep -E 'kube|containerd|keepalived|haproxy|etcd|pause' || true
"""
_PROGRAMS = """
for unit in haproxy keepalived gateway-haproxy kube-network-keepalived kubeforge-firewall; do
  echo $unit $(readlink /proc/$(systemctl show --value -p MainPID $unit)/exe)
done
"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    directory = tmp_path_factory.mktemp("servers")
    with machines.provision_servers(directory, "e2e-systems", "10.71.0.0/24", _ADDRESSES, "bare") as found:
        found.add_sudo_user("admin")
        for name, script in _SYSTEMS.items():
            found.shell(name, f"{script}\n({_FOOTPRINT}) >/root/footprint")
        yield found


@pytest.fixture(scope="module")
def cluster(servers, tmp_path_factory):
    hosts = {name: {"ansible_host": address} for name, address in _ADDRESSES.items()}
    children = {"workers": {"hosts": {"w1": hosts.pop("w1")}}, "control_plane": {"hosts": hosts}}
    with releases.software_settings() as software:
        settings = {
            "name": "e2e-other",
            "software": software,
            "api": {"vip": _VIP},
            "gateway": {"enabled": True},
        }
        settings["metal_load_balancer"] = {"addresses": ["10.71.0.100-10.71.0.101"]}
        inventory = {"all": {"vars": {"ansible_user": "admin", "kubeforge": settings}, "children": children}}
        yield Cluster(
            tmp_path_factory.mktemp("other"), "e2e-other", servers.add_connection_settings(inventory)
        )


def set_software(cluster, **settings):
    busy.update_settings(cluster, software=cluster.settings["software"] | settings)


def running_programs(servers, machine):
    """The executable of each unit that runs. One machine's /opt is a symlink to /var/opt."""
    rows = [line.split() for line in servers.shell(machine, _PROGRAMS).splitlines()]
    return {row[0]: row[1].removeprefix("/var") for row in rows if len(row) > 1}


def trees_in_use(servers, machine):
    return {path.rpartition("/bin/")[0] for path in running_programs(servers, machine).values()}


def trees_on(servers, machine):
    return set(servers.shell(machine, "ls -d /opt/kubeforge/base/* || true").split())


def assert_converged(cluster):
    assert json.loads(cluster.kubeforge("plan", "-o", "json", seconds=300).stdout)["changes"] == []
    assert json.loads(cluster.kubeforge("status", "-o", "json").stdout)["healthy"]


def test_doctor_names_what_must_come_from_the_host(cluster):
    busy.update_settings(cluster, volume_tools=["nfs"], software={})
    problems = "\n".join(
        json.loads(cluster.kubeforge("doctor", "-o", "json", expect=None).stdout)["problems"]
    )
    busy.update_settings(cluster, volume_tools=[], software=cluster.settings["software"])
    assert "dnf install nfs-utils" in problems and "zypper install nfs-client" in problems
    assert "rocky 9.6 is not supported as a source of etcd" in problems and "debian:" not in problems


def test_plan_and_down_change_nothing_on_machines_without_python(cluster, servers):
    planned = cluster.kubeforge("plan", "-o", "json", seconds=300, expect=None).stdout
    assert planned.count("install the bundled system") == 3
    cluster.down()
    assert not any(trees_on(servers, name) for name in _SYSTEMS)


def test_up_finishes_after_it_was_killed_during_the_upload(cluster, servers):
    with cluster.start_up_in_background() as process:
        started = "ls -A /opt/kubeforge/base 2>/dev/null || true"
        try:
            eventually(lambda: servers.shell("w1", started), seconds=300, what="the upload starts")
        finally:
            process.kill()
    eventually(
        lambda: cluster.kubeforge("up", "--until", "bundle", seconds=600, expect=None),
        lambda result: result.returncode == 0,
        seconds=120,
        what="the killed run's lock is released",
    )
    print(cluster.up())
    busy.start_workloads(cluster)
    assert_converged(cluster)


def test_services_load_only_the_bundled_libraries(cluster, servers):
    assert not trees_on(servers, "debian")
    for name in _SYSTEMS:
        assert trees_in_use(servers, name) == trees_on(servers, name)
        kubelet = servers.shell(name, "readlink /proc/$(systemctl show --value -p MainPID kubelet)/exe")
        assert "/opt/kubeforge/packages/python-" in kubelet
        script = "grep -l /opt/kubeforge/base/ /proc/[0-9]*/maps | xargs grep -hoE ' /(usr|lib)[^ ]*[.]so.*'"
        assert all("libnss_" in path for path in servers.shell(name, script, expect=None).split())
    assert {"haproxy", "keepalived", "gateway-haproxy"} <= running_programs(servers, "flatcar").keys()
    assert [name for name in _SYSTEMS if servers.shell(name, "ls /opt/kubeforge/bin/nft || true")] == [
        "flatcar",
        "w1",
    ]
    count_cas = "import ssl; print(ssl.create_default_context().cert_store_stats()['x509_ca'])"
    assert int(servers.shell("rocky", f'/opt/kubeforge/venv/bin/python3 -I -c "{count_cas}"')) > 50


@pytest.mark.parametrize("machine", ["rocky", "flatcar"])
def test_keepalived_runs_its_scripts_if_opt_is_a_symlink_or_belongs_to_a_user(cluster, servers, machine):
    assert "VRRP_Script(haproxy) succeeded" in servers.shell(machine, "journalctl --unit keepalived")
    assert servers.shell(machine, "/opt/kubeforge/bin/pgrep --full '[a]ddress_guard.json'", expect=None)


def test_firewalld_restarts_beside_the_cluster(cluster, servers):
    """Without the cluster's policies, it is like one that was installed after the cluster."""
    servers.shell("rocky", "systemctl stop firewalld; rm /etc/firewalld/*/kubeforge-*")
    servers.shell("rocky", "systemctl restart firewalld; firewall-cmd --state")
    policies = "firewall-cmd --get-active-policies || true"
    eventually(lambda: "kubeforge-input" in servers.shell("rocky", policies), what="the cluster's policies")
    script = "systemctl is-active NetworkManager kubeforge-firewall || true"
    eventually(lambda: servers.shell("rocky", script).split() == ["active"] * 2, what="the ports are opened")
    assert_converged(cluster)


def test_virtual_ip_moves_to_the_bundled_keepalived_and_backups_work(cluster, servers, tmp_path):
    servers.shell("debian", "systemctl stop keepalived")
    eventually(
        lambda: cluster.try_kubectl("--request-timeout=2s", "get", "nodes").returncode == 0, what="API"
    )
    assert _VIP not in servers.shell("debian", "ip address; systemctl start keepalived")
    cluster.kubeforge("backup", str(tmp_path / "backup.tar"))
    cluster.kubeforge("support-bundle", str(tmp_path / "support.tar.gz"))


def test_damaged_tree_is_replaced(cluster, servers):
    servers.shell("w1", ": >/opt/kubeforge/bin/conntrack")
    cluster.up()
    assert "conntrack v" in servers.shell("w1", "/opt/kubeforge/bin/conntrack --version")


@pytest.mark.long
def test_debian_machine_switches_to_the_bundled_packages(cluster, servers):
    set_software(cluster, system_packages="bundled")
    busy.run_without_disruption(cluster, "up")
    assert trees_in_use(servers, "debian") == trees_in_use(servers, "rocky")
    assert_converged(cluster)


@pytest.mark.long
def test_status_reports_a_newer_build_and_up_rolls_it_out(cluster, servers):
    state = states.ClusterState(cluster.state)
    (newest,) = base_tree.read_locks(state).values()
    packages = [
        msgspec.structs.replace(item, version=f"{item.version}~older") if item.name == "haproxy" else item
        for item in newest.packages
    ]
    older = msgspec.structs.replace(newest, packages=tuple(packages))
    base_tree.write_locks(state, {older.architecture: older})
    cluster.up()
    assert trees_in_use(servers, "flatcar") == {older.location}
    assert "have a newer build (haproxy" in cluster.kubeforge("status").stdout
    busy.run_without_disruption(cluster, "up", "--packages")
    for name in _ADDRESSES:
        assert trees_in_use(servers, name) == trees_on(servers, name) == {newest.location}
    assert "newer build" not in cluster.kubeforge("status").stdout


@pytest.mark.long
def test_debian_machine_switches_back(cluster, servers):
    set_software(cluster, system_packages="auto")
    busy.run_without_disruption(cluster, "up")
    assert all(path.startswith("/usr/") for path in running_programs(servers, "debian").values())
    assert not trees_on(servers, "debian")
    assert servers.shell("debian", "systemctl is-enabled haproxy keepalived").split() == ["enabled"] * 2
    assert_converged(cluster)


@pytest.mark.long
def test_upgrade_and_rollback(cluster, servers, tmp_path):
    """No earlier release runs on these machines, so the next one is a changed copy of this checkout."""
    for name in ("kubeforge", "control_plane", "playbooks", "roles", "templates", "requirements", "scripts"):
        shutil.copytree(REPOSITORY / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE", "ansible.cfg"):
        shutil.copy(REPOSITORY / name, tmp_path)
    for name in ("control_plane/programs.py", "roles/haproxy/templates/haproxy.service.j2"):
        (tmp_path / name).write_text(f"{(tmp_path / name).read_text()}# The next release.\n")

    def installed():
        script = "cat /etc/kubeforge/machine.json; readlink /opt/kubeforge/venv"
        return [servers.shell(name, script) for name in _ADDRESSES]

    def run_next_release(*arguments):
        command = (sys.executable, "-P", "-m", "kubeforge", *arguments, "-i", cluster.inventory)
        run(*command, seconds=ROLLOUT_SECONDS, environment={"PYTHONPATH": str(tmp_path)})

    before, containers = installed(), running_containers(cluster)
    run_next_release("up")
    assert not set(before) & set(installed())
    run_next_release("rollback", "--yes")
    assert (installed(), running_containers(cluster)) == (before, containers)
    busy.assert_pods_start_and_stop(cluster)
    assert json.loads(cluster.kubeforge("status", "-o", "json").stdout)["healthy"]


def test_down_leaves_the_machines_as_they_were(cluster, servers):
    cluster.down()
    for name in _SYSTEMS:
        before = set(servers.shell(name, "cat /root/footprint").splitlines())
        after = set(servers.shell(name, _FOOTPRINT).splitlines())
        assert (name, sorted(after - before), sorted(before - after)) == (name, [], [])
