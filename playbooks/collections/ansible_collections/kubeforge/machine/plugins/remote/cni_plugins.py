"""Copies the reference CNI plugins into the directory that they share with other software's plugins.

Symlinks would not do: node agents such as Multus mount only that directory, where a link leads nowhere.
A record of each copy's size and modification time tells our files from those that others put there.
"""

from __future__ import annotations

import json
import os
import shutil
import stat
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, managed_files
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

RECORD = f"{managed_files.ROOT}/cni-plugins.json"
THIRD_PARTY_MARKER = "/etc/kubeforge/network-plugin"
"""Exists on machines with a third-party network, where earlier releases linked the plugins."""
LINK_TARGETS = ("/usr/lib/cni/", "/opt/kubeforge/")
DOCUMENTS = ("LICENSE", "README.md")


def fingerprint(path: str) -> str:
    """Return a regular file's size and modification time, or an empty string for anything else."""
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return ""
    return f"{status.st_size}:{int(status.st_mtime)}" if stat.S_ISREG(status.st_mode) else ""


def read_record() -> dict[str, list[str]]:
    """Return the fingerprints that each of our copies may have, by path."""
    try:
        with open(RECORD) as file:
            return dict(json.load(file))
    except (FileNotFoundError, ValueError):
        return {}


def installed_plugin_paths() -> list[str]:
    """Return the paths of our copies, without those that other software has replaced since."""
    return sorted(path for path, fingerprints in read_record().items() if fingerprint(path) in fingerprints)


def is_legacy_symlink(path: str) -> bool:
    """Return whether this is a symlink such as earlier releases created."""
    is_link = os.path.islink(path) and os.readlink(path).startswith(LINK_TARGETS)
    return is_link and os.path.exists(THIRD_PARTY_MARKER)


def is_truncated_copy(source: str, path: str) -> bool:
    """Return whether a regular file has only the beginning of a plugin, as after a power cut."""
    if not fingerprint(path) or os.path.getsize(path) >= os.path.getsize(source):
        return False
    with open(source, "rb") as original, open(path, "rb") as copy:
        return original.read(os.path.getsize(path)) == copy.read()


def require_version(path: str, version: str) -> None:
    """Fail unless another software's plugin supports a version of the CNI specification."""
    try:
        output = subprocess.run(
            [path], env={"CNI_COMMAND": "VERSION"}, input=b"", capture_output=True, timeout=60, check=False
        ).stdout
        if version in json.loads(output)["supportedVersions"]:
            return
        problem = f"does not support version {version} of the CNI specification"
    except (OSError, ValueError, KeyError, TypeError, subprocess.TimeoutExpired) as error:
        problem = f"does not run as a CNI plugin ({error})"
    raise Failure(
        f"{path} {problem}, so pods could not start. KubeForge does not replace files of other software; "
        "update this one, or remove it to get KubeForge's"
    )


def copy_plugin(source: str, path: str) -> None:
    """Replace a plugin atomically, because the runtime may be running it."""
    status = os.stat(source)
    with open(source, "rb") as source_file, atomic_write.open_for_writing(path, mode=0o755) as file:
        shutil.copyfileobj(source_file, file)
        file.flush()
        os.utime(file.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Copy the plugins that are missing, and update our copies."""
    managed_copies = installed_plugin_paths()
    record = read_record()
    copies = {}
    # In check mode, the package may not be installed yet.
    for name in sorted(os.listdir(params["source"])) if os.path.isdir(params["source"]) else ():
        source = os.path.realpath(f"{params['source']}/{name}")
        path = f"{params['directory']}/{name}"
        actual_fingerprint, desired_fingerprint = fingerprint(path), fingerprint(source)
        if name in DOCUMENTS or not desired_fingerprint or actual_fingerprint == desired_fingerprint:
            continue
        is_ours = path in managed_copies or is_legacy_symlink(path) or is_truncated_copy(source, path)
        if is_ours or not os.path.lexists(path):
            copies[path] = source
            record[path] = [value for value in (actual_fingerprint, desired_fingerprint) if value]
        elif name in params["required"]:
            require_version(path, params["cni_version"])
    if copies and not check:
        # First, so that an interrupted run leaves no copy unrecorded.
        os.makedirs(os.path.dirname(RECORD), mode=0o755, exist_ok=True)
        atomic_write.write(RECORD, json.dumps(record).encode(), mode=0o644)
        os.makedirs(params["directory"], mode=0o755, exist_ok=True)
        for path, source in copies.items():
            copy_plugin(source, path)
    names = ", ".join(os.path.basename(path) for path in copies)
    return {
        "changed": bool(copies),
        "copied": list(copies),
        "diff": {"prepared": f"{params['directory']}/: copied {names}\n"} if copies else {},
    }
