"""From each release to this one, and back to the newest, while the cluster is in use.

From the newest release this is also CI's highly available cluster: between the upgrade and the rollback it
runs workloads and loses a control-plane machine. Further changes follow the upgrade from the release before.
"""

import json
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from control_plane.lib.tls import certificate_files
from kubeforge.inventory import load
from kubeforge.membership import credentials
from kubeforge.software.bundle import release
from kubeforge.state import local as states
from tests.e2e import node_access, power_loss, services_python, shared_host, workload_checks
from tests.e2e.busy import update_settings
from tests.e2e.cluster import (
    ON_THIS_DISK,
    ROLLOUT_SECONDS,
    Cluster,
    copy_inventory,
    eventually,
    run,
    service,
    web_deployment,
)
from tests.e2e.released import LAST_WITH_SHARED_PROXY, RELEASED, has_shared_proxy, install_release
from tests.e2e.upgrade_traffic import NAMESPACE, TAKES_ALL, database_manifests, run_command_under_traffic
from tests.support import egress

FIRST, NEWEST = RELEASED[0], RELEASED[-1]
TOO_SLOW = (4, 7, 8)
"""The first release's exit codes for machines, services and checks that do not answer in time."""
_RENEW = "/opt/kubeforge/venv/bin/python3 -I -m control_plane.node.certificate_renewal"
_RENEW_NOW = f"{_RENEW} --renew-before={400 * 86400}"
#: These check the upgraded cluster, which runs the same code after each upgrade. Other tests always run.
_ONLY_FROM = {
    "test_upgrade_is_refused_until_the_shared_host_is_listed": {NEWEST},
    "test_shared_host_serves_both_namespaces_after_the_upgrade": {NEWEST},
    "test_shared_host_serves_both_namespaces_after_the_rollback": {NEWEST},
    "test_worker_renews_its_certificates_after_the_upgrade": {NEWEST},
    "test_scheduled_backups_are_proved": {NEWEST},
    "test_deleted_namespace_is_restored": {NEWEST},
    "test_rollback_causes_no_disruption": {NEWEST},
    "test_worker_renews_its_certificates_after_the_rollback": {NEWEST},
    "test_rollback_to_a_release_before_0_7_is_refused": set(RELEASED[:-1]),
    "test_python_trusts_the_machines_cas": {NEWEST},
    "test_a_service_answers_pods": {NEWEST},
    "test_stateful_pods_start_in_order": {NEWEST},
    "test_containers_are_restarted": {NEWEST},
    "test_a_control_plane_machine_loses_power": {NEWEST},
    "test_distribution_package_update_keeps_containers_running": {RELEASED[-2]},
    "test_proxy_is_added_after_the_upgrade": {RELEASED[-2]},
    "test_worker_whose_removal_was_interrupted_joins_again": {RELEASED[-2]},
    "test_worker_reads_no_pod_environment_and_its_removal_revokes_its_credentials": {
        LAST_WITH_SHARED_PROXY,
        *RELEASED[-2:],
    },
}


def is_repeated(item: pytest.Function) -> bool:
    """Tells `conftest.py` which tests to leave out."""
    return item.callspec.params["commit"] not in _ONLY_FROM.get(item.originalname, RELEASED)


