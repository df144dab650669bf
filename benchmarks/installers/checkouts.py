"""Runs the `kubeforge` command of any checkout, with this checkout's Python packages."""

import os
import subprocess
import sys
from pathlib import Path

OURS = "KubeForge"
"""This checkout's name in reports."""


def run_kubeforge(source: Path, *arguments: str) -> str:
    """Return the command's output.

    Raises: SystemExit with the end of its output if it fails.
    """
    command, environment = (
        [sys.executable, "-m", "kubeforge", *arguments],
        os.environ | {"PYTHONPATH": str(source)},
    )
    result = subprocess.run(command, capture_output=True, text=True, cwd=source, env=environment)
    if result.returncode:
        sys.exit(f"{arguments[0]} failed with {result.returncode}:\n{result.stdout[-2000:]}{result.stderr}")
    return result.stdout
