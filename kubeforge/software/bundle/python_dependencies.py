"""Resolves the nodes' Python dependencies with uv, and downloads them with pip.

Versions and hashes are pinned by `requirements/node.txt`. Both tools use pip's package index settings.
"""

import importlib.util
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path

from kubeforge import errors, paths
from kubeforge.software.bundle import cpython, pip_settings

_GLIBC_MINOR_VERSIONS = range(5, 29)
"""manylinux_2_5 to _2_28: the oldest supported system, Ubuntu 22.04, has glibc 2.35."""

IGNORED_PATTERNS = ("__pycache__", "build", "dist", "*.egg-info", ".git", ".venv", ".pytest_cache")
"""Entries of a project directory that are not sources."""


def find_uv() -> str:
    """Return the uv that belongs to this environment, else the one on the path.

    Raises: errors.BundleError.
    """
    bundled_uv = Path(sysconfig.get_path("scripts")) / "uv"
    path = str(bundled_uv) if bundled_uv.exists() else shutil.which("uv")
    if path is None:
        raise errors.BundleError(
            "uv is not installed", hint="run `pip install uv` in the environment of kubeforge"
        )
    return path


def resolve_requirements(requirements: Sequence[str], arch: str, lock: Path) -> str:
    """Return a requirements file with every package pinned and hashed as in `lock`, which may have more.

    Raises: errors.BundleError, also for a package that is not in `lock`.
    """
    command = [find_uv(), "pip", "compile", "-", "--quiet", "--no-header", "--no-annotate"]
    command += ["--constraint", str(lock)]
    command += ["--only-binary", ":all:", "--python-version", cpython.VERSION, "--python", sys.executable]
    command += ["--python-platform", f"{arch}-manylinux_2_28"]
    text = "\n".join(requirements) + "\n"
    resolved_packages = _run_command(command, f"resolving the nodes' packages for {arch}", text).split()
    hashes_by_package = _parse_lock_file(lock.read_text())
    if missing_packages := [package for package in resolved_packages if package not in hashes_by_package]:
        raise errors.BundleError(
            f"{lock} lacks {', '.join(missing_packages)}", hint="regenerate it with: make lock"
        )
    return "".join(hashes_by_package[package] for package in resolved_packages)


def _parse_lock_file(lock: str) -> dict[str, str]:
    """Return each `name==version` entry of a lock file with its hashes, without markers."""
    blocks = re.findall(r"^(\S+==\S+)[^\n]*\\\n((?: +--hash=.*\n)+)", lock, re.MULTILINE)
    return {package: f"{package} \\\n{hashes}" for package, hashes in blocks}


def download_wheels(locked: Path, directory: Path, arch: str) -> None:
    """Download the wheels that `locked` pins into `directory`.

    Raises: errors.BundleError.
    """
    description = f"the nodes' packages for {arch}"
    download_for_platforms(locked, directory, linux_platforms(arch), description)


def linux_platforms(arch: str) -> list[str]:
    """Return pip's platform tags for Linux on `arch`, the preferred one first."""
    platforms = [f"manylinux_2_{minor}_{arch}" for minor in reversed(_GLIBC_MINOR_VERSIONS)]
    return [*platforms, *(f"manylinux{year}_{arch}" for year in ("2014", "2010", "1")), "any"]


def download_for_platforms(locked: Path, directory: Path, platforms: Sequence[str], description: str) -> None:
    """Like `download_wheels`, for any platform tags. Raises: errors.BundleError."""
    command = [*_pip_command(), "download", "--quiet", "--no-deps", "--only-binary=:all:", "--require-hashes"]
    command += ["--python-version", cpython.VERSION, "--implementation", "cp", "--dest", str(directory)]
    for name in platforms:
        command += ["--platform", name]
    _run_command([*command, "--requirement", str(locked)], f"downloading {description}")


def build_source_tree(root: Path, directory: Path) -> None:
    """Build KubeForge's own wheel, which leaves nothing behind in `root`. Raises: errors.BundleError."""
    command = [find_uv(), "build", "--wheel", "--quiet", "--python", sys.executable]
    _run_command([*command, "--out-dir", str(directory), str(root)], "building the wheel of KubeForge")


def build_wheel(source: Path, directory: Path) -> None:
    """Build a project's wheel from a copy, because builds leave files behind.

    Raises: errors.BundleError.
    """
    with tempfile.TemporaryDirectory(prefix="kubeforge-wheel-") as name:
        source_copy = shutil.copytree(
            source, Path(name) / source.name, ignore=shutil.ignore_patterns(*IGNORED_PATTERNS)
        )
        command = [
            *_pip_command(),
            "wheel",
            "--quiet",
            "--no-deps",
            "--wheel-dir",
            str(directory),
            str(source_copy),
        ]
        _run_command(command, f"building the wheel of {source}")


def _pip_command() -> list[str]:
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip"]
    return [find_uv(), "tool", "run", "--quiet", "pip"]


def _run_command(command: list[str], description: str, stdin: str = "") -> str:
    environment = {**os.environ, "HOME": paths.home()}
    if command[0] != sys.executable:
        command, environment = pip_settings.for_uv(command, environment)
    result = subprocess.run(
        command, input=stdin, capture_output=True, text=True, check=False, env=environment
    )
    if result.returncode:
        lines = [
            line for line in result.stderr.splitlines() if line.strip() and not line.startswith("WARNING")
        ]
        reason = lines[-1].strip() if lines else f"exit code {result.returncode}"
        raise errors.BundleError(
            f"{description} failed: {reason}",
            hint="this computer must reach a Python package index; set https_proxy, or name a mirror in "
            "pip.conf or PIP_INDEX_URL. With sudo, root's settings apply.",
        )
    return result.stdout


def host_arch() -> str:
    return platform.machine()
