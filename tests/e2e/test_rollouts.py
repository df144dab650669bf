"""Mistakes in the inventory stop at the first machine, and lost etcd quorum is recovered by one command."""

import contextlib
from collections.abc import Iterator

import pytest
import yaml

from tests.e2e.cluster import Cluster, Object, copy_inventory, eventually
from tests.e2e.killing import kill_at_random_step

pytestmark = pytest.mark.long

CONTROL_PLANE = ("cp1", "cp2", "cp3")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("local.yml", name="rollouts", network="10.83.1.0/24")
    settings = inventory["all"]["vars"]["kubeforge"]
    del settings["gateway"], settings["metal_load_balancer"]
    settings["metrics_server"] = False
    new_cluster = Cluster(tmp_path_factory.mktemp("rollouts"), "rollouts", inventory)
    try:
        new_cluster.up()
        yield new_cluster
    finally:
        new_cluster.down()


@contextlib.contextmanager
def temporary_inventory_edit(
    cluster: Cluster, flags: Object | None = None, workers: Object | None = None
) -> Iterator[None]:
    """Temporarily sets these `component_flags` and worker variables in the inventory."""
    before = cluster.inventory.read_text()
    content = yaml.safe_load(before)
    content["all"]["vars"]["kubeforge"]["component_flags"] = flags or {}
    content["all"]["children"]["workers"]["vars"] = workers or {}
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    try:
        yield
    finally:
        cluster.inventory.write_text(before)


def service_config_and_pid(cluster: Cluster, machine: str, unit: str) -> tuple[str, str]:
    """A service's configuration, and its process."""
    files = f"cat /etc/systemd/system/{unit}.service /var/lib/kubelet/config.yaml | sha256sum"
    digest, process = cluster.on(machine, f"{files}; systemctl show --value -p MainPID {unit}").splitlines()
    return digest, process


@pytest.mark.parametrize(
    ("unit", "flags", "message", "restarted"),
    [
        ("kube-apiserver", {"audit-policy-file": "/etc/kubernetes/nope.yaml"}, "nope.yaml", False),
        ("kube-apiserver", {"secure-port": "2379"}, "Address already in use", True),
        ("etcd", {"snapshot-cuont": "5"}, "flag provided but not defined: -snapshot-cuont", False),
        ("etcd", {"heartbeat-interval": "5000"}, "election-timeout", True),
        ("kube-controller-manager", {"cluster-signing-key-file": "/nope.key"}, "nope.key", False),
    ],
)
def test_invalid_flag_stops_rollout_at_first_machine_and_rolls_back(
    cluster: Cluster, unit: str, flags: Object, message: str, restarted: bool
) -> None:
    first, *remaining = (service_config_and_pid(cluster, name, unit) for name in CONTROL_PLANE)
    with temporary_inventory_edit(cluster, {unit: flags}):
        output = cluster.kubeforge("up", seconds=600, expect=7).stderr
    print(output)
    assert message in output and "restored on cp1" in output and "untouched: cp2, cp3" in output
    now, *others_now = (service_config_and_pid(cluster, name, unit) for name in CONTROL_PLANE)
    assert others_now == remaining
    assert now[0] == first[0] and (now[1] != first[1]) == restarted
    cluster.kubeforge("status")


def test_invalid_kubelet_setting_stops_rollout_at_first_worker(cluster: Cluster) -> None:
    first, second = (service_config_and_pid(cluster, name, "kubelet") for name in ("w1", "w2"))
    with temporary_inventory_edit(cluster, workers={"kubelet": {"kube_reserved": {"memory": "900Ti"}}}):
        output = cluster.kubeforge("up", seconds=600, expect=7).stderr
    print(output)
    assert "restored on w1" in output and "untouched: w2" in output
    assert (
        service_config_and_pid(cluster, "w1", "kubelet")[0] == first[0]
        and service_config_and_pid(cluster, "w2", "kubelet") == second
    )
    cluster.kubeforge("plan", seconds=300)  # nothing is left to do, not even a restart


@pytest.mark.parametrize(
    ("unit", "flags", "message"),
    [
        ("kube-scheduler", {"leader-elect-resource-namespace": "scheduling"}, "cannot use the Lease"),
        ("kube-proxy", {"master": "https://127.0.0.1:1"}, "has not programmed any Services"),
    ],
)
def test_running_but_unhealthy_service_stops_rollout(
    cluster: Cluster, unit: str, flags: Object, message: str
) -> None:
    second = service_config_and_pid(cluster, "cp2", unit)
    with temporary_inventory_edit(cluster, {unit: flags}):
        error = cluster.kubeforge("up", seconds=600, expect=8).stderr
    assert f"{unit} on cp1 does not work" in error and message in error and "restored on cp1" in error
    assert service_config_and_pid(cluster, "cp2", unit) == second
    assert "interrupted" not in cluster.kubeforge("status").stdout


def test_already_crossed_eviction_threshold_does_not_restart_kubelet(cluster: Cluster) -> None:
    before = service_config_and_pid(cluster, "w1", "kubelet")
    with temporary_inventory_edit(
        cluster, workers={"kubelet": {"eviction_hard": {"nodefs.available": "900Ti"}}}
    ):
        error = cluster.kubeforge("up", seconds=600, expect=7).stderr
    assert "would evict pods" in error and "untouched: w2" in error
    assert service_config_and_pid(cluster, "w1", "kubelet") == before


