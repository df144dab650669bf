"""Removes everything that the roles put on a machine."""

from __future__ import annotations

import contextlib
import glob
import os
import shutil
import signal
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    kernel,
    managed_files,
    purge,
    safe_remove,
    systemd,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure
from ansible_collections.kubeforge.machine.plugins.remote.packages import recover


def unescape(text: str) -> str:
    """Undo mountinfo's octal escapes."""
    for code, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        text = text.replace(code, character)
    return text


def mounts_under(prefixes: list[str], mountinfo: str) -> list[str]:
    """Return the mount points with these prefixes, deepest first; stacked mounts once for each layer."""
    points = [unescape(line.split()[4]) for line in mountinfo.splitlines() if line]
    return sorted((point for point in points if point.startswith(tuple(prefixes))), key=len, reverse=True)


def resolved(prefix: str) -> str:
    """Return a prefix of paths as mountinfo spells it, which is without symlinks."""
    directory, rest = os.path.split(prefix)
    return os.path.join(os.path.realpath(directory), rest)


def pod_cgroups(root: str = "/sys/fs/cgroup") -> list[str]:
    """Return the directories of pods' cgroups in all hierarchies, children before their parents."""
    tops = glob.glob(f"{root}/kubepods*") + glob.glob(f"{root}/*/kubepods*")
    return [directory for top in tops for directory, _, _ in os.walk(top, topdown=False)]


def pod_processes(root: str = "/sys/fs/cgroup") -> set[int]:
    """Return the processes in pods' cgroups."""
    found: set[int] = set()
    for directory in pod_cgroups(root):
        with contextlib.suppress(FileNotFoundError), open(f"{directory}/cgroup.procs") as file:
            found.update(int(line) for line in file if line.strip())
    return found


def shims() -> set[int]:
    """Return the PIDs of the containerd shims of pods."""
    done = subprocess.run(
        ["pgrep", "--full", "containerd-shim.*-namespace k8s.io"], capture_output=True, text=True, check=False
    )
    return {int(line) for line in done.stdout.split()}


def kill(processes: set[int]) -> None:
    """Kill processes, ignoring those that have already exited."""
    for process in processes:
        try:
            os.kill(process, signal.SIGKILL)
        except ProcessLookupError:
            continue


def empty(path: str) -> None:
    """Remove a path, or the contents of a mount point. Symlinks and mounts inside it are not followed."""
    try:
        safe_remove.remove_tree(path)
    except safe_remove.MountPointError as error:
        if error.filename != path:
            raise
        safe_remove.remove_contents(path)


def remove_paths(paths: list[str]) -> None:
    """Remove as much as possible. Raises: Failure naming what is left."""
    left = []
    for path in paths:
        try:
            empty(path)
        except OSError as error:
            left.append(f"{error.filename or path}: {error.strerror}")
    if left:
        raise Failure("; ".join(left))


def succeeds(*command: str) -> bool:
    """Run a command if it is installed, and return whether it succeeded."""
    if not shutil.which(command[0]):
        return False
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def in_use(name: str) -> bool:
    """Return whether a unit runs, or would at boot."""
    found = systemd.show(name)
    return found.get("ActiveState") in systemd.RUNNING or found.get("UnitFileState") == "enabled"


