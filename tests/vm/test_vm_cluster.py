"""What only a machine with its own kernel shows: cgroup v2, AppArmor, swap, reboots and power cuts."""

import json
import shutil
import time
from collections.abc import Iterator
from concurrent import futures
from pathlib import Path

import pytest
import yaml

from kubeforge.config.software import Versions
from kubeforge.providers.libvirt.virsh import Virsh
from tests.e2e.cluster import Cluster, Object, container, eventually, idle_pod, pod, service, web_deployment
from tests.support import releases
from tests.vm import machine
from tests.vm.machine import NODE, SLOW, VmCluster

_KUBELET = {
    "shutdown_grace_period": "300s",  # Under emulation, containerd can take over a minute to report an exit.
    "shutdown_grace_period_critical_pods": "15s",
    "eviction_hard": {"memory.available": "1500Mi", "nodefs.available": "10%"},
    "config": {"memorySwap": {"swapBehavior": "LimitedSwap"}, "evictionPressureTransitionPeriod": "10s"},
}
_MIB = 1 << 20
_DATA = [{"name": "data", "mountPath": "/data"}]
#: Makes dpkg hang while it unpacks conntrack, until the next boot.
_FREEZE_DPKG = """
cp /usr/bin/dpkg-deb /tmp/dpkg-deb
cat >/tmp/freeze <<'END'
#!/bin/sh
case "$*" in --fsys-tarfile*/conntrack_*|--fsys-tarfile*-conntrack_*) touch /run/frozen; sleep infinity;; esac
exec /tmp/dpkg-deb "$@"
END
chmod +x /tmp/freeze
mount --bind /tmp/freeze /usr/bin/dpkg-deb
"""
_FOOTPRINT = """
find /etc /opt /srv /usr/local /usr/sbin /var/lib/kube* /var/lib/containerd/* /var/lib/etcd/* /var/lib/cni |
  grep -v '^/etc/.*-$' || true
find /sys/fs/cgroup -type d -name 'kubepods*'
sysctl net.ipv4.ip_forward kernel.panic vm.overcommit_memory fs.inotify.max_user_instances
dpkg-query -W -f='package ${Package} ${db:Status-Status}\\n' | grep -v linux-
findmnt --raw --noheadings --output TARGET | grep -Ev '^/run/(user|credentials)'
swapon --noheadings --show=NAME
cat /etc/fstab /etc/hosts
ip -o link | cut -d: -f2
ip route
systemctl --failed --no-legend
ps -eo comm= | grep -E 'kube|containerd|etcd|pause' || true
"""


@pytest.fixture(scope="module")
def defined_cluster(virsh: Virsh, directory: Path) -> Iterator[VmCluster]:
    with (
        releases.software_settings() as software,
        machine.define_vm_cluster(virsh, directory, "vm", "10.79.201", software, kubelet=_KUBELET) as vm,
    ):
        yield vm


@pytest.fixture(scope="module")
def provisioned_cluster(defined_cluster: VmCluster) -> VmCluster:
    if not (defined_cluster.state / "footprint").exists():
        started = time.monotonic()
        defined_cluster.create()
        print(f"The VM was created and booted in {time.monotonic() - started:.0f} s.")
        (defined_cluster.state / "footprint").write_text(defined_cluster.run_shell(_FOOTPRINT))
    return defined_cluster


@pytest.fixture(scope="module")
def installed_cluster(provisioned_cluster: VmCluster) -> VmCluster:
    if not (provisioned_cluster.state / "installed").exists():
        provisioned_cluster.run_shell(
            "echo vm.nr_hugepages=16 | tee /usr/lib/sysctl.d/huge.conf | sysctl -p -"
        )
        machine.up(provisioned_cluster)
        (provisioned_cluster.state / "installed").touch()
    return provisioned_cluster


@pytest.fixture
def vm(installed_cluster: VmCluster) -> VmCluster:
    """The cluster, ready and without the objects of earlier tests."""
    installed_cluster.wait_until_ready()
    installed_cluster.kubectl("delete", "deployments,pods,pvc,configmaps", "--all", seconds=SLOW)
    return installed_cluster


def _script_pod(name: str, script: str, volume: Object | None = None, **fields: object) -> Object:
    """A pod that runs a script once, with ``volume`` at /data."""
    main = container("sh", "-c", script, volumeMounts=_DATA, **fields)
    return pod(name, main, restartPolicy="Never", volumes=[{"name": "data", **(volume or {"emptyDir": {}})}])


def _pvc_and_pod(name: str, size: str) -> tuple[Object, Object]:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
    return pvc, pod(name, container("sleep", "infinity", volumeMounts=_DATA), volumes=volumes)


