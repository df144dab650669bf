"""Keeps the previous release's files on the machine for a rollback.

`/opt/kubeforge/venv` links to the services in use, and IDENTITY names the current release. `releases/NAME`
holds the previous one: its units and configuration in `files`, and a link to its services in `venv`. Keys and
kubeconfigs belong to the cluster and are not rolled back.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, managed_files

ROOT = "/opt/kubeforge"
IDENTITY = "/etc/kubeforge/machine.json"
FIRST = "0.1.0"
"""The release that wrote MARK but no IDENTITY."""
MARK = "/etc/modules-load.d/kubeforge.conf"
CONTAINERD_PROXY = (
    "/etc/kubeforge/containerd-proxy.env",
    "/etc/systemd/system/containerd.service.d/kubeforge-proxy.conf",
)
WRITTEN = (
    *CONTAINERD_PROXY,
    "/etc/systemd/system/*.service",
    "/etc/systemd/system/*.socket",
    "/etc/systemd/system/*.timer",
    "/etc/systemd/system/*.service.d/kubeforge.conf",
    "/etc/kubernetes/*.yaml",
    "/etc/kubeforge/*.sh",
    "/etc/kubeforge/address_guard.*",
    "/etc/kubeforge/firewall.py",
    "/etc/kubeforge/firewall.json",
    "/etc/apt/apt.conf.d/*kubeforge",
    "/etc/apt/apt.conf.d/52kubeforge-python",
    "/etc/needrestart/conf.d/kubeforge.conf",
    "/etc/systemd/networkd.conf.d/kubeforge.conf",
    "/etc/modules-load.d/kubeforge.conf",
    "/etc/sysctl.d/90-kubeforge.conf",
    "/etc/containerd/config.toml",
    "/etc/containerd/certs.d/*/*",
    "/etc/haproxy/haproxy.cfg",
    "/etc/keepalived/keepalived.conf",
    "/var/lib/kubelet/config.yaml",
    "/var/lib/kubelet/credential-providers.yaml",
)
"""Paths that the roles write to. Files there without our signature are third-party."""
UNSIGNED = ("/etc/kubernetes/cloud.conf",)


def read_identity(top: str = "") -> dict[str, Any]:
    """Return IDENTITY's content; nothing for a machine that has none."""
    try:
        with open(f"{top}{IDENTITY}") as file:
            return dict(json.load(file))
    except (FileNotFoundError, ValueError):
        return {}


def current_release(top: str = "") -> str:
    """Return the release that the machine runs; "" for one that has none yet."""
    identity = read_identity(top)
    return str(identity.get("release", "")) if identity else FIRST if os.path.exists(f"{top}{MARK}") else ""


def write_identity(identity: dict[str, Any], top: str = "") -> bool:
    """Write IDENTITY and return whether it changed."""
    path = f"{top}{IDENTITY}"
    text = json.dumps(identity, indent=4, sort_keys=True) + "\n"
    try:
        with open(path) as file:
            if file.read() == text:
                return False
    except FileNotFoundError:
        os.makedirs(os.path.dirname(path), mode=0o755, exist_ok=True)
    atomic_write.write(path, text.encode(), mode=0o644)
    return True


def release_file_paths(top: str = "") -> list[str]:
    """Return the paths of the files that the roles wrote, without the `top` prefix."""
    paths = managed_files.find_managed_files([f"{top}{pattern}" for pattern in WRITTEN])
    paths += [f"{top}{path}" for path in UNSIGNED if os.path.exists(f"{top}{path}")]
    return [path.removeprefix(top) for path in paths]


def copy_file(source: str, target: str) -> None:
    """Copy a file atomically with its mode and owner, and a new modification time."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    info = os.stat(source)
    with open(source, "rb") as file:
        atomic_write.write(target, file.read(), mode=info.st_mode & 0o7777, owner=(info.st_uid, info.st_gid))


def saved_release_names(top: str = "") -> list[str]:
    """Return the names of releases that the machine could go back to."""
    directory = f"{top}{ROOT}/releases"
    return (
        [name for name in sorted(os.listdir(directory)) if name[0] != "."] if os.path.isdir(directory) else []
    )


def save_release(name: str, top: str = "") -> None:
    """Save the running release as `name`, and delete other saved releases.

    An existing copy is kept, because it predates an interrupted upgrade.
    """
    directory = f"{top}{ROOT}/releases"
    os.makedirs(directory, mode=0o700, exist_ok=True)
    if name not in saved_release_names(top):
        partial_path = tempfile.mkdtemp(dir=directory, prefix=".partial-")
        for path in release_file_paths(top):
            copy_file(f"{top}{path}", f"{partial_path}/files{path}")
        if os.path.islink(f"{top}{ROOT}/venv"):
            os.symlink(os.readlink(f"{top}{ROOT}/venv"), f"{partial_path}/venv")
        os.rename(partial_path, f"{directory}/{name}")
    delete_saved_releases(
        *(other_release for other_release in os.listdir(directory) if other_release != name), top=top
    )


def delete_saved_releases(*names: str, top: str = "") -> None:
    """Delete saved releases. Their service trees are pruned at the next installation."""
    for name in names:
        shutil.rmtree(f"{top}{ROOT}/releases/{name}", ignore_errors=True)


def referenced_service_directories(root: str = ROOT) -> set[str]:
    """Return the service directories that saved releases refer to."""
    directory = f"{root}/releases"
    names = os.listdir(directory) if os.path.isdir(directory) else []
    return {os.path.realpath(link) for name in names if os.path.islink(link := f"{directory}/{name}/venv")}
