"""A service with an invalid command line or file prints one clear line and exits with code 1."""

import functools
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging import requirements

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


PROJECT = tomllib.loads((_ROOT / "pyproject.toml").read_text())["project"]
PROGRAMS = {name: target for name, target in PROJECT["scripts"].items() if name != "kubeforge"}
_AS_INSTALLED = """
import pkgutil, sys
program, target, *lacking = sys.argv[1:]
sys.modules.update(dict.fromkeys(lacking))
sys.argv = [program, "--version"]
sys.exit(pkgutil.resolve_name(target)())
"""


@functools.cache
def node_only_modules() -> list[str]:
    """The modules that are installed on machines but not on the admin host."""

    def names(lines: list[str]) -> set[str]:
        return {requirements.Requirement(line).name.lower() for line in lines}

    node_only = names(PROJECT["optional-dependencies"]["node"]) - names(PROJECT["dependencies"])
    distributions = metadata.packages_distributions()
    return [
        module
        for module, brought_by in distributions.items()
        if {package.lower() for package in brought_by} & node_only
    ]


@pytest.mark.parametrize("program", PROGRAMS)
def test_service_on_admin_host_starts_or_reports_missing_library(program: str) -> None:
    command = [sys.executable, "-c", _AS_INSTALLED, program, PROGRAMS[program], *node_only_modules()]
    result = subprocess.run(command, cwd=_ROOT, capture_output=True, text=True, timeout=60)
    # The admin host has the control plane's libraries, which rehearsals need.
    if program not in ("kubelet", "cluster-dns") and result.returncode == 0:
        assert result.stdout and not result.stderr
        return
    assert result.returncode == 1
    line = only_line(result.stderr)
    assert line.startswith(f"Error: {program} runs on a cluster's machines") and "'.[node]'" in line
