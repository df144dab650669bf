"""Operating a running cluster: no-op runs, drift and the inspection commands."""

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from kubeforge import errors
from kubeforge.software.bundle import release
from tests.e2e import cis
from tests.e2e.cluster import Cluster

_UNIT = "/etc/systemd/system/kubelet.service"


def test_second_up_is_no_op_and_plan_reports_no_changes(cluster: Cluster) -> None:
    assert cluster.changes(cluster.up()) == dict.fromkeys(cluster.addresses, 0)
    planned = cluster.kubeforge("plan", "--rehearse", seconds=400).stdout
    assert "found nothing destructive" in planned and "Nothing to do" in planned, planned


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"pod_cidr": "10.1.0.0/16"}, "pod_cidr from 10.244.0.0/16 to 10.1.0.0/16 restarts pods"),
        ({"cluster_domain": "shop.example"}, "runs with cluster_domain: cluster.local, not shop.example"),
    ],
)
def test_up_rejects_changes_to_immutable_settings(
    cluster: Cluster, settings: dict[str, str], message: str
) -> None:
    original = cluster.inventory.read_text()
    changed = yaml.safe_load(original)
    changed["all"]["vars"]["kubeforge"] |= settings
    cluster.inventory.write_text(yaml.safe_dump(changed))
    try:
        rejected = cluster.kubeforge("up", seconds=120, expect=None)
    finally:
        cluster.inventory.write_text(original)
    assert rejected.returncode == errors.MachineError.exit_code
    assert message in rejected.stdout + rejected.stderr


def test_drift_and_stopped_services_are_shown_and_repaired(cluster: Cluster) -> None:
    cluster.on("w1", f"echo '# drift' >> {_UNIT}")
    planned = cluster.kubeforge("plan", "--diff", seconds=300, expect=2).stdout
    assert "w1" in planned and "kubelet.service" in planned and "# drift" in planned
    assert "# drift" in cluster.on("w1", "cat", _UNIT)
    cluster.on("cp3", "systemctl", "stop", "kube-controller-manager")
    cluster.on("w2", "systemctl", "stop", "kubelet")
    output = cluster.kubeforge("status", expect=8).stdout
    assert "down: kube-controller-manager" in output and "down: kubelet" in output
    summary = cluster.up()
    cluster.kubeforge("status")
    assert cluster.changes(summary)["w1"] > 0 and cluster.changes(summary)["cp2"] == 0
    assert "# drift" not in cluster.on("w1", "cat", _UNIT)


def test_status_shows_machines_nodes_and_services(cluster: Cluster) -> None:
    output = cluster.kubeforge("status").stdout
    assert ":6443 is available" in output
    for machine, address in cluster.addresses.items():
        row = rf"^{machine} +{re.escape(address)} .* {re.escape(release.release_name())} +\d+ active"
        assert re.search(row, output, re.MULTILINE), output
    for kind in ("certificates", "kubelet certificates", "CAs"):
        assert re.search(rf"^{kind} +\d{{4}}-\d\d-\d\d ", output, re.MULTILINE), output
    assert "Last backup: " in output
    # Debian 12's etcd and containerd get a warning. Nothing else may ask for another run.
    assert all("end of life" in line for line in output.splitlines() if "`kubeforge up`" in line), output
    assert "down:" not in output and "Off, because" not in output and "verify kubelets" not in output


def test_kubeconfig_command_prints_content_or_path(cluster: Cluster) -> None:
    assert cluster.kubeforge("kubeconfig", "--path").stdout.strip() == str(cluster.kubeconfig)
    assert cluster.kubeforge("kubeconfig").stdout == cluster.kubeconfig.read_text()
    assert cluster.kubeconfig.stat().st_mode & 0o777 == 0o600


def test_user_kubeconfig_can_be_issued_and_revoked(cluster: Cluster, tmp_path: Path) -> None:
    user_kubeconfig = tmp_path / "ana.conf"
    user_kubeconfig.write_text(
        cluster.kubeforge("kubeconfig", "--user", "ana", "--group", "developers").stdout
    )

    def kubectl_as_user(*arguments: str) -> subprocess.CompletedProcess[str]:
        return cluster.try_kubectl("--kubeconfig", str(user_kubeconfig), *arguments)

    assert re.search(r"\bana\b.*developers", kubectl_as_user("auth", "whoami").stdout, re.DOTALL)
    assert "forbidden" in kubectl_as_user("get", "pods").stderr
    cluster.kubectl(
        "create", "clusterrolebinding", "e2e-developers", "--clusterrole=view", "--group=developers"
    )
    assert kubectl_as_user("get", "pods").returncode == 0
    assert re.search(r"^ana +developers ", cluster.kubeforge("kubeconfig", "--list").stdout, re.MULTILINE)
    cluster.kubeforge("kubeconfig", "--revoke", "ana")
    assert "Unauthorized" in kubectl_as_user("get", "pods").stderr
    assert "ana" not in cluster.kubeforge("kubeconfig", "--list").stdout
    cluster.kubectl("delete", "clusterrolebinding", "e2e-developers")


def test_bootstrap_token_is_removed_after_join(cluster: Cluster) -> None:
    tokens = ("secrets", "--field-selector=type=bootstrap.kubernetes.io/token")
    assert cluster.get(*tokens, namespace="kube-system")["items"] == []
    assert "bootstrap" not in cluster.on("w1", "ls", "/etc/kubernetes")


@pytest.mark.parametrize("machine", ["cp1", "w1"])
def test_machines_pass_cis_benchmark_checks(cluster: Cluster, machine: str) -> None:
    configurations = {name: cluster.on(machine, "cat", path) for name, path in cis.CONFIGURATIONS.items()}
    facts = cis.parse(cluster.on(machine, cis.SCRIPT), configurations)
    assert list(cis.failed_checks(facts, control_plane=machine == "cp1")) == []


def test_ssh_runs_commands_and_returns_their_exit_code(cluster: Cluster) -> None:
    assert cluster.on("cp2", "hostname").strip() == "cp2"
    assert cluster.kubeforge("ssh", "cp2", "exit 5", expect=5).stdout == ""
    unknown = cluster.kubeforge("ssh", "cp9", "true", expect=None)
    assert unknown.returncode != 0 and "cp9" in unknown.stderr and "Traceback" not in unknown.stderr


def test_logs_command_collects_from_all_machines(cluster: Cluster) -> None:
    lines = cluster.kubeforge("logs", "-u", "kubelet", "-n", "5").stdout
    for node in ("cp1", "cp2", "cp3", "w1", "w2"):
        assert re.search(rf"^{node}\b", lines, re.MULTILINE), lines


def test_doctor_passes_on_healthy_cluster(cluster: Cluster) -> None:
    cluster.kubeforge("doctor")
