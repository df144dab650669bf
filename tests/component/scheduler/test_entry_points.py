"""A service with an invalid command line or file prints one clear line and exits with code 1."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.service_logs import only_line

pytestmark = pytest.mark.real_start

_ROOT = Path(__file__).parents[3]
MODULES = ("scheduler", "node.kube_proxy", "node.network", "services.cluster_dns")
NEEDED = {"node.network": ["--cluster-cidr=10.0.0.0/8"], "services.cluster_dns": ["--bind-address=127.0.0.1"]}


def run(module: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", f"control_plane.{module}", *arguments],
        cwd=_ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )


@pytest.mark.parametrize("module", MODULES)
def test_bad_flag_or_file_gives_one_line_error_and_exit_code_1(module: str, tmp_path: Path) -> None:
    broken = tmp_path / "broken.conf"
    broken.write_text("{")
    cases = {
        ("--nope",): "unknown flag: --nope",
        ("--kubeconfig=/does/not/exist",): "/does/not/exist",
        (f"--kubeconfig={broken}",): str(broken),
    }
    for arguments, expected in cases.items():
        result = run(module, *NEEDED.get(module, []), *arguments)
        assert result.returncode == 1, result
        line = only_line(result.stderr)
        assert line.startswith("Error: ") and expected in line


@pytest.mark.parametrize("module", ["scheduler", "node.kube_proxy"])
def test_unreadable_config_file_error_names_its_path(module: str) -> None:
    result = run(module, "--config=/does/not/exist.yaml")
    assert (result.returncode, result.stdout) == (1, "")
    line = only_line(result.stderr)
    assert "/does/not/exist.yaml" in line
