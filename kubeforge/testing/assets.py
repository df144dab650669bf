"""Builds the KUBEBUILDER_ASSETS directory for Go's envtest: `kubeforge dev --assets`.

Source: sigs.k8s.io/controller-runtime/pkg/envtest (BinaryAssetsDirectory).
"""

import os
import shlex
import shutil
import sys
from pathlib import Path

from kubeforge import errors
from kubeforge.software.bundle import cache


def create_envtest_assets(root: Path | None = None) -> Path:
    """Return a directory of wrapper scripts in the cache at `root`.

    Without etcd on this host, the API server uses its embedded datastore. Without kubectl, suites that call
    it fail.

    Raises: errors.DevError.
    """
    scripts = _wrapper_scripts()

    def write_scripts(directory: Path) -> None:
        for name, content in scripts.items():
            (directory / name).write_text(content)
            (directory / name).chmod(0o755)

    try:
        return cache.Cache(root or cache.default_root()).get_or_build("envtest", scripts, write_scripts)
    except OSError as error:
        raise errors.DevError(f"cannot write {error.filename}: {error.strerror}") from error


def _wrapper_scripts() -> dict[str, str]:
    """Return each program's wrapper script, by name."""
    python = [sys.executable, "-P", "-m"]
    etcd, kubectl = shutil.which("etcd"), shutil.which("kubectl")
    if etcd:
        commands = {"etcd": [os.path.realpath(etcd)], "kube-apiserver": [*python, "control_plane.apiserver"]}
    else:
        commands = {
            "etcd": [*python, "kubeforge.testing.etcd"],
            "kube-apiserver": [*python, "kubeforge.testing.apiserver"],
        }
    if kubectl:
        commands["kubectl"] = [os.path.realpath(kubectl)]
    return {name: f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n' for name, command in commands.items()}
