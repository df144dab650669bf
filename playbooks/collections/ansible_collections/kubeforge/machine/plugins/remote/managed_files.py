"""Records the files and services that predate KubeForge, so that a reset can restore them."""

from __future__ import annotations

import contextlib
import glob
import os
import shutil

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, systemd

ROOT = "/var/lib/kubeforge"
SIGNATURE = b"Written by KubeForge"
"""Marks the files that KubeForge wrote."""


def back_up_original_file(path: str, content: bytes, root: str = ROOT) -> None:
    """Back up a third-party file before it is first replaced."""
    backup = f"{root}/originals{path}"
    # Once we have configured containerd, a file without our signature is ours that an add-on has rewritten.
    is_rewritten = path == "/etc/containerd/config.toml" and is_configured("containerd")
    if SIGNATURE in content or is_rewritten or os.path.exists(backup):
        return
    os.makedirs(os.path.dirname(backup), mode=0o700, exist_ok=True)
    shutil.copy2(path, backup)
    info = os.stat(path)
    os.chown(backup, info.st_uid, info.st_gid)
    atomic_write.sync(backup)


def find_managed_files(patterns: list[str]) -> list[str]:
    """Return the files that we wrote among those of glob patterns."""
    paths = []
    for path in sorted(path for pattern in patterns for path in glob.glob(pattern) if os.path.isfile(path)):
        with open(path, "rb") as file:
            if SIGNATURE in file.read():
                paths.append(path)
    return paths


def put_files_back(root: str = ROOT) -> list[str]:
    """Move the files back to where they were; return their paths."""
    originals_dir = f"{root}/originals"
    paths = [f"{directory}/{name}" for directory, _, names in os.walk(originals_dir) for name in names]
    for backup in paths:
        path = backup.removeprefix(originals_dir)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        shutil.move(backup, path)
    return sorted(backup.removeprefix(originals_dir) for backup in paths)


def is_configured(name: str, top: str = "") -> bool:
    """Return whether a service has a unit file or a drop-in that KubeForge wrote."""
    unit_path = f"{top}/etc/systemd/system/{name}.service"
    return os.path.exists(f"{unit_path}.d/kubeforge.conf") or bool(find_managed_files([unit_path]))


def record_preexisting_service(name: str, root: str = ROOT) -> None:
    """Record that a service was enabled, was running, or had data, before KubeForge first configured it."""
    if is_configured(name) or name in preexisting_running_services(root) | preexisting_stopped_services(root):
        return
    properties = systemd.show(name)
    if properties.get("UnitFileState") == "enabled" and name not in _read_service_names(
        f"{root}/enabled-services"
    ):
        _append_service_name(f"{root}/enabled-services", name)
    if properties.get("ActiveState") in systemd.RUNNING:
        _append_service_name(f"{root}/services", name)
    elif set(glob.glob(f"/var/lib/{name}/*")) - {f"/var/lib/{name}/lost+found"}:
        _append_service_name(f"{root}/stopped-services", name)


def _append_service_name(path: str, name: str) -> None:
    os.makedirs(os.path.dirname(path), mode=0o755, exist_ok=True)
    with open(path, "a") as file:
        file.write(f"{name}\n")
    atomic_write.sync(path)


def _read_service_names(path: str) -> set[str]:
    try:
        with open(path) as file:
            return set(file.read().split())
    except FileNotFoundError:
        return set()


def preexisting_running_services(root: str = ROOT) -> set[str]:
    """Return the services that ran before."""
    return _read_service_names(f"{root}/services")


def preexisting_stopped_services(root: str = ROOT) -> set[str]:
    """Return the services that did not run before, but had data."""
    return _read_service_names(f"{root}/stopped-services")


def disable_unit(name: str, root: str = ROOT) -> None:
    """Keep a unit from starting at boot, unless it did so before KubeForge.

    `systemctl disable` would also remove a package's aliases and change its init scripts.
    """
    if name not in _read_service_names(f"{root}/enabled-services"):
        for link in glob.glob(f"{systemd.LINKS}/{name if '.' in name else f'{name}.service'}"):
            os.unlink(link)
            with contextlib.suppress(OSError):  # Other units have links there.
                os.rmdir(os.path.dirname(link))
