"""Unpacks third-party executables. A directory gets its name only when it is complete, tested and on disk."""

from __future__ import annotations

import glob
import hashlib
import os
import re
import shutil
import subprocess
import tarfile
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import managed_files, releases, safe_remove, undo
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

UNIT_TREES = ("", f"{undo.ROOT}/files", f"{releases.ROOT}/releases/*/files")
"""The current units, and those that a revert or a rollback would restore."""


def install(package: dict[str, str], upload: str) -> None:
    directory, digest = package["directory"], hashlib.sha256()
    with open(upload, "rb") as file:
        while chunk := file.read(2**20):
            digest.update(chunk)
    if digest.hexdigest() != package["sha256"]:
        raise Failure(f"{package['archive']} is damaged; remove its directory on the admin host")
    partial_path = f"{directory}.partial"
    os.makedirs(partial_path, mode=0o755, exist_ok=True)
    with tarfile.open(upload) as archive:
        for member in archive:
            if member.isfile() and (source := archive.extractfile(member)):
                with open(f"{partial_path}/{os.path.basename(member.name)}", "wb") as target:
                    shutil.copyfileobj(source, target)
                    target.flush()
                    os.fchmod(target.fileno(), 0o755)
                    os.fsync(target.fileno())
    if package.get("program"):
        check_version(f"{partial_path}/{package['program']}", package["version"])
    os.rename(partial_path, directory)
    descriptor = os.open(os.path.dirname(directory), os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def check_version(program: str, version: str) -> None:
    """Fail unless the program runs here and has the version on which the skew checks relied."""
    environment = {"ETCD_UNSUPPORTED_ARCH": "arm64"}  # etcd 3.4 does not run there without it
    result = subprocess.run(
        [program, "--version"], capture_output=True, errors="replace", check=False, env=environment
    )
    if not re.search(rf"(?<![0-9.]){re.escape(version)}(?![0-9])", result.stdout):
        output = (result.stdout or result.stderr).strip().partition("\n")[0]
        raise Failure(
            f"the inventory asks for {os.path.basename(program)} {version}, but it prints: {output}"
        )


def collect_directory_references(root: str) -> str:
    """Return text that names every directory in use. Old containerd shims find runc through their PATH."""
    files = [path for tree in UNIT_TREES for path in glob.glob(f"{tree}/etc/systemd/system/*.service")]
    for name in ("etc/containerd/config.toml", "etc/kubernetes/volume-backup.json"):
        files += [path for tree in UNIT_TREES for path in glob.glob(f"{tree}/{name}")]
    contents = []
    roots = (root, os.path.realpath(root))  # /opt may be a symlink, which /proc resolves.
    for link in (*glob.glob("/proc/[0-9]*/exe"), *glob.glob("/opt/cni/bin/*")):
        with suppress(OSError):  # the process has exited, or it is no link
            if (target := os.readlink(link)).startswith(roots):
                contents.append(target)
                files.append(f"{os.path.dirname(link)}/environ")
    for path in files:
        with suppress(OSError), open(path, errors="replace") as file:
            contents.append(file.read())
    return "\n".join(contents)


def prune_unused_versions(directory: str) -> None:
    """Remove the other versions of a package that nothing uses."""
    other_versions = set(glob.glob(f"{directory.rsplit('-', 2)[0]}-[0-9]*-*")) - {directory}
    in_use_text = collect_directory_references(os.path.dirname(directory)) if other_versions else ""
    for version_dir in other_versions:
        if os.path.basename(version_dir) not in in_use_text:
            safe_remove.remove_tree(version_dir)


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Report the missing packages, and install those that were uploaded."""
    missing_packages = {
        package["directory"]: package
        for package in params["packages"]
        if not os.path.isdir(package["directory"])
    }
    if params["service"] and missing_packages and not check:
        managed_files.record_preexisting_service(params["service"])
    for directory, package in missing_packages.items():
        if directory in params["uploads"] and not check:
            install(package, params["uploads"][directory])
            prune_unused_versions(directory)
    lines = "".join(
        f"package {os.path.basename(directory).rpartition('-')[0]}: installed\n"
        for directory in missing_packages
    )
    return {
        "changed": bool(missing_packages),
        "installed": list(missing_packages),
        "diff": {"prepared": lines} if lines else {},
    }
