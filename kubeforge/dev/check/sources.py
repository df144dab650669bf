"""Finds manifests in files, directories, kustomizations, Helm charts and standard input.

Kustomizations and charts are rendered by the real tools.
"""

from __future__ import annotations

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
_SECONDS = 120
_LIBRARY = re.compile(rb"^type:\s*[\"']?library", re.MULTILINE)
_COMPONENT = re.compile(rb"^kind:\s*[\"']?Component", re.MULTILINE)


class Text(msgspec.Struct, frozen=True, kw_only=True):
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


def find(paths: Sequence[Path]) -> Iterator[Text | Finding]:
    """Yield texts, and findings for what cannot be read or rendered."""
    for path in paths:
        if str(path) == STDIN:
            yield Text(path="stdin", data=sys.stdin.buffer.read(), named=True)
        elif path.is_dir():
            yield from _folder(path)
        else:
            yield _file(path, named=True)


def is_chart(path: Path) -> bool:
    """Return whether the directory is a Helm chart."""
    return (path / _CHART).is_file()


def is_kustomization(path: Path) -> bool:
    """Return whether the directory is a kustomization."""
    return any((path / name).is_file() for name in _KUSTOMIZATIONS)


def _folder(path: Path) -> Iterator[Text | Finding]:
    try:
        names = sorted(os.listdir(path))
    except OSError as error:
        yield _error_finding(path, f"cannot be read: {error.strerror}")
        return
    if _CHART in names:
        if _LIBRARY.search((path / _CHART).read_bytes()):  # a library chart cannot be rendered alone
            return
        release = ["template", "release", str(path), "--include-crds", "--kube-version", KUBERNETES_VERSION]
        yield _rendered("helm", release, path / _CHART, chart=str(path))
        return
    kustomization = next((name for name in _KUSTOMIZATIONS if name in names), "")
    if kustomization:
        if not _COMPONENT.search((path / kustomization).read_bytes()):  # nor can a Kustomize component
            alone = shutil.which("kubectl") is None and shutil.which("kustomize") is not None
            program, verb = ("kustomize", "build") if alone else ("kubectl", "kustomize")
            yield _rendered(program, [verb, str(path)], path / kustomization)
        return
    for name in names:
        inner = path / name
        if inner.is_dir() and not inner.is_symlink() and not name.startswith("."):
            yield from _folder(inner)
        elif name.endswith(_SUFFIXES) and inner.is_file():
            yield _file(inner)


def _file(path: Path, *, named: bool = False) -> Text | Finding:
    try:
        return Text(path=str(path), data=path.read_bytes(), named=named)
    except OSError as error:
        return _error_finding(path, f"cannot be read: {error.strerror}")


def _rendered(program: str, arguments: list[str], path: Path, *, chart: str = "") -> Text | Finding:
    if shutil.which(program) is None:
        return _error_finding(path, f"cannot be rendered: {program} is not on the PATH")
    try:
        done = subprocess.run(
            [program, *arguments], capture_output=True, stdin=subprocess.DEVNULL, timeout=_SECONDS
        )
    except subprocess.TimeoutExpired:
        return _error_finding(path, f"{program} took longer than {_SECONDS} seconds")
    if done.returncode:
        lines = done.stderr.decode(errors="replace").split("\n")
        told = " ".join(line.strip() for line in lines if line.strip() and not line.startswith("Use --debug"))
        return _error_finding(path, f"{program}: {told.removeprefix('Error: ').removeprefix('error: ')}")
    return Text(path=str(path), data=done.stdout, rendered=True, chart=chart)


def _error_finding(path: Path, message: str) -> Finding:
    return Finding(path=str(path), line=1, rule="source", message=message)
