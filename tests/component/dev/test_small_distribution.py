"""`kubeforge-dev` runs with only the libraries that it asks for."""

import subprocess
import sys
from pathlib import Path

import pytest

from kubeforge.software.bundle import python_dependencies

ROOT = Path(__file__).parents[3]


@pytest.mark.tier2
def test_a_deployment_becomes_available(tmp_path):
    uv, programs = python_dependencies.find_uv(), tmp_path / "venv/bin"
    subprocess.run([uv, "venv", "--quiet", "--python", sys.executable, programs.parent], check=True)
    pins = ("--constraints", ROOT / "scripts/constraints.txt")
    install = [uv, "pip", "install", "--quiet", "--no-cache", "--python", programs / "python", *pins]
    subprocess.run([*install, ROOT / "packages/dev"], check=True)
    kubectl = ROOT / ".cache/bin/kubectl"
    script = '"$0" create deployment web --image=web && "$0" rollout status deployment/web --timeout=120s'
    command = ["env", "--unset=PYTHONPATH", programs / "kubeforge", "dev", "--", "sh", "-c", script, kubectl]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "successfully rolled out" in result.stdout, result.stderr
