"""Builds the KUBEBUILDER_ASSETS directory for Go's envtest: `kubeforge dev --assets`.

Source: sigs.k8s.io/controller-runtime/pkg/envtest (BinaryAssetsDirectory).
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

from kubeforge import errors
from kubeforge.stages.bundle import cache


def make(root: Path | None = None) -> Path:
    """Return a directory of wrapper scripts in the cache at `root`.

    Without etcd on this host, the API server uses its embedded datastore. Without kubectl, suites that call
    it fail.

    Raises: errors.DevError.
    """
    programs = _programs()

    def write(folder: Path) -> None:
        for name, content in programs.items():
            (folder / name).write_text(content)
            (folder / name).chmod(0o755)

    try:
        return cache.Cache(root or cache.default_root()).entry("envtest", programs, write)
    except OSError as error:
        raise errors.DevError(f"cannot write {error.filename}: {error.strerror}") from error


def _programs() -> dict[str, str]:
    """Return each program's wrapper script, by name."""
    python = [sys.executable, "-P", "-m"]
    etcd, kubectl = shutil.which("etcd"), shutil.which("kubectl")
    if etcd:
        found = {"etcd": [os.path.realpath(etcd)], "kube-apiserver": [*python, "control_plane.apiserver"]}
    else:
        found = {
            "etcd": [*python, "kubeforge.testing.etcd"],
            "kube-apiserver": [*python, "kubeforge.testing.apiserver"],
        }
    if kubectl:
        found["kubectl"] = [os.path.realpath(kubectl)]
    return {name: f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n' for name, command in found.items()}