def test_status_fails_for_running_but_unresponsive_service(cluster: Cluster) -> None:
    cluster.on("w2", "systemctl kill --signal=STOP kube-proxy")
    try:
        assert "kube-proxy on w2 does not work" in cluster.kubeforge("status", expect=8).stdout
    finally:
        cluster.on("w2", "systemctl kill --signal=CONT kube-proxy")


def test_status_reports_an_interrupted_rollout_until_the_next_run(cluster: Cluster) -> None:
    with temporary_inventory_edit(cluster, {"kube-scheduler": {"v": "4"}}):
        kill_at_random_step(cluster, "up", after="2 of 3: cp2", steps=1)
        output = cluster.kubeforge("status", expect=None).stdout
    assert "was interrupted or is still running (done: cp1; remaining: cp2, cp3)" in output
    cluster.up()
    assert "interrupted" not in cluster.kubeforge("status").stdout


def test_status_names_expired_certificates_and_up_replaces_them(cluster: Cluster) -> None:
    pki = "/etc/kubernetes/pki/etcd"
    # A machine would renew the certificate by itself, so each starts its ten-minute pause just before.
    postpone_renewal = (
        "systemctl restart kubeforge-renewal && timeout 45 sh -c "
        "'until systemctl show -p SubState kubeforge-renewal | grep -q auto-restart; do sleep 0.2; done'"
    )
    expire = (
        f"cd {pki} && openssl x509 -x509toreq -in healthcheck-client.crt -signkey healthcheck-client.key | "
        "openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 1 -days 0 -out healthcheck-client.crt"
    )
    for name in CONTROL_PLANE:
        cluster.on(name, f"{postpone_renewal} && {expire} && sleep 2")
    output = cluster.kubeforge("status", seconds=180, expect=8).stdout
    assert f"{pki}/healthcheck-client.crt on cp1" in output and "Renew them with: kubeforge up" in output
    assert "recover-etcd" not in output
    assert "expired" in cluster.kubeforge("recover-etcd", "--yes", expect=8).stderr
    cluster.up()
    cluster.kubeforge("status")


def test_flag_change_reaches_every_machine_with_special_characters_intact(cluster: Cluster) -> None:
    text = "a\nUser=root 100% $HOME {{ 1 + 1 }} it's \\n"
    flags = {
        "etcd": {"snapshot-count": "5000"},
        "kube-apiserver": {"etcd-compaction-interval": "4m"},
        "kube-controller-manager": {"cluster-name": "TEXT"},
        "kube-scheduler": {"v": "3"},
        "cluster-dns": {"v": "3"},
        "kube-proxy": {"v": "3"},
        "kube-network": {"v": "3"},
        "node-storage": {"v": "3"},
        "kubelet": {"v": "3"},
    }
    with temporary_inventory_edit(cluster, flags):
        quoted = '!unsafe "a\\nUser=root 100% $HOME {{ 1 + 1 }} it\'s \\\\n"'
        cluster.inventory.write_text(cluster.inventory.read_text().replace("TEXT", quoted))
        print(cluster.up())
        cluster.kubeforge("plan", seconds=300)
    process = service_config_and_pid(cluster, "cp3", "kube-controller-manager")[1]
    assert f"--cluster-name={text}" in cluster.on("cp3", f"cat /proc/{process}/cmdline").split("\0")


def test_control_plane_has_reserved_memory_and_oom_protection(cluster: Cluster) -> None:
    assert "kubeReserved" in cluster.on("cp1", "cat /var/lib/kubelet/config.yaml")
    for name, reserved_kib in (("cp1", 2**20), ("w1", 2**19)):
        status = cluster.get("node", name)["status"]
        total, free = (int(status[key]["memory"].removesuffix("Ki")) for key in ("capacity", "allocatable"))
        assert total - free >= reserved_kib
    for unit in ("etcd", "kube-apiserver", "cluster-dns"):
        assert cluster.on("cp1", f"systemctl show --value -p OOMScoreAdjust {unit}").strip() == "-999"


def test_recover_etcd_restores_lost_quorum_and_old_members_rejoin(cluster: Cluster) -> None:
    cluster.kubectl("create", "configmap", "before")
    assert "nothing to recover" in cluster.kubeforge("recover-etcd", "--yes", expect=8).stderr
    for name in ("cp1", "cp3"):
        cluster.power_off(name)
    output = cluster.kubeforge("status", seconds=180, expect=8).stdout
    print(output)
    assert "etcd has lost quorum" in output
    kill_at_random_step(cluster, "recover-etcd", "--yes", after="Make this member the only one", steps=6)
    print(cluster.kubeforge("recover-etcd", "--yes", seconds=600).stdout)
    eventually(lambda: cluster.try_kubectl("create", "configmap", "after").returncode == 0, what="a write")
    for name in ("cp1", "cp3"):
        cluster.power_on(name)
    print(cluster.up())
    for name in CONTROL_PLANE:
        assert len(cluster.etcdctl(name, "member list").splitlines()) == 3
        keys = cluster.etcdctl(name, "get --keys-only --consistency=s --prefix /registry/configmaps/default/")
        assert "/before" in keys and "/after" in keys
    cluster.kubeforge("status")
