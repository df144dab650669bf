"""The main job, as `make test` runs it: a real single-node cluster comes up, serves a pod, and goes away."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from kubeforge import errors
from kubeforge.providers.local import cgroups, network, podman_containers
from tests.e2e import services_python
from tests.e2e.cluster import (
    Cluster,
    container,
    copy_inventory,
    eventually,
    free_network_prefix,
    kubectl_path,
    kubeforge_command,
    pod,
    run,
    service,
    web_deployment,
)

_NAME = "e2e-smoke"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Its directory has an awkward name, and TMPDIR is longer than on macOS."""
    prefix = free_network_prefix()
    inventory = copy_inventory("single.yml", name=_NAME, network=f"{prefix}.0/24")
    directory = tmp_path_factory.mktemp("smoke") / """Zoë's "100%" cluster, #1 [new]"""
    temporary = directory.with_name("temporary files " + "x" * 50)
    for path in (directory, temporary):
        path.mkdir()
    single = Cluster(directory, _NAME, inventory)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TMPDIR", str(temporary))
        try:
            output = single.up("-v")
            assert f"Cluster {_NAME} is up at https://{prefix}.11:6443" in output
            assert "a pod mounts a local volume" in output and single.get("pv")["items"] == []
            assert f"KUBECONFIG={single.kubeconfig}" in shlex.split(output.partition("Use it:")[2])
            yield single
        finally:
            single.down()


def test_a_pod_is_reached_through_a_service(cluster: Cluster) -> None:
    cluster.apply(web_deployment("web", 1), service("web"), namespace="default")
    fetch = container("nettool", "probe", "web=http://web/")
    cluster.apply(pod("client", fetch, restartPolicy="Never"), namespace="default")
    cluster.wait("pod/client", condition="jsonpath={.status.phase}=Succeeded", namespace="default")
    assert cluster.kubectl("logs", "client").startswith("OK web: web-")


def test_pod_that_is_not_root_binds_port_80_pings_and_has_a_finite_file_limit(cluster: Cluster) -> None:
    script = "httpd -p 80 && cat /proc/sys/net/ipv4/ping_group_range && ulimit -Hn"
    spec = {"restartPolicy": "Never", "securityContext": {"runAsUser": 1000}}
    cluster.apply(pod("unprivileged", container("sh", "-c", script), **spec), namespace="default")
    cluster.wait("pod/unprivileged", condition="jsonpath={.status.phase}=Succeeded", namespace="default")
    first_group, last_group, open_files = map(int, cluster.kubectl("logs", "unprivileged").split())
    assert first_group <= 1000 <= last_group and open_files <= 1048576


test_services_run_on_our_python = services_python.check_services_run_on_our_python_with_its_own_libraries
test_python_trusts_the_machines_cas = (
    services_python.check_webhook_without_ca_bundle_is_verified_with_the_machines_cas
)
test_python_answers_a_bad_certificate = services_python.check_client_certificate_of_another_ca_gets_401


def test_second_up_command_changes_nothing(cluster: Cluster) -> None:
    assert cluster.changes(cluster.up()) == {"node1": 0}


def test_up_changes_nothing_when_ansible_reads_the_same_inventory(cluster: Cluster) -> None:
    plain = cluster.inventory.read_text()
    assert f"name: {_NAME}" in plain
    # Our own reader leaves files with YAML tags to Ansible's.
    cluster.inventory.write_text(plain.replace(f"name: {_NAME}", f"name: !unsafe {_NAME}"))
    try:
        assert cluster.changes(cluster.up()) == {"node1": 0}
    finally:
        cluster.inventory.write_text(plain)


def test_plan_shows_a_migration_beside_a_machine_that_does_not_exist_yet(cluster: Cluster) -> None:
    original = cluster.inventory.read_text()
    content = yaml.safe_load(original)
    address = cluster.addresses["node1"].rpartition(".")[0] + ".21"
    content["all"]["children"]["workers"] = {"hosts": {"w1": {"ansible_host": address}}}
    content["all"]["vars"]["kubeforge"]["pod_cidr"] = "10.1.0.0/16"
    cluster.inventory.write_text(yaml.safe_dump(content))
    try:
        planned = cluster.kubeforge("plan", seconds=300, expect=2).stdout
    finally:
        cluster.inventory.write_text(original)
    assert "create the machine" in planned and "from 10.244.0.0/16 to 10.1.0.0/16" in planned
    assert "kubeforge up --allow-pod-restarts" in planned


