"""Runs component tests with the HAProxy, keepalived and nft of each supported release, and with each Helm.

`scripts/fetch_programs.py` and `scripts/fetch_clients.py` fetch them. To repeat a failed test:

    PATH=$PWD/.cache/programs/jammy/bin:$PATH .venv/bin/pytest tests/component/gateway/test_routes.py
"""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from kubeforge.software import apt_sources
from scripts import fetch_clients, fetch_programs

_ROOT = Path(__file__).parents[2]
#: The tests in tests/component that depend most on each program's behavior.
_TESTS = {
    "haproxy": (
        "gateway/test_backend_tls.py",
        "gateway/test_client_certificates.py",
        "gateway/test_endpoint_slices.py",
        "gateway/test_ingresses.py",
        "gateway/test_nginx_annotations.py",
        "gateway/test_nginx_snippets.py",
        "gateway/test_nginx_tls.py",
        "gateway/test_owned_hosts.py",
        "gateway/test_path_parameters.py",
        "gateway/test_routes.py",
        "gateway/test_trusted_proxies.py",
        "haproxy/test_haproxy_busy_servers.py",
    ),
    "keepalived": (
        "haproxy/test_configuration_warnings.py",
        "haproxy/test_virtual_ip.py",
        "network/test_keepalived_configuration.py",
        "network/test_load_balancer_partitions.py",
    ),
    "nft": (
        "kube_proxy/test_kube_proxy_kernel_reads.py",
        "kube_proxy/test_kube_proxy_nft_failures.py",
        "kube_proxy/test_kube_proxy_traffic.py",
        "kubeforge/test_machine_beside_newer_nft.py",
        "network/test_network_beside_newer_nft.py",
        "network/test_network_policies.py",
        "network/test_nftables_monitor.py",
    ),
}
_HELM_VERSIONS = sorted({version for version, _, _ in fetch_clients.RELEASES.values()})


def run_component_tests(tests: Sequence[str], selection: Sequence[str], path: str, directory: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", f"--basetemp={directory}", *selection]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    result = subprocess.run(
        [*command, *(f"tests/component/{test}" for test in tests)],
        cwd=_ROOT,
        env=environment | {"PATH": path, "CI": "true"},  # In CI, a skipped test fails.
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    print(result.stdout)
    assert result.returncode == 0, result.stdout.rpartition("short test summary info")[2][-2000:]


@pytest.mark.parametrize("release", apt_sources.RELEASES)
@pytest.mark.parametrize("program", fetch_programs.PACKAGES)
def test_component_tests_pass_with_the_programs_of_a_release(
    program: str, release: str, tmp_path: Path
) -> None:
    programs = _ROOT / ".cache/programs" / release / "bin"
    subprocess.run([programs / program, "-v"], check=True)  # The report shows which version has run.
    selection = ("-m", "not tier3", "-k", "not iptables")
    run_component_tests(_TESTS[program], selection, f"{programs}:{os.environ['PATH']}", tmp_path)


@pytest.mark.parametrize("version", _HELM_VERSIONS)
def test_charts_are_installed_with_each_helm_version(version: str, tmp_path: Path) -> None:
    subprocess.run([_ROOT / f".cache/bin/helm-{version}", "version", "--short"], check=True)
    tests = ["kubeforge/test_oci_charts.py"]
    run_component_tests(tests, ("-k", f"helm-{version}]"), os.environ["PATH"], tmp_path)
