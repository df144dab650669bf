"""A single-node cluster on Ubuntu 26.04 with its own kernel, installed through sudo-rs with a password.

The tests run in order on one VM.
"""

import json
import time
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import CHEAP_LOGINS, Cluster, container, eventually, pod, run, service, web_server
from tests.support import gateways, releases
from tests.vm import machine, qemu, resolute_server
from tests.vm.machine import NODE, SLOW

_BALANCER_ADDRESS = f"{resolute_server.PREFIX}.100"
_SEND_SIGNAL = "sleep 600 & kill $!"
_REQUEST = "httpget -T 10 -q -O - http://web/"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[qemu.Server]:
    with resolute_server.running(tmp_path_factory.mktemp("resolute")) as running_server:
        yield running_server


@pytest.fixture(scope="module")
def cluster(server: qemu.Server) -> Iterator[Cluster]:
    with releases.software_settings() as software:
        settings = {
            "name": server.name,
            "software": software,
            "gateway": {"enabled": True},
            "metal_load_balancer": {"addresses": [_BALANCER_ADDRESS]},
            "component_flags": machine.WITHOUT_LEADER_ELECTION,
        }
        variables = CHEAP_LOGINS | {
            "ansible_user": resolute_server.USER,
            "ansible_become_password": resolute_server.PASSWORD,
            "ansible_ssh_private_key_file": str(server.key),
            "kubeforge": settings,
        }
        children = {"control_plane": {"hosts": {NODE: {"ansible_host": server.address}}}}
        yield Cluster(server.directory, server.name, {"all": {"vars": variables, "children": children}})


@pytest.fixture(autouse=True)
def _set_clock(server: qemu.Server) -> None:
    """The VM's clock falls behind while it is busy."""
    server.run_shell(f"date --set=@{time.time():.0f}")


def _wait_for_web_server(address: str) -> None:
    request = ("curl", "--silent", "--noproxy", "*", "--max-time", "30", "--header", "Host: web.example")
    eventually(
        lambda: run(*request, address, expect=None).stdout.strip(),
        lambda response: response == "web",
        seconds=SLOW,
        what=f"a response from {address}",
    )


def _exec(cluster: Cluster, name: str, script: str) -> str:
    return cluster.kubectl("exec", name, "--", "sh", "-c", script, seconds=SLOW).strip()


def test_server_has_sudo_rs_uutils_and_cgroup_v2(server: qemu.Server) -> None:
    assert server.run_shell("sudo --version").startswith("sudo-rs")
    assert "uutils" in server.run_shell("timeout --version")
    assert server.run_shell("stat -fc %T /sys/fs/cgroup") == "cgroup2fs"
    assert server.run_shell("sysctl --values kernel.apparmor_restrict_unprivileged_unconfined") == "1"


def test_doctor_names_a_wrong_sudo_password(cluster: Cluster) -> None:
    inventory = cluster.inventory.read_text()
    cluster.inventory.write_text(inventory.replace("s3cret", "wrong"))
    try:
        result = cluster.kubeforge("doctor", seconds=SLOW, expect=4)
    finally:
        cluster.inventory.write_text(inventory)
    assert "sudo refuses ubuntu: sudo: Authentication failed" in result.stdout + result.stderr


def test_up_installs_a_healthy_node(cluster: Cluster) -> None:
    machine.up(cluster)
    assert "Ubuntu 26.04" in cluster.get("node", NODE)["status"]["nodeInfo"]["osImage"]
    assert json.loads(cluster.kubeforge("status", "-o", "json", seconds=SLOW).stdout)["healthy"]


def test_exec_probes_and_hooks_send_signals_in_a_confined_container(cluster: Cluster) -> None:
    action = {"exec": {"command": ["sh", "-c", _SEND_SIGNAL]}}
    fields = {"startupProbe": action | {"timeoutSeconds": 60}, "lifecycle": {"postStart": action}}
    cluster.apply(pod("client", container("sleep", "infinity", **fields)), namespace="default")
    cluster.wait("pod/client", condition="condition=Ready", seconds=SLOW)
    label = _exec(cluster, "client", f"{_SEND_SIGNAL} && cat /proc/self/attr/current")
    assert label == "cri-containerd.apparmor.d (enforce)"


def test_pod_with_a_local_volume_is_served_by_the_gateway_and_a_load_balancer(
    cluster: Cluster, server: qemu.Server
) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    pvc = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec}
    fields = {
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        "resources": {"limits": {"memory": "64Mi"}},
    }
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
    ingress["spec"] = gateways.ingress("web", "web.example", {"/": "web"})["spec"]
    web = pod("web", web_server(**fields), labels={"app": "web"}, volumes=volumes)
    cluster.apply(pvc, web, service("web", type="LoadBalancer"), ingress, namespace="default")
    cluster.wait("pod/web", condition="condition=Ready", seconds=SLOW)
    assert _exec(cluster, "web", "echo kept >/data/file; cat /sys/fs/cgroup/memory.max") == str(64 << 20)
    assert server.run_shell("grep -rh kept /var/lib/kubeforge/volumes/pvc-*") == "kept"
    _wait_for_web_server(server.address)
    _wait_for_web_server(_BALANCER_ADDRESS)


def test_network_policy_blocks_a_client(cluster: Cluster) -> None:
    assert _exec(cluster, "client", _REQUEST) == "web"
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"}}
    cluster.apply(policy | {"spec": {"podSelector": {"matchLabels": {"app": "web"}}}}, namespace="default")
    eventually(
        lambda: _exec(cluster, "client", f"{_REQUEST} || echo blocked") == "blocked",
        seconds=SLOW,
        what="a blocked request",
    )
    cluster.kubectl("delete", "networkpolicy", "web")
    eventually(
        lambda: _exec(cluster, "client", f"{_REQUEST} || echo blocked") == "web",
        seconds=SLOW,
        what="an allowed request",
    )


def test_pods_stop_and_apparmor_has_denied_nothing(cluster: Cluster, server: qemu.Server) -> None:
    cluster.kubectl("delete", "pod", "client", "--grace-period=1", seconds=SLOW)
    assert server.run_shell("journalctl --dmesg --quiet --grep=DENIED", expect=None) == ""


def test_plan_finds_nothing_to_do_and_backup_is_verified(cluster: Cluster) -> None:
    assert "Nothing to do" in cluster.kubeforge("plan", seconds=SLOW).stdout
    file = cluster.inventory.with_name("backup.tar")
    cluster.kubeforge("backup", str(file), seconds=SLOW)
    cluster.kubeforge("backup", "--verify", str(file), seconds=SLOW)


def test_down_removes_the_services_and_their_files(cluster: Cluster, server: qemu.Server) -> None:
    cluster.kubeforge("down", "--yes", seconds=SLOW)
    assert server.run_shell("grep -rl 'Written by KubeForge' /etc /usr/local", expect=None) == ""
    assert server.run_shell("pgrep -l 'kube|containerd|etcd|pause|haproxy|keepalived'", expect=None) == ""
    assert _BALANCER_ADDRESS not in server.run_shell("test ! -e /opt/kubeforge; ip address")
