"""Pulls the git checkout that holds the inventory."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import kubeforge
from kubeforge import errors

SECONDS = 60.0


def has_upstream(path: Path) -> bool:
    """Return whether the inventory is tracked on a git branch that has an upstream.

    A checkout that contains KubeForge itself is excluded, because pulling it would change the release.
    """
    folder = path.resolve().parent
    program = str(Path(kubeforge.__file__).resolve())
    try:
        tracked = _git(folder, "ls-files", *([path.name] if path.exists() else [])).stdout
        return (
            bool(tracked)
            and _git(folder, "ls-files", "--error-unmatch", program).returncode != 0
            and _git(folder, "rev-parse", "--abbrev-ref", "@{upstream}").returncode == 0
        )
    except (FileNotFoundError, subprocess.TimeoutExpired):
        return False


def pull(path: Path) -> None:
    """Fast-forward the checkout.

    Raises: errors.ConfigError with git's message.
    """
    folder = path.resolve().parent
    try:
        done = _git(folder, "pull", "--ff-only", "--quiet")
        said = done.stderr.strip().splitlines()
    except subprocess.TimeoutExpired:
        said, done = [f"no response within {SECONDS:.0f} s"], None
    if done is None or done.returncode:
        raise errors.ConfigError(
            [f"{folder}: git pull: {said[-1] if said else 'failed'}"],
            hint="the local inventory is used until the pull works",
        )


def _git(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["git", "-C", str(folder), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
        env={**os.environ, "GIT_TERMINAL_PROMPT": "0", "LC_ALL": "C"},
    )
