"""`--validate-only` finds errors that would stop a service from starting, while an instance runs."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.support.service_logs import only_line


def run_validate_only(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*command, "--validate-only"], capture_output=True, text=True, check=False, timeout=60
    )


def test_validate_only_works_while_apiserver_holds_port_and_datastore(
    launcher: Any,  # noqa: F811
    tmp_path: Path,
) -> None:
    server = launcher()
    command = [str(word) for word in server.process.args]
    assert run_validate_only(*command).stdout == "kube-apiserver: the configuration is valid\n"
    policy = tmp_path / "policy.yaml"
    policy.write_text("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Everything}]")
    result = run_validate_only(*command, f"--audit-policy-file={policy}")
    assert result.returncode == 1 and "Everything" in result.stderr and "Traceback" not in result.stderr
    assert server.admin.get("/readyz").status == 200


def test_validate_only_checks_controllers_that_only_leader_starts(
    launcher: Any,  # noqa: F811
    tmp_path: Path,
) -> None:
    kubeconfig = launcher().kubeconfig("admin", "system:masters")
    command = (sys.executable, "-m", "control_plane.controller_manager", f"--kubeconfig={kubeconfig}")
    assert run_validate_only(*command).returncode == 0
    invalid_pem = tmp_path / "not-pem"
    invalid_pem.write_text("no key")
    result = run_validate_only(
        *command, f"--cluster-signing-cert-file={invalid_pem}", f"--cluster-signing-key-file={invalid_pem}"
    )
    assert result.returncode == 1 and "Traceback" not in result.stderr


@pytest.mark.parametrize(
    ("package", "flag", "message"),
    [
        ("controller_manager", "--cluster-signing-key-file=/nope.key", "cannot read /nope.key"),
        ("scheduler", "--config=/nope.yaml", "/nope.yaml"),
        ("node.kubelet", "--config=/nope.yaml", "/nope.yaml"),
        ("services.cluster_dns", "--allow-cidrs=everybody", "--allow-cidrs"),
    ],
)
def test_validate_only_reports_error_in_one_line(package: str, flag: str, message: str) -> None:
    result = run_validate_only(sys.executable, "-m", f"control_plane.{package}", flag)
    line = only_line(result.stderr)
    assert result.returncode == 1 and message in line