def _wait_for_output(vm: VmCluster, name: str, *command: str) -> str:
    """The output of a command in a pod, as soon as there is any."""
    return eventually(
        lambda: vm.try_kubectl("exec", name, "--", *command, seconds=SLOW).stdout.strip(),
        seconds=SLOW,
        what=f"{command} in {name}",
    )


def test_the_first_up_reports_a_power_cut_while_dpkg_runs(provisioned_cluster: VmCluster) -> None:
    """The next test continues from here."""
    provisioned_cluster.run_shell(_FREEZE_DPKG)
    frozen = "timeout 120 sh -c 'until ls /run/frozen; do sleep 3; done'"
    with provisioned_cluster.start_up_in_background() as process:
        try:
            eventually(
                lambda: process.poll() is not None or provisioned_cluster.run_shell(frozen, expect=None),
                seconds=3 * SLOW,  # Most of the installation comes first.
                what="dpkg",
            )
            assert process.poll() is None, process.communicate()[0]
            provisioned_cluster.power_off(NODE)
            # If the VM came back before ssh gives up, `up` could repeat the task and succeed.
            output = process.communicate(timeout=SLOW)[0]
        finally:
            process.kill()
            provisioned_cluster.power_on(NODE)
    print(output)
    assert process.returncode != 0
    assert "Traceback" not in output
    assert provisioned_cluster.run_shell("dpkg --audit", expect=None)


def test_vm_matches_inventory_and_plan_has_no_changes(vm: VmCluster) -> None:
    facts = vm.run_shell(
        "hostname; nproc; stat -fc %T /sys/fs/cgroup; systemctl is-active systemd-resolved apparmor"
    )
    assert facts.split() == [NODE, "1", "cgroup2fs", "active", "active"]
    assert int(vm.run_shell("df --output=size -BG / | tail -n 1").removesuffix("G")) in (29, 30)
    assert (
        vm.run_shell("systemctl --failed --no-legend; dpkg --audit; find /usr/sbin -name policy-rc.d") == ""
    )
    assert json.loads(vm.kubeforge("plan", "-o", "json", seconds=SLOW).stdout)["changes"] == []
    assert json.loads(vm.kubeforge("status", "-o", "json", seconds=SLOW).stdout)["healthy"]


def test_vm_cluster_runs_software_selected_by_kubeforge_init(vm: VmCluster) -> None:
    versions = Versions(**vm.settings["software"].get("versions", {}))  # RELEASE_BUILDS may have others.
    runtime = vm.get("node", NODE)["status"]["nodeInfo"]["containerRuntimeVersion"]
    assert runtime.removeprefix("containerd://").lstrip("v") == versions.containerd
    assert f"etcd Version: {versions.etcd}" in vm.run_shell("/proc/$(pgrep -x etcd)/exe --version")
    assert f"/runc-{versions.runc}-" in vm.run_shell(
        "cat /etc/containerd/config.toml; systemctl cat containerd"
    )
    workers = vm.run_shell("cat /sys/fs/cgroup/system.slice/kube-apiserver.service/cgroup.procs").split()
    assert len(workers) >= 2
    assert vm.run_shell("systemctl is-active kubepods.slice") == "active"


def test_systemd_cgroup_driver_limits_kubepods_and_rounds_cpu_quotas_up(vm: VmCluster) -> None:
    pids, huge_pages = vm.run_shell("cd /sys/fs/cgroup/kubepods.slice; cat pids.max hugetlb.2MB.max").split()
    assert pids.isdigit()
    assert huge_pages == str(32 * _MIB)
    vm.start(pod("fraction", container("sleep", "infinity", resources={"limits": {"cpu": "125m"}})))
    uid = vm.get("pod", "fraction")["metadata"]["uid"].replace("-", "_")
    assert vm.run_shell(f"cat /sys/fs/cgroup/kubepods.slice/*/*-pod{uid}.slice/cpu.max") == "13000 100000"


def test_a_restart_of_networkd_keeps_routes_that_it_did_not_create(vm: VmCluster) -> None:
    route = "198.51.100.0/24 via 10.79.201.12"
    vm.run_shell(f"ip route replace {route} proto 200; systemctl restart systemd-networkd")
    vm.run_shell("/usr/lib/systemd/systemd-networkd-wait-online --any; sleep 5")
    assert vm.run_shell("ip route show proto 200; ip route flush proto 200").startswith(route)