def test_up_and_the_lists_print_one_json_document(cluster: Cluster) -> None:
    result = cluster.kubeforge("up", "-o", "json", seconds=300)
    report = json.loads(result.stdout)
    assert report["complete"] and not report["changed"] and "verify: done" in result.stderr
    assert report["machines"][0]["node"]["ready"] and "cluster DNS resolves names" in report["checks"]
    images = json.loads(cluster.kubeforge("images list", "-o", "json").stdout)
    assert any("pause" in image["name"] and image["size"] for image in images["images"])
    assert json.loads(cluster.kubeforge("backup", "--list", "-o", "json").stdout)["backups"]


def test_role_belongs_to_one_kubeconfig_and_one_namespace(cluster: Cluster, tmp_path: Path) -> None:
    def issue(name: str, *options: str) -> Path:
        (tmp_path / name).write_text(cluster.kubeforge("kubeconfig", "--user", "ana", *options).stdout)
        return tmp_path / name

    def may(kubeconfig: Path, *question: str) -> bool:
        command = (kubectl_path(), "--kubeconfig", kubeconfig, "auth", "can-i", *question)
        return run(*command, expect=None).returncode == 0

    cluster.kubectl("create", "namespace", "team")
    for missing in (("-n", "teams", "--role", "view"), ("-n", "team", "--role", "viewer")):
        refused = cluster.kubeforge("kubeconfig", "--user", "ana", *missing, expect=None)
        assert refused.returncode and not refused.stdout and "hint:" in refused.stderr
    viewer = issue("viewer", "-n", "team", "--role", "view")
    editor = issue("editor", "-n", "team", "--role", "edit", "--certificate")
    eventually(lambda: may(editor, "delete", "pods"), what="the role")
    assert may(viewer, "list", "volumesnapshots")
    assert not may(viewer, "delete", "pods") and not may(viewer, "list", "pods", "-n", "default")
    listed = json.loads(cluster.kubeforge("kubeconfig", "--list", "-o", "json").stdout)["users"]
    assert sorted((user["role"], user["groups"]) for user in listed) == [("edit", []), ("view", [])]
    cluster.kubeforge("kubeconfig", "--revoke", "ana", expect=None)  # The certificate stays valid.
    assert cluster.kubectl("-n", "team", "get", "rolebindings", "-o", "name") == ""
    eventually(lambda: not may(editor, "delete", "pods"), what="the end of the role")


@pytest.mark.tier3
def test_stale_plan_is_refused_and_a_fresh_one_applies(cluster: Cluster, tmp_path: Path) -> None:
    saved, content = str(tmp_path / "plan.json"), yaml.safe_load(cluster.inventory.read_text())
    flags = content["all"]["vars"]["kubeforge"].setdefault("component_flags", {})

    def set_verbosity(level: int) -> None:
        flags["kube-proxy"] = {"v": level}
        cluster.inventory.write_text(yaml.safe_dump(content))

    set_verbosity(3)
    shown = cluster.kubeforge("plan", "--out", saved, seconds=300, expect=2).stdout
    assert "component_flags.kube-proxy.v: 3" in shown and re.search("restart .*kube-proxy", shown), shown
    set_verbosity(4)
    refusal = cluster.kubeforge("up", "--plan", saved, expect=13).stderr
    assert "the inventory differs in component_flags" in refusal
    assert "--v=4" not in cluster.on("node1", "systemctl cat kube-proxy")
    set_verbosity(3)
    cluster.kubeforge("up", "--plan", saved, seconds=600)
    assert "--v=3" in cluster.on("node1", "systemctl cat kube-proxy")


def test_node_container_runs_in_top_level_cgroup(cluster: Cluster) -> None:
    lines = Path(f"/proc/{cluster.init_pid('node1')}/cgroup").read_text().splitlines()
    paths = {controllers: path for _, controllers, path in (line.split(":", 2) for line in lines)}
    cpu = next(
        (path for controllers, path in paths.items() if "cpu" in controllers.split(",")), paths.get("")
    )
    assert cpu is not None and cpu.startswith(f"/{podman_containers.container_name(_NAME, 'node1')}/")