def leave_containerd() -> None:
    """Remove the pods' containers and images from a containerd that other software also uses."""
    ctr = ("ctr", "--namespace", "k8s.io")
    for kind, remove in (
        ("tasks", ("delete", "--force")),
        ("containers", ("delete",)),
        ("snapshots", ("delete",)),
        ("images", ("delete", "--sync")),
    ):
        quiet = () if kind == "snapshots" else ("--quiet",)
        listed = subprocess.run([*ctr, kind, "list", *quiet], capture_output=True, text=True, check=False)
        lines = listed.stdout.splitlines()[0 if quiet else 1 :]
        # A snapshot cannot be deleted before its children and the list is unordered, so each round removes
        # one layer.
        names = [line.split()[0] for line in lines if line.strip()]
        while names:
            left = [name for name in names if not succeeds(*ctr, kind, *remove, name)]
            if len(left) == len(names):
                break
            names = left
    succeeds("ctr", "namespaces", "remove", "k8s.io")


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Stop services and pods, then remove mounts, devices, rules, files, users and packages.

    Services and files that were there before, and packages that others need, stay or come back as they were.
    """
    if not check:
        recover()
    packages = purge.recorded()
    if check:
        return _result(_notes(params, packages, managed_files.services()))
    with purge.Marked(packages) as marked:
        shared = managed_files.services() | {
            purge.SERVICES[name] for name in marked.needed if name in purge.SERVICES
        }
        notes = _notes(params, [name for name in packages if name not in marked.needed], shared)
        if notes:
            _take_off(params, shared)
            # Before the packages are purged, so that their configuration files go with them.
            managed_files.put_files_back()
            marked.remove()
    if notes:
        _put_back(params, shared)
    return _result(notes)


def _result(notes: list[str]) -> dict[str, Any]:
    return {
        "changed": bool(notes),
        "diff": {"prepared": "".join(f"{note}\n" for note in notes)} if notes else {},
    }


def _units(params: dict[str, Any], shared: set[str]) -> list[str]:
    return [name for name in params["units"] if name not in shared and in_use(name)]


def _paths(params: dict[str, Any], shared: set[str]) -> list[str]:
    """Return the paths to remove, excluding the data of services that stay."""
    kept = tuple(f"/var/lib/{name}" for name in shared)
    found = []
    for path in (path for pattern in params["paths"] for path in sorted(glob.glob(pattern))):
        entries = params.get("linked", {}).get(path)
        if entries and os.path.islink(path) and path not in kept:
            # The link and its target are the administrator's, and the target may hold other data too.
            found += [entry for pattern in entries for entry in sorted(glob.glob(f"{path}/{pattern}"))]
        else:
            found.append(path)
    found += managed_files.written(params["written"])
    return [
        path
        for path in found
        if path not in kept and (not os.path.ismount(path) or not os.path.isdir(path) or os.listdir(path))
    ]


def _notes(params: dict[str, Any], packages: list[str], shared: set[str]) -> list[str]:
    return [
        *(f"{name}: stopped" for name in _units(params, shared)),
        *(f"{path}: removed" for path in _paths(params, shared)),
        *(f"package {name}: removed" for name in packages),
    ]


def _take_off(params: dict[str, Any], shared: set[str]) -> None:
    if units := _units(params, shared):
        systemd.systemctl("disable", "--now", *units, timeout=180)
    kill(shims())
    kill(pod_processes())
    mounts = list(params["mounts"])
    if "containerd" in shared:
        mounts = [path for path in mounts if "/containerd/" not in path]
        mounts += [
            "/run/containerd/io.containerd.runtime.v2.task/k8s.io/",
            "/run/containerd/io.containerd.grpc.v1.cri/",
        ]
    with open("/proc/self/mountinfo") as file:
        points = mounts_under([resolved(prefix) for prefix in mounts], file.read())
    for point in points:
        succeeds("umount", "--lazy", point)
    if "containerd" in shared:
        leave_containerd()
    for command in params["cleanups"]:
        succeeds(*command.split())
    for name in params["links"]:
        succeeds("ip", "link", "delete", name)
    for table in params["tables"]:
        succeeds("nft", "delete", "table", *table.split())
    succeeds("systemctl", "stop", "kubepods.slice")
    for directory in pod_cgroups():
        with contextlib.suppress(OSError):  # systemd removes its own
            os.rmdir(directory)
    remove_paths(_paths(params, shared))
    for pattern in params.get("unused_directories", ()):
        for directory in glob.glob(pattern):
            with contextlib.suppress(OSError):  # it holds other files
                os.rmdir(directory)


def _put_back(params: dict[str, Any], shared: set[str]) -> None:
    for user in params["users"]:
        succeeds("userdel", user)
    succeeds("groupdel", params["group"])
    kernel.restore(keep_network="containerd" in shared)
    # The directory for volumes inside it may be a disk of its own, which is empty by now.
    with contextlib.suppress(safe_remove.MountPointError):
        empty(managed_files.ROOT)
    systemd.systemctl("daemon-reload")
    systemd.systemctl("reset-failed")
    for name in sorted(shared):
        systemd.systemctl("restart", name)
