"""Installs earlier releases from this repository's own history."""

from pathlib import Path

from tests.e2e.cluster import REPOSITORY, run

RELEASED = ("4239287", "32626983", "9fba214f", "2c9421c2", "838d6918", "5f9ca18b", "d0d2644a")
"""The commits that were released, oldest first. CI upgrades from the newest, and tier 3 from the others."""
LAST_WITH_SHARED_PROXY = "838d6918"
"""Up to this release, kube-proxy's certificate names no node. The upgrade replaces it."""


def has_shared_proxy(commit: str) -> bool:
    return RELEASED.index(commit) <= RELEASED.index(LAST_WITH_SHARED_PROXY)


def unpack_release(commit: str, directory: Path) -> None:
    archive = directory / "released.tar"
    result = run("git", "-C", REPOSITORY, "archive", f"--output={archive}", commit, expect=None)
    assert result.returncode == 0, f"{result.stderr.strip()}; in a shallow clone run: git fetch --unshallow"
    run("tar", "--extract", f"--file={archive}", f"--directory={directory}")


def install_release(commit: str, directory: Path) -> list[str]:
    """Returns the release's `kubeforge` command."""
    unpack_release(commit, directory)
    uv = REPOSITORY / ".venv/bin/uv"
    run(uv, "venv", "--quiet", "--python", "/usr/bin/python3", directory / "venv")
    python, overrides = directory / "venv/bin/python", directory / "scripts/overrides.txt"
    install = ("pip", "install", "--quiet", "--python", python, "--overrides", overrides, "-e", directory)
    # The first two releases do not pin their indirect dependencies.
    constraints = directory / "scripts/constraints.txt"
    run(uv, *install, *(("--constraints", constraints) if constraints.exists() else ()), seconds=300)
    # PYTHONPATH could make it run this checkout's code.
    return ["env", "--unset=PYTHONPATH", str(directory / "venv/bin/kubeforge")]