def test_a_container_gets_no_more_huge_pages_than_its_limit(vm: VmCluster) -> None:
    vm.wait(f"node/{NODE}", condition="jsonpath={.status.allocatable.hugepages-2Mi}=32Mi", seconds=SLOW)
    resources = {"limits": {"memory": "64Mi", "hugepages-2Mi": "4Mi"}}
    huge = _script_pod("huge", "sleep infinity", {"emptyDir": {"medium": "HugePages"}}, resources=resources)
    # With a second container, the pod's limit is not what stops the first.
    huge["spec"]["containers"].append(container("sleep", "infinity", name="second", resources=resources))
    vm.start(huge, idle_pod("plain"))
    limit = "cat /sys/fs/cgroup/hugetlb.2MB.max"
    assert (vm.exec_in_pod("huge", limit), vm.exec_in_pod("plain", limit)) == (str(4 * _MIB), "0")
    vm.exec_in_pod("huge", "fallocate -l 4M /data/within")
    assert "No space left" in vm.exec_in_pod("huge", "fallocate -l 2M /data/beyond 2>&1 || true")


def test_limits_swap_apparmor_and_dns_settings_reach_a_container(vm: VmCluster) -> None:
    resources = {"requests": {"memory": "64Mi"}, "limits": {"cpu": "200m", "memory": "128Mi"}}
    limited = pod("limited", container("sleep", "infinity", resources=resources), dnsPolicy="Default")
    vm.start(limited, idle_pod("best-effort"))
    *limits, swap = vm.exec_in_pod(
        "limited", "cd /sys/fs/cgroup; cat cpu.max memory.max memory.swap.max"
    ).split()
    assert limits == ["20000", "100000", str(128 * _MIB)]
    # Its share of 256 MiB of swap is its share of the node's 4 GiB.
    assert int(swap) == pytest.approx(4 * _MIB, rel=0.1)
    assert vm.exec_in_pod("best-effort", "cat /sys/fs/cgroup/memory.swap.max") == "0"
    assert vm.exec_in_pod("limited", "cat /proc/1/attr/current") == "cri-containerd.apparmor.d (enforce)"
    assert vm.exec_in_pod("limited", "grep nameserver /etc/resolv.conf") == "nameserver 10.79.201.1"
    vm.exec_in_pod("limited", "timeout 5 sh -c 'while :; do :; done' || true")
    assert int(vm.exec_in_pod("limited", "grep nr_throttled /sys/fs/cgroup/cpu.stat").split()[1]) > 0
    eventually(lambda: "limited" in vm.try_kubectl("top", "pod").stdout, seconds=SLOW, what="pod metrics")


def test_an_oom_kill_stops_the_whole_container(vm: VmCluster) -> None:
    script = "sleep 5; dd if=/dev/zero of=/dev/null bs=200M count=1; sleep infinity"
    vm.apply(_script_pod("greedy", script, resources={"limits": {"memory": "32Mi"}}), namespace="default")
    stopped = vm.wait_for_pod_failure("greedy")["containerStatuses"][0]["state"]["terminated"]
    assert stopped["exitCode"] == 137
    container_id = stopped["containerID"].removeprefix("containerd://")
    log = vm.run_shell(f"journalctl --boot --output=cat --grep={container_id}")
    assert "are going to be killed due to memory.oom.group set" in log
    # containerd misses the OOM kill if systemd removes the empty cgroup first (containerd issue 8893).
    assert stopped["reason"] in (["OOMKilled"] if "TaskOOM event" in log else ["OOMKilled", "Error"])


def test_project_quotas_enforce_the_size_of_a_pvc(vm: VmCluster) -> None:
    vm.start(*_pvc_and_pod("quota", "16Mi"))
    write = "dd if=/dev/zero of=/data/file bs=1M count=24 2>&1 || true"
    assert "quota exceeded" in vm.exec_in_pod("quota", write).lower()
    vm.kubectl("patch", "pvc", "quota", "-p", '{"spec":{"resources":{"requests":{"storage":"32Mi"}}}}')
    vm.wait("pvc/quota", condition="jsonpath={.status.capacity.storage}=32Mi", seconds=SLOW)
    assert "24+0 records out" in vm.exec_in_pod("quota", write)


@pytest.mark.parametrize(
    ("resource", "medium", "fill"),
    [
        # One volume cannot be larger than the node's allocatable memory, which is about 1350 MiB.
        ("memory", "Memory", "fallocate -l 1000M /data/file && fallocate -l 1000M /more/file"),
        ("ephemeral-storage", "", "fallocate -l 25G /data/file"),
        # containerd measures writable layers periodically, so this one grows in two steps.
        ("ephemeral-storage", "", "fallocate -l 1G /first && sleep 40 && fallocate -l 24G /second"),
    ],
    ids=["memory", "empty-dir", "writable-layer"],
)
def test_node_pressure_evicts_only_the_pod_that_causes_it(
    vm: VmCluster, resource: str, medium: str, fill: str
) -> None:
    vm.start(idle_pod("bystander"))
    names = ("data", "more")
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in names]
    volumes = [{"name": name, "emptyDir": {"medium": medium}} for name in names]
    main = container("sh", "-c", f"{fill} && sleep infinity", volumeMounts=mounts)
    vm.apply(pod("hog", main, restartPolicy="Never", volumes=volumes), namespace="default")
    status = vm.wait_for_pod_failure("hog")
    assert status.get("reason") == "Evicted", status
    assert f"The node was low on resource: {resource}." in status["message"]
    for pressure in ("MemoryPressure", "DiskPressure"):
        vm.wait(f"node/{NODE}", condition=f"condition={pressure}=False", seconds=SLOW)
    assert vm.get("pod", "bystander")["status"]["phase"] == "Running"
    vm.start(idle_pod("later"))