@pytest.fixture(
    scope="module",
    params=[
        NEWEST,
        *(pytest.param(commit, marks=[pytest.mark.tier3, pytest.mark.long]) for commit in RELEASED[:-2]),
        pytest.param(RELEASED[-2], marks=pytest.mark.tier3),
    ],
)
def commit(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def released_command(commit: str, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The command `kubeforge` of the older release, from this repository's own history."""
    return install_release(commit, tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="module")
def cluster(
    commit: str, released_command: list[str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A load balancer, three control-plane machines and two workers of the older release, with workloads."""
    inventory = copy_inventory("local.yml", name="e2e-upgrade", network="10.95.0.0/24")
    if commit == FIRST:
        for unknown in ("gateway", "metal_load_balancer"):
            del inventory["all"]["vars"]["kubeforge"][unknown]
        # Later releases set this for local machines, so that a nearly full disk of the host evicts no pods.
        inventory["all"]["vars"]["kubelet_config"] = {
            "evictionHard": ON_THIS_DISK["eviction_hard"],
            "imageGCHighThresholdPercent": 100,
        }
    cluster = Cluster(tmp_path_factory.mktemp("upgrade"), "e2e-upgrade", inventory, mirror=True)
    try:
        # The first release's load balancer takes slow API servers for dead ones, so it may need several runs.
        for _ in range(3 if commit == FIRST else 1):
            result = run(
                *released_command, "up", "-i", cluster.inventory, seconds=ROLLOUT_SECONDS, expect=None
            )
            if result.returncode not in TOO_SLOW:
                break
        assert result.returncode == 0, f"release {commit} does not come up: {result.stderr[-2000:]}"
        cluster.kubectl("create", "namespace", NAMESPACE)
        cluster.apply(
            web_deployment("web", 4, **TAKES_ALL),
            service("web", type="NodePort"),
            *database_manifests(),
            namespace=NAMESPACE,
        )
        for name in ("deployment/web", "statefulset/db"):
            cluster.kubectl("-n", NAMESPACE, "rollout", "status", name, "--timeout=90s", seconds=100)
        yield cluster
    finally:
        cluster.down()


def installed_releases(cluster: Cluster) -> set[str]:
    """The releases that the machines report running."""
    return {
        json.loads(cluster.on(machine, "cat", "/etc/kubeforge/machine.json"))["release"]
        for machine in cluster.addresses
    }


def downgrade_containerd(cluster: Cluster, machine: str) -> None:
    """Downgrade containerd on the machine, if the distribution still has an older version."""
    lines = cluster.on(machine, "apt-get update -qq && apt-cache madison containerd").splitlines()
    versions = list(dict.fromkeys(line.split("|")[1].strip() for line in lines))
    install = f"apt-get install -y -qq --allow-downgrades containerd={versions[-1]}"
    cluster.on(machine, f"{install} >/dev/null", seconds=120)


def pending_apt_updates(cluster: Cluster, machine: str) -> str:
    """The updates that apt still has pending on the machine."""
    return cluster.on(machine, "apt-get -s install --only-upgrade containerd | grep Inst || true")


@pytest.fixture(scope="module")
def old_release(cluster: Cluster, commit: str) -> str:
    """The name of the release that the cluster started with."""
    if commit == FIRST:
        return "0.1.0"  # it did not record its name on the machines
    (name,) = installed_releases(cluster)
    return name


def test_upgrade_is_refused_until_the_shared_host_is_listed(cluster: Cluster) -> None:
    shared_host.publish(cluster)
    refusal = cluster.kubeforge("up", seconds=ROLLOUT_SECONDS, expect=3).stderr
    assert f"the host {shared_host.HOST} is used by the namespaces" in refusal, refusal
    settings_class = cluster.get("ingressclass", "kubeforge-nginx")
    assert "kubeforge.io/exclusive-hosts" not in settings_class["metadata"]["annotations"]
    lines = re.search(r"^( +)kubeforge:\n(\1 .*\n?)+", refusal, re.MULTILINE)
    assert lines, refusal
    added = yaml.safe_load(textwrap.dedent(lines[0]))["kubeforge"]
    assert added == {"gateway": {"host_namespaces": {shared_host.HOST: [shared_host.NEIGHBOR, NAMESPACE]}}}
    update_settings(cluster, gateway=cluster.settings["gateway"] | added["gateway"])


def test_upgrade_causes_no_disruption(
    cluster: Cluster, commit: str, old_release: str, tmp_path: Path
) -> None:
    assert old_release != release.release_name(), "nothing that machines run has changed since the release"
    old_identity = node_access.copy_kubeconfig(cluster, "w1", "kube-proxy", tmp_path)
    plan = cluster.kubeforge("plan", "--no-diff", seconds=180, expect=2).stdout
    assert f"upgrade from {old_release} to {release.release_name()}" in plan
    assert re.search(r"2\. control plane cp1: restart .*kube-apiserver", plan)
    print(run_command_under_traffic(cluster, "up"))
    assert installed_releases(cluster) == {release.release_name()}
    assert node_access.is_accepted(cluster, old_identity) != has_shared_proxy(commit)


def test_shared_host_serves_both_namespaces_after_the_upgrade(cluster: Cluster) -> None:
    shared_host.expect_both_namespaces(cluster)


def test_worker_renews_its_certificates_after_the_upgrade(cluster: Cluster) -> None:
    read_proxy = ("cat", "/etc/kubernetes/kube-proxy.conf")
    before = cluster.on("w1", *read_proxy)
    cluster.on("w1", _RENEW_NOW, seconds=180)
    assert cluster.on("w1", *read_proxy) != before


def test_scheduled_backups_are_proved(cluster: Cluster) -> None:
    proofs = eventually(
        lambda: json.loads(cluster.kubeforge("status", "-o", "json", expect=None).stdout)["backup_proofs"],
        lambda proofs: proofs and all(proof["outcome"] != "pending" for proof in proofs),
        what="the proofs of the backups",
        seconds=300,
    )
    assert all(proof["outcome"] == "passed" and proof["objects"] > 100 for proof in proofs), proofs


def test_deleted_namespace_is_restored(cluster: Cluster) -> None:
    cluster.kubectl("create", "namespace", "lost")
    cluster.kubectl("-n", "lost", "create", "secret", "generic", "db", "--from-literal=password=one")
    cluster.apply(web_deployment("web", 1), service("web"), namespace="lost")
    cluster.on("cp2", "systemctl start cluster-backup", seconds=120)  # as its timer does
    cluster.kubectl("delete", "namespace", "lost", seconds=120)
    cluster.kubectl("-n", NAMESPACE, "create", "configmap", "newer-than-the-backup")
    cluster.kubeforge("restore", "--namespace", "lost", "--yes", seconds=180)
    cluster.kubectl("-n", "lost", "rollout", "status", "deployment/web", "--timeout=90s", seconds=100)
    assert cluster.get("secret", "db", namespace="lost")["data"] == {"password": "b25l"}
    assert cluster.get("configmap", "newer-than-the-backup", namespace=NAMESPACE)
    cluster.kubectl("delete", "namespace", "lost", seconds=120)


# These run on the upgraded cluster here, and on a new one in their own modules.
web = workload_checks.web
test_services_run_on_our_python = services_python.check_services_run_on_our_python_with_its_own_libraries
test_python_trusts_the_machines_cas = (
    services_python.check_webhook_without_ca_bundle_is_verified_with_the_machines_cas
)
test_a_service_answers_pods = workload_checks.check_service_is_reachable_from_pod_by_ip_and_all_dns_names
test_stateful_pods_start_in_order = (
    workload_checks.check_stateful_set_pods_start_in_order_and_resolve_each_other_by_dns
)
test_containers_are_restarted = (
    workload_checks.check_liveness_failure_restarts_and_memory_overuse_is_oom_killed
)
test_a_control_plane_machine_loses_power = power_loss.check_control_plane_power_loss_under_load_loses_no_write


@pytest.mark.tier3
def test_distribution_package_update_keeps_containers_running(cluster: Cluster) -> None:
    worker = cluster.get("pod", "db-0", namespace=NAMESPACE)["spec"]["nodeName"]
    downgrade_containerd(cluster, worker)
    print(run_command_under_traffic(cluster, "up", "--packages", writes=50, questions=25))
    assert pending_apt_updates(cluster, worker) == ""
    # Which would otherwise update the same on all machines at once.
    blacklist = cluster.on(worker, "apt-config dump Unattended-Upgrade::Package-Blacklist")
    assert '"etcd-server"' in blacklist and '"containerd"' in blacklist and "runc" not in blacklist


def containerd_has_proxy(cluster: Cluster) -> bool:
    command = "xargs -0 </proc/$(systemctl show --value --property=MainPID containerd)/environ"
    return "HTTP_PROXY=" in cluster.on("cp1", command)


@pytest.mark.tier3
def test_proxy_is_added_after_the_upgrade(cluster: Cluster) -> None:
    proxy = {"url": "http://10.95.0.2:3128", "no_proxy": egress.mirror_hosts("bookworm")}
    update_settings(cluster, http_proxy=proxy)
    cluster.up()
    assert containerd_has_proxy(cluster)


@pytest.mark.tier3
def test_worker_whose_removal_was_interrupted_joins_again(cluster: Cluster, tmp_path: Path) -> None:
    old = node_access.copy_kubeconfig(cluster, "w2", "kubelet", tmp_path)
    credentials.revoke(load.load(cluster.inventory), states.ClusterState(cluster.state), ["w2"])
    cluster.up()
    assert not node_access.is_accepted(cluster, old)
    assert node_access.is_accepted(cluster, node_access.copy_kubeconfig(cluster, "w2", "kubelet", tmp_path))


def test_worker_reads_no_pod_environment_and_its_removal_revokes_its_credentials(
    cluster: Cluster, tmp_path: Path
) -> None:
    node_access.check_pod_environment_is_hidden(cluster, "w2", tmp_path)
    flags = []
    if cluster.get("pod", "db-0", namespace=NAMESPACE)["spec"]["nodeName"] == "w2":
        refusal = cluster.kubeforge("remove", "w2", "--yes", expect=4).stderr
        assert "data would be lost" in refusal and "abandons the hostPath data" in refusal
        flags += ["--allow-downtime", "--allow-data-loss"]
    node_access.check_removal_revokes_credentials(cluster, "w2", tmp_path, *flags)
    content = yaml.safe_load(cluster.inventory.read_text())
    del content["all"]["children"]["workers"]["hosts"]["w2"], cluster.addresses["w2"]
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    # The web pods tolerate a cordon, so one may have returned to w2. It looks ready until it is collected.
    eventually(
        lambda: {pod["spec"].get("nodeName") for pod in cluster.get("pods", namespace=NAMESPACE)["items"]},
        lambda nodes: "w2" not in nodes,
        what="the deletion of w2's pods",
        seconds=180,
    )
    for name in ("deployment/web", "statefulset/db"):
        cluster.kubectl("-n", NAMESPACE, "rollout", "status", name, "--timeout=90s", seconds=100)


def test_rollback_to_a_release_before_0_7_is_refused(cluster: Cluster, old_release: str) -> None:
    refusal = cluster.kubeforge("rollback", "--yes", seconds=180, expect=9).stderr
    assert f"cannot roll back to {old_release}" in refusal, refusal
    assert installed_releases(cluster) == {release.release_name()}


def test_rollback_causes_no_disruption(cluster: Cluster, old_release: str) -> None:
    cluster.kubectl("-n", NAMESPACE, "create", "secret", "generic", "new", "--from-literal=key=value")
    print(run_command_under_traffic(cluster, "rollback", "--yes"))
    assert installed_releases(cluster) == {old_release}
    # The older release reads what the newer one wrote, and goes on with the cluster.
    assert cluster.get("secret", "new", namespace=NAMESPACE)["data"] == {"key": "dmFsdWU="}
    cluster.kubectl("-n", NAMESPACE, "scale", "deployment/web", "--replicas=5")
    cluster.kubectl("-n", NAMESPACE, "rollout", "status", "deployment/web", "--timeout=60s", seconds=70)
    worker = cluster.get("pod", "db-0", namespace=NAMESPACE)["spec"]["nodeName"]
    numbers = cluster.on(worker, "cat", "/var/lib/data/log").split()
    assert numbers == [str(number) for number in range(1, len(numbers) + 1)]


def test_shared_host_serves_both_namespaces_after_the_rollback(cluster: Cluster) -> None:
    shared_host.expect_both_namespaces(cluster)


def test_worker_renews_its_certificates_after_the_rollback(cluster: Cluster) -> None:
    read_proxy = ("cat", "/etc/kubernetes/kube-proxy.conf")
    before = cluster.on("w1", *read_proxy)
    pair = certificate_files.client_pair_from_kubeconfig(before)
    assert pair
    subject = x509.load_pem_x509_certificate(pair.certificate).subject
    assert {attribute.rfc4514_string() for attribute in subject} == {
        "CN=system:kube-proxy",
        "O=system:kube-proxy:w1",
    }
    cluster.on("w1", _RENEW_NOW, seconds=180)
    assert cluster.on("w1", *read_proxy) != before
