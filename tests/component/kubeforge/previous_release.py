"""Runs the code of the newest release, from this repository's history, with this checkout's dependencies."""

import os
import subprocess
import sys
from pathlib import Path

from tests.e2e.released import RELEASED

_REPOSITORY = Path(__file__).parents[3]
_PATHS = ("control_plane", "kubeforge", "playbooks", "roles", "templates", "pyproject.toml")


class PreviousRelease:
    def __init__(self, directory: Path, commit: str = RELEASED[-1]) -> None:
        result = subprocess.run(["git", "-C", _REPOSITORY, "archive", commit, *_PATHS], capture_output=True)
        assert result.returncode == 0, f"{result.stderr}; in a shallow clone run: git fetch --unshallow"
        subprocess.run(["tar", "-x", "-C", directory], input=result.stdout, check=True)
        self._prelude = (
            f"import sys; sys.path[:0] = {[str(directory), str(directory / 'playbooks/collections')]}\n"
            "import control_plane, kubeforge\n"
            "assert all(it.__file__.startswith(sys.path[0]) for it in (control_plane, kubeforge))\n"
        )

    def run(self, script: str, *arguments: object) -> str:
        """Runs Python code, and returns what it prints."""
        command = [sys.executable, "-c", self._prelude + script, *map(str, arguments)]
        result = subprocess.run(command, capture_output=True, text=True, env=os.environ, timeout=120)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def command(self, module: str) -> list[str]:
        """Returns the command that starts a program such as `control_plane.apiserver`."""
        script = f"import runpy; runpy.run_module({module!r}, run_name='__main__', alter_sys=True)"
        return [sys.executable, "-c", self._prelude + script]