def test_a_reboot_stops_pods_gracefully_and_workloads_return(vm: VmCluster) -> None:
    script = "rm -f /data/last; trap 'sleep 10; echo saved >/data/last; exit 1' TERM; sleep infinity & wait"
    saver = _script_pod("saver", script, {"hostPath": {"path": "/srv"}})
    saver["spec"]["terminationGracePeriodSeconds"] = 60
    vm.start(saver, web_deployment("web", 1), service("web"))
    vm.wait("deployment/web", condition="condition=Available", seconds=SLOW)
    before = vm.boot_id()
    # The shutdown closes this SSH connection. Polling would take CPU time from containerd.
    vm.run_shell(f"systemctl reboot; sleep {SLOW}", expect=None)
    eventually(lambda: vm.boot_id() not in ("", before), seconds=SLOW, what="the reboot")
    assert vm.run_shell("cat /srv/last; rm /srv/last") == "saved"
    vm.wait_until_ready()
    assert (
        vm.wait_for_pod_failure("saver")["message"]
        == "Pod was terminated in response to imminent node shutdown."
    )
    vm.start(idle_pod("client"))
    assert _wait_for_output(vm, "client", "wget", "-qO-", "http://web").startswith("web-")


def test_power_cut_during_writes_loses_no_acknowledged_write(vm: VmCluster) -> None:
    vm.start(*_pvc_and_pod("database", "16Mi"))
    vm.exec_in_pod("database", "echo kept | dd of=/data/file conv=fsync")
    acknowledged: list[str] = []

    def write() -> None:
        for number in range(10_000):
            if vm.try_kubectl("create", "configmap", f"c{number}", "--request-timeout=20s").returncode:
                return
            acknowledged.append(f"configmap/c{number}")

    with futures.ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        eventually(lambda: len(acknowledged) >= 20, seconds=SLOW, what="writes")
        assert not writer.done()
        vm.power_off(NODE)
    vm.power_on(NODE)
    vm.wait_until_ready()
    assert set(acknowledged) <= set(vm.kubectl("get", "configmaps", "-o", "name").split())
    assert _wait_for_output(vm, "database", "cat", "/data/file") == "kept"
    assert "quota exceeded" in vm.exec_in_pod("database", "fallocate -l 24M /data/big 2>&1 || true").lower()


def test_up_with_packages_boots_a_new_kernel(vm: VmCluster) -> None:
    before = vm.run_shell("uname -r")
    machine.up(vm, "--packages")
    node = vm.get("node", NODE)
    assert before != vm.run_shell("uname -r") == node["status"]["nodeInfo"]["kernelVersion"]
    assert not node["spec"].get("unschedulable")


def test_down_leaves_an_existing_machine_as_it_was(vm: VmCluster, tmp_path: Path) -> None:
    """With `provider: none`, the same VM is a server that `down` cleans instead of deleting it."""
    vm.start(*_pvc_and_pod("left", "16Mi"))
    inventory = yaml.safe_load(vm.inventory.read_text())
    ssh_vars = {
        "ansible_user": "kubeforge",
        "ansible_ssh_private_key_file": f"{vm.state}/machines/id_ed25519",
    }
    inventory["all"]["vars"] |= ssh_vars | {"kubeforge": {"name": vm.name}}
    server = Cluster(tmp_path, vm.name, inventory)
    shutil.copytree(vm.state, server.state, symlinks=True)
    server.kubeforge("down", "--yes", seconds=SLOW)
    (vm.state / "installed").unlink()
    before = set((vm.state / "footprint").read_text().splitlines())
    after = set(vm.run_shell(_FOOTPRINT).splitlines())
    assert (sorted(after - before), sorted(before - after)) == ([], [])


def test_down_removes_the_vm_with_its_disks_and_network(
    provisioned_cluster: VmCluster, virsh: Virsh, directory: Path
) -> None:
    provisioned_cluster.down()
    for listing in ("list", "net-list", "pool-list"):
        assert "vm-" not in virsh.run(listing, "--all", "--name")
    assert not list(directory.glob("lib/images/kubeforge-vm-*"))
