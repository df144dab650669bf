"""Finds manifests in files, directories, kustomizations, Helm charts and standard input.

Kustomizations and charts are rendered by the real tools.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from control_plane import KUBERNETES_VERSION
from kubeforge import errors
from kubeforge.dev.check.model import Finding

STDIN = "-"
_SUFFIXES = (".yaml", ".yml", ".json")
_KUSTOMIZATIONS = ("kustomization.yaml", "kustomization.yml", "Kustomization")
_CHART = "Chart.yaml"
_RENDER_TIMEOUT_SECONDS = 120
_LIBRARY = re.compile(rb"^type:\s*[\"']?library", re.MULTILINE)
_COMPONENT = re.compile(rb"^kind:\s*[\"']?Component", re.MULTILINE)


class ManifestText(msgspec.Struct, frozen=True, kw_only=True):
    """The content of one manifest source.

    `named` means that the user named this file, so it must contain manifests. `rendered` means that a tool
    generated it, so its lines do not match `path`. `chart` is the directory of its Helm chart.
    """

    path: str
    data: bytes
    named: bool = False
    rendered: bool = False
    chart: str = ""


def require_paths(paths: Sequence[Path]) -> None:
    """Raise errors.DevError if a path does not exist."""
    for path in paths:
        if str(path) != STDIN and not path.exists():
            raise errors.DevError(
                f"{path} does not exist", hint="--check takes manifest files and directories"
            )


def find_manifests(paths: Sequence[Path]) -> Iterator[ManifestText | Finding]:
    """Yield texts, and findings for what cannot be read or rendered."""
    for path in paths:
        if str(path) == STDIN:
            yield ManifestText(path="stdin", data=sys.stdin.buffer.read(), named=True)
        elif path.is_dir():
            yield from _read_directory(path)
        else:
            yield _read_file(path, explicit=True)


def is_chart(path: Path) -> bool:
    """Return whether the directory is a Helm chart."""
    return (path / _CHART).is_file()


def is_kustomization(path: Path) -> bool:
    """Return whether the directory is a kustomization."""
    return any((path / name).is_file() for name in _KUSTOMIZATIONS)


def _read_directory(path: Path) -> Iterator[ManifestText | Finding]:
    try:
        names = sorted(os.listdir(path))
    except OSError as error:
        yield _error_finding(path, f"cannot be read: {error.strerror}")
        return
    if _CHART in names:
        if _LIBRARY.search((path / _CHART).read_bytes()):  # a library chart cannot be rendered alone
            return
        release = ["template", "release", str(path), "--include-crds", "--kube-version", KUBERNETES_VERSION]
        yield _render_with_tool("helm", release, path / _CHART, chart=str(path))
        return
    kustomization = next((name for name in _KUSTOMIZATIONS if name in names), "")
    if kustomization:
        if not _COMPONENT.search((path / kustomization).read_bytes()):  # nor can a Kustomize component
            use_kustomize = shutil.which("kubectl") is None and shutil.which("kustomize") is not None
            program, subcommand = ("kustomize", "build") if use_kustomize else ("kubectl", "kustomize")
            yield _render_with_tool(program, [subcommand, str(path)], path / kustomization)
        return
    for name in names:
        child = path / name
        if child.is_dir() and not child.is_symlink() and not name.startswith("."):
            yield from _read_directory(child)
        elif name.endswith(_SUFFIXES) and child.is_file():
            yield _read_file(child)


def _read_file(path: Path, *, explicit: bool = False) -> ManifestText | Finding:
    try:
        return ManifestText(path=str(path), data=path.read_bytes(), named=explicit)
    except OSError as error:
        return _error_finding(path, f"cannot be read: {error.strerror}")


def _render_with_tool(
    program: str, arguments: list[str], path: Path, *, chart: str = ""
) -> ManifestText | Finding:
    if shutil.which(program) is None:
        return _error_finding(path, f"cannot be rendered: {program} is not on the PATH")
    try:
        process = subprocess.run(
            [program, *arguments],
            capture_output=True,
            stdin=subprocess.DEVNULL,
            timeout=_RENDER_TIMEOUT_SECONDS,
        )
    except subprocess.TimeoutExpired:
        return _error_finding(path, f"{program} took longer than {_RENDER_TIMEOUT_SECONDS} seconds")
    if process.returncode:
        lines = process.stderr.decode(errors="replace").split("\n")
        detail = " ".join(
            line.strip() for line in lines if line.strip() and not line.startswith("Use --debug")
        )
        return _error_finding(path, f"{program}: {detail.removeprefix('Error: ').removeprefix('error: ')}")
    return ManifestText(path=str(path), data=process.stdout, rendered=True, chart=chart)


def _error_finding(path: Path, message: str) -> Finding:
    return Finding(path=str(path), line=1, rule="source", message=message)
