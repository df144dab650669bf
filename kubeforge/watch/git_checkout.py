"""Pulls the git checkout that holds the inventory."""

import os
import subprocess
from pathlib import Path

import kubeforge
from kubeforge import errors

TIMEOUT_SECONDS = 60.0


def has_upstream(path: Path) -> bool:
    """Return whether the inventory is tracked on a git branch that has an upstream.

    A checkout that contains KubeForge itself is excluded, because pulling it would change the release.
    """
    directory = path.resolve().parent
    package_file = str(Path(kubeforge.__file__).resolve())
    try:
        tracked_files = _run_git(directory, "ls-files", *([path.name] if path.exists() else [])).stdout
        return (
            bool(tracked_files)
            and _run_git(directory, "ls-files", "--error-unmatch", package_file).returncode != 0
            and _run_git(directory, "rev-parse", "--abbrev-ref", "@{upstream}").returncode == 0
        )
    except FileNotFoundError, subprocess.TimeoutExpired:
        return False


def pull(path: Path) -> None:
    """Fast-forward the checkout.

    Raises: errors.ConfigError with git's message.
    """
    directory = path.resolve().parent
    try:
        result = _run_git(directory, "pull", "--ff-only", "--quiet")
        stderr_lines = result.stderr.strip().splitlines()
    except subprocess.TimeoutExpired:
        stderr_lines, result = [f"no response within {TIMEOUT_SECONDS:.0f} s"], None
    if result is None or result.returncode:
        raise errors.ConfigError(
            [f"{directory}: git pull: {stderr_lines[-1] if stderr_lines else 'failed'}"],
            hint="the local inventory is used until the pull works",
        )


def _run_git(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["git", "-C", str(directory), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
        env={**os.environ, "GIT_TERMINAL_PROMPT": "0", "LC_ALL": "C"},
    )