@contextlib.contextmanager
def external_web_server() -> Iterator[str]:
    """A web server in a network namespace behind this computer, like a registry on the internet."""
    name, prefix = f"kf-out-{os.getpid()}", free_network_prefix()
    run("ip", "netns", "add", name)
    try:
        peer = f"link add {name} type veth peer name eth0 netns {name}"
        network.run_ip_batch([peer, f"address add {prefix}.1/30 dev {name}", f"link set {name} up"])
        commands = [
            f"address add {prefix}.2/30 dev eth0",
            "link set eth0 up",
            f"route add default via {prefix}.1",
        ]
        network.run_ip_batch(commands, namespace=name)
        listen = f"import socket; s = socket.create_server(('{prefix}.2', 443)); print(flush=True); input()"
        command = ["ip", "netns", "exec", name, sys.executable, "-c", listen]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
            assert server.stdout is not None and server.stdout.readline()
            try:
                yield f"{prefix}.2"
            finally:
                server.terminate()
    finally:
        run("ip", "netns", "delete", name)


def test_image_pull_from_external_network_is_blocked(cluster: Cluster) -> None:
    with external_web_server() as address:
        cluster.apply(pod("stray", {"name": "main", "image": f"{address}/app:1"}), namespace="default")
        events = ("get", "events", "--field-selector=involvedObject.name=stray,reason=Failed")
        assert "no route to host" in eventually(lambda: cluster.kubectl(*events), what="the failed pull")


def test_node_container_masks_binfmt_and_limits_sysctl_to_net(cluster: Cluster) -> None:
    assert cluster.on("node1", "systemctl is-enabled systemd-binfmt", expect=None).strip() == "masked"
    assert "--prefix=/net" in cluster.on("node1", "systemctl show --property=ExecStart systemd-sysctl")
    assert cluster.on("node1", "systemctl is-active systemd-sysctl").strip() == "active"


def test_needrestart_config_excludes_kubeforge_services(cluster: Cluster) -> None:
    """needrestart evaluates its configuration as Perl, and takes the first pattern that matches."""
    configuration = cluster.on("node1", "cat /etc/needrestart/conf.d/kubeforge.conf")
    check = r'for $unit (@ARGV) { print "$unit\n" if grep { $unit =~ $_ } keys %{$nrconf{override_rc}} }'
    units = ["kubelet.service", "containerd.service", "kube-apiserver.service"]
    assert run("perl", "-e", configuration + check, "ssh.service", *units).stdout.split() == units


@pytest.mark.parametrize(
    "command",
    [
        "doctor",
        "plan",
        "status",
        "logs",
        "graph",
        "kubeconfig",
        "support-bundle",
        "images list",
        "state push",
    ],
)
def test_commands_work_in_a_directory_with_spaces_and_quotes(
    cluster: Cluster, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(cluster.inventory.parent)
    run(*kubeforge_command(), *command.split(), "-i", cluster.inventory, seconds=300)


@pytest.mark.parametrize("loss", ["files", "restarted", pytest.param("machine", marks=pytest.mark.tier3)])
def test_up_stops_when_datastore_is_lost(cluster: Cluster, loss: str) -> None:
    backup = cluster.inventory.with_name(f"{loss}.tar")
    cluster.kubectl("create", "configmap", loss)
    cluster.kubeforge("backup", str(backup), seconds=300)
    if loss == "machine":
        cluster.destroy_machine("node1")
    else:
        cluster.on("node1", "systemctl stop kube-apiserver; rm /var/lib/kube-apiserver/state.db*")
    if loss == "restarted":
        cluster.on("node1", "systemctl start kube-apiserver", expect=1)
        assert "The datastore of node1 is empty" in cluster.kubeforge("status", expect=8).stdout
    for command in ("plan", "up"):
        stopped = cluster.kubeforge(command, seconds=300, expect=errors.StateError.exit_code)
        assert f"the datastore of cluster {_NAME} is gone" in stopped.stderr
    if loss == "restarted":
        cluster.kubeforge("up", "--start-empty", seconds=600)
        assert loss not in cluster.kubectl("get", "configmaps")
    else:
        cluster.kubeforge("restore", "--yes", str(backup), seconds=600)
        cluster.kubectl("get", "configmap", loss)


def test_down_removes_containers_and_cgroups(cluster: Cluster) -> None:
    cluster.down()
    assert podman_containers.list_containers(_NAME) == ()
    assert not cluster.state.exists()
    assert not network.bridge_exists(network.Network(cluster=_NAME, subnet=""))
    name = podman_containers.container_name(_NAME, "node1")
    assert [*cgroups.ROOT.glob(name), *cgroups.ROOT.glob(f"*/{name}")] == []
