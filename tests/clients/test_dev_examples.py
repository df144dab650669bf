"""The tests in ``examples/dev-tests`` pass, and leave no cluster behind."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

_EXAMPLES = Path(__file__).parents[2] / "examples" / "dev-tests"
_COMMANDS = {
    "java": ("mvn --batch-mode test", "Tests run: 1, Failures: 0, Errors: 0"),
    "node": ("npm install --no-audit --no-fund --ignore-scripts && npm test", "pass 1"),
    "go": ("go mod tidy && go test -count=1 -vet=off -v", "--- PASS"),
}


@pytest.mark.parametrize("language", _COMMANDS)
def test_the_example_passes(language: str, tmp_path: Path) -> None:
    command, success = _COMMANDS[language]
    directory = shutil.copytree(_EXAMPLES / language, tmp_path / language)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "XDG_STATE_HOME": str(tmp_path)}
    result = subprocess.run(
        ["sh", "-c", command], cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0 and success in result.stdout, result.stdout + result.stderr
    assert list((tmp_path / "kubeforge" / "dev").iterdir()) == []
