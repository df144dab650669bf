"""Removes everything that the roles put on a machine, and nothing else."""

from __future__ import annotations

import contextlib
import glob
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any, NamedTuple

from ansible_collections.kubeforge.machine.plugins.remote import (
    cni_plugins,
    kernel,
    managed_files,
    network_cleanup,
    ownership,
    purge,
    releases,
    role_records,
    safe_remove,
    systemd,
    users,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure
from ansible_collections.kubeforge.machine.plugins.remote.packages import finish_interrupted_transaction

_OWN_PYTHON = os.path.realpath(sys.executable)
_CONTAINERD_ENDPOINT = "unix:///run/containerd/containerd.sock"
_REMOVE_PODS_COMMAND = (
    "/opt/kubeforge/venv/bin/python3",
    "-I",
    "-m",
    "control_plane.node.kubelet.remove_pods",
)
LINKED = {
    "/opt/kubeforge": ("venv", "services", "packages", "releases", "software", "bin", "base"),
    "/var/lib/kube-apiserver": ("state.db*",),
}
"""Our entries in directories that may be symlinks. The parameter `linked` names more."""


class Ownership(NamedTuple):
    """The services that are not KubeForge's alone.

    `foreign` ones were never configured by it, and are not touched. `shared` ones get their configuration
    back and keep their data; of those, the `running` ones keep running.
    """

    foreign: frozenset[str] = frozenset()
    shared: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()


def read_service_ownership(
    services: list[str], packages: list[str], needed: list[str], top: str = ""
) -> Ownership:
    """Read the machine's records. We installed `packages`, and other software needs those in `needed`."""
    root = f"{top}{managed_files.ROOT}"
    installed_services = {purge.SERVICES.get(name) for name in packages}
    running_services = managed_files.preexisting_running_services(root) | {
        purge.SERVICES[name] for name in needed if name in purge.SERVICES
    }
    shared_services = running_services | managed_files.preexisting_stopped_services(root)
    foreign_services = {
        name
        for name in services
        if name not in installed_services
        and not managed_files.is_configured(name, top)
        and not glob.glob(f"{root}/originals/etc/{name}/*")
    }
    return Ownership(
        frozenset(foreign_services),
        frozenset(shared_services - foreign_services),
        frozenset(running_services - foreign_services),
    )


def unescape(text: str) -> str:
    """Undo mountinfo's octal escapes."""
    for code, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        text = text.replace(code, character)
    return text


def mounts_under(prefixes: list[str], mountinfo: str) -> list[str]:
    """Return the mount points with these prefixes, deepest first; stacked mounts once for each layer."""
    mount_points = [unescape(line.split(" ")[4]) for line in mountinfo.split("\n") if line]
    return sorted(
        (mount_point for mount_point in mount_points if mount_point.startswith(tuple(prefixes))),
        key=len,
        reverse=True,
    )


def resolve_path_prefix(prefix: str) -> str:
    """Return a prefix of paths as mountinfo spells it, which is without symlinks."""
    directory, base_name = os.path.split(prefix)
    return os.path.join(os.path.realpath(directory), base_name)


def pod_cgroups(root: str = "/sys/fs/cgroup") -> list[str]:
    """Return the directories of pods' cgroups in all hierarchies, children before their parents."""
    top_dirs = glob.glob(f"{root}/kubepods*") + glob.glob(f"{root}/*/kubepods*")
    return [directory for top_dir in top_dirs for directory, _, _ in os.walk(top_dir, topdown=False)]


def pod_processes(root: str = "/sys/fs/cgroup") -> set[int]:
    """Return the processes in pods' cgroups."""
    pids: set[int] = set()
    for directory in pod_cgroups(root):
        with contextlib.suppress(FileNotFoundError), open(f"{directory}/cgroup.procs") as file:
            pids.update(int(line) for line in file if line.strip())
    return pids


def containerd_shim_pids() -> set[int]:
    """Return the PIDs of the containerd shims of pods."""
    result = subprocess.run(
        ["pgrep", "--full", "containerd-shim.*-namespace k8s.io"], capture_output=True, text=True, check=False
    )
    return {int(line) for line in result.stdout.split()}


def pod_network_namespaces(pods: set[int]) -> list[str]:
    """Return the runtime's named network namespaces, except those in which other processes run."""
    in_use = set()
    for link in glob.glob("/proc/[0-9]*/ns/net"):
        with contextlib.suppress(OSError):  # The process has exited.
            if int(link.split("/")[2]) not in pods:
                in_use.add(os.stat(link).st_ino)
    return [path for path in glob.glob("/run/netns/cni-*") if os.stat(path).st_ino not in in_use]


def kill_processes(processes: set[int]) -> None:
    """Kill processes, ignoring those that have already exited."""
    for process in processes:
        try:
            os.kill(process, signal.SIGKILL)
        except ProcessLookupError:
            continue


def path_or_linked_entries(path: str, entries: Sequence[str]) -> list[str]:
    """Return what to remove of a path. A symlink and its target are the administrator's, unlike `entries`."""
    if not entries or not os.path.islink(path):
        return [path]
    return [entry for pattern in entries for entry in sorted(glob.glob(f"{path}/{pattern}"))]


def without_kept(paths: Sequence[str], patterns: Sequence[str]) -> list[str]:
    """Return what to remove of `paths`, so that whatever matches the patterns stays in its directory."""
    kept = {path for pattern in patterns for path in glob.glob(pattern)}

    def parts(path: str) -> list[str]:
        if path in kept:
            return []
        if not any(other.startswith(f"{path}/") for other in kept):
            return [path]
        # The other entries of a symlink's target are the administrator's.
        names = () if os.path.islink(path) else sorted(os.listdir(path))
        return [part for name in names for part in parts(f"{path}/{name}")]

    return [part for path in paths for part in parts(path)]


def remove_path_or_contents(path: str) -> None:
    """Remove a path, or the contents of a mount point. Symlinks and mounts inside it are not followed."""
    try:
        safe_remove.remove_tree(path)
    except safe_remove.MountPointError as error:
        if error.filename != path:
            raise
        safe_remove.remove_contents(path)


def remove_paths(paths: list[str]) -> None:
    """Remove as much as possible. Raises: Failure naming what is left."""
    failures = []
    for path in paths:
        try:
            remove_path_or_contents(path)
        except OSError as error:
            failures.append(f"{error.filename or path}: {error.strerror}")
    if failures:
        raise Failure("; ".join(failures))


def succeeds(*command: str) -> bool:
    """Run a command if it is installed, and return whether it succeeded."""
    if not shutil.which(command[0]):
        return False
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def delete_table(table: str) -> None:
    """Delete an nftables table, given as family and name, if it exists."""
    if not succeeds("nft", "delete", "table", *table.split()):
        succeeds("nft", network_cleanup.without_reading_sets(f"delete table {table}"))


def is_unit_active_or_enabled(name: str) -> bool:
    """Return whether a unit runs, or would at boot."""
    properties = systemd.show(name)
    return properties.get("ActiveState") in systemd.RUNNING or properties.get("UnitFileState") == "enabled"


def clean_up_shared_containerd() -> None:
    """Remove the pods' containers and images from a containerd that other software also uses."""
    ctr = ("ctr", "--namespace", "k8s.io")
    for object_type, remove_args in (
        ("tasks", ("delete", "--force")),
        ("containers", ("delete",)),
        ("snapshots", ("delete",)),
        ("images", ("delete", "--sync")),
    ):
        quiet_flag = () if object_type == "snapshots" else ("--quiet",)
        listing = subprocess.run(
            [*ctr, object_type, "list", *quiet_flag], capture_output=True, text=True, check=False
        )
        lines = listing.stdout.splitlines()[0 if quiet_flag else 1 :]
        # A snapshot cannot be deleted before its children and the list is unordered, so each round removes
        # one layer.
        names = [line.split()[0] for line in lines if line.strip()]
        while names:
            remaining_names = [name for name in names if not succeeds(*ctr, object_type, *remove_args, name)]
            if len(remaining_names) == len(names):
                break
            names = remaining_names
    succeeds("ctr", "namespaces", "remove", "k8s.io")


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Stop services and pods, then remove mounts, devices, rules, files, users and packages.

    Services and files that were there before, and packages that others need, stay or come back as they were.
    """
    params = _with_features(params)
    if not check:
        finish_interrupted_transaction()
    packages, services = purge.recorded(), list(params["services"])
    if check:
        return _build_reset_result(
            _describe_changes(params, packages, read_service_ownership(services, packages, []))
        )
    warnings: list[str] = []
    with purge.Marked(packages) as marked_packages:
        owners = read_service_ownership(services, packages, marked_packages.needed)
        changes = _describe_changes(
            params, [name for name in packages if name not in marked_packages.needed], owners
        )
        if changes:
            warnings = _uninstall_kubeforge(params, owners)
            # Before the packages are purged, so that their configuration files go with them.
            managed_files.put_files_back()
            # A repeated run would take the empty directories for a record that a service is still ours.
            remove_path_or_contents(f"{managed_files.ROOT}/originals")
            marked_packages.remove()
    if changes:
        _restore_machine(params, owners)
        remove_paths([path for path in _paths_to_remove(params, owners) if _holds_identity(path)])
    return _build_reset_result(changes) | ({"warnings": warnings} if warnings else {})


def _with_features(params: dict[str, Any]) -> dict[str, Any]:
    """Add the cleanup of the features that the inventory or the machine's own unit files name."""
    params = {key: list(value) if isinstance(value, list) else value for key, value in params.items()}
    for name, feature in params.get("features", {}).items():
        # `_restore_machine` deletes only users that KubeForge created.
        params["users"] += filter(None, [feature.get("user")])
        if feature.get("sysctls") and feature.get("chains"):
            # Its chains make its sysctls safe, so they stay unless those can be restored.
            if names := kernel.original_sysctls().keys() & set(feature["sysctls"]):
                params["sysctls"] = [*params.get("sysctls", ()), *names]
                params["chains"] += feature.get("chains", ())
        elif any(map(managed_files.is_configured, feature["units"])) or (
            # A packaged service that KubeForge has not configured yet may be the administrator's.
            name in params["wanted"] and not params["services"].keys() & set(feature["units"])
        ):
            params["units"] = [*reversed(feature["units"]), *params["units"]]
            for key in ("links", "tables", "chains", "paths"):
                params[key] += feature.get(key, ())
            params["mounts"] += [f"{path}/" for path in feature.get("paths", ()) if path.startswith("/run/")]
        elif feature["removable"]:
            params["links"] += feature.get("links", ())
    params["paths"] = ownership.own_paths(params["paths"])
    params["services"] = {name: ownership.own_paths(paths) for name, paths in params["services"].items()}
    # The files of these services are in `services`, or have an original that comes back.
    records = role_records.read()
    params["recorded"] = role_records.all_paths(
        records[role] for role in records.keys() - params["services"].keys()
    )
    return params


def _holds_identity(path: str) -> bool:
    """Return whether a path has the machine's identity, or the bundled Python.

    It is removed last, so that a repeated `down` or `remove` recognizes the machine and finishes the reset.
    """
    return releases.IDENTITY.startswith(f"{path}/") or _OWN_PYTHON.startswith(f"{os.path.realpath(path)}/")


def _build_reset_result(changes: list[str]) -> dict[str, Any]:
    return {
        "changed": bool(changes),
        "diff": {"prepared": "".join(f"{change}\n" for change in changes)} if changes else {},
    }


def _units_to_stop(params: dict[str, Any], owners: Ownership) -> list[str]:
    """Return the units to stop. The inventory may no longer list a service that we set up."""
    names = dict.fromkeys([*params["units"], *params["services"]])
    return [
        name
        for name in names
        if name not in owners.foreign | owners.running and is_unit_active_or_enabled(name)
    ]


def _paths_to_remove(params: dict[str, Any], owners: Ownership) -> list[str]:
    """Return the paths to remove. Data comes first, so that the units still prove it ours after a crash."""
    shared_paths = {f"/var/lib/{name}" for name in owners.shared | owners.foreign}
    owned_paths = [
        path for name, paths in params["services"].items() if name not in owners.foreign for path in paths
    ]
    to_remove = []
    for path in (path for pattern in (*owned_paths, *params["paths"]) for path in sorted(glob.glob(pattern))):
        if path not in shared_paths:
            to_remove += path_or_linked_entries(path, (LINKED | params["linked"]).get(path, ()))
    to_remove += managed_files.find_managed_files(params["written"])
    to_remove += sorted(filter(os.path.isfile, params.get("recorded", ())))
    return [
        path
        for path in dict.fromkeys(without_kept(to_remove, params.get("kept", ())))
        if path not in shared_paths
        and (not os.path.ismount(path) or not os.path.isdir(path) or os.listdir(path))
    ]


def _describe_changes(params: dict[str, Any], packages: list[str], owners: Ownership) -> list[str]:
    return [
        *(f"{name}: stopped" for name in _units_to_stop(params, owners)),
        *(f"{path}: removed" for path in _paths_to_remove(params, owners)),
        *(f"package {name}: removed" for name in packages),
    ]


def _unmount_under_prefixes(prefixes: list[str]) -> None:
    with open("/proc/self/mountinfo", "rb") as file:
        mount_points = mounts_under(
            [resolve_path_prefix(prefix) for prefix in prefixes], os.fsdecode(file.read())
        )
    for mount_point in mount_points:
        succeeds("umount", "--lazy", mount_point)


def _remove_pods(params: dict[str, Any], owners: Ownership) -> None:
    """Remove the pods. A runtime that stays is asked to do it, so that its own records stay right."""
    is_shared, is_foreign = "containerd" in owners.shared, "containerd" in owners.foreign
    endpoint = params["container_runtime_endpoint"]
    is_removed = bool(endpoint or is_shared) and succeeds(
        *_REMOVE_PODS_COMMAND, endpoint or _CONTAINERD_ENDPOINT
    )
    pods = pod_processes()
    namespaces = pod_network_namespaces(pods)
    kill_processes(containerd_shim_pids() | pods)
    mounts = [*params["mounts"], *namespaces]
    if not (is_shared or is_foreign):
        mounts += ["/run/containerd/", "/var/lib/containerd/"]
    elif not is_removed:
        mounts += [
            "/run/containerd/io.containerd.runtime.v2.task/k8s.io/",
            "/run/containerd/io.containerd.grpc.v1.cri/",
        ]
    _unmount_under_prefixes(mounts)
    remove_paths(namespaces)
    if is_shared and not endpoint:
        clean_up_shared_containerd()
    succeeds("systemctl", "stop", "kubepods.slice")
    for directory in pod_cgroups():
        with contextlib.suppress(OSError):  # systemd removes its own
            os.rmdir(directory)


def _stop_units(units: list[str]) -> None:
    for name in units:
        managed_files.disable_unit(name)
    if units:
        systemd.systemctl("stop", *units, timeout=180)


def _uninstall_kubeforge(params: dict[str, Any], owners: Ownership) -> list[str]:
    """Return warnings about what stays."""
    units = _units_to_stop(params, owners)
    _stop_units([name for name in units if name not in owners.shared])
    _remove_pods(params, owners)
    _stop_units([name for name in units if name in owners.shared])
    for command in params["cleanups"]:
        succeeds(*command.split())
    for name in params["links"]:
        succeeds("ip", "link", "delete", name)
    for table in params["tables"]:
        delete_table(table)
    for name in params.get("sysctls", ()):
        kernel.write_sysctl(name, kernel.original_sysctls()[name], optional=False)
    warnings = []
    try:
        network_cleanup.remove_chains(params.get("chains", ()))
    except (Failure, OSError) as error:
        warnings.append(f"the pod network's rules stay until the next reboot: {error}")
    network_cleanup.remove_pod_routes(params.get("pod_cidrs", ()))
    paths = [path for path in _paths_to_remove(params, owners) if not _holds_identity(path)]
    remove_paths([*paths, *cni_plugins.installed_plugin_paths()])
    for pattern in params["unused_directories"]:
        for directory in glob.glob(pattern):
            if "containerd" not in directory or "containerd" not in owners.foreign:
                with contextlib.suppress(OSError):  # it holds other files
                    os.rmdir(directory)
    return warnings


def _restore_machine(params: dict[str, Any], owners: Ownership) -> None:
    group_members = users.list_group_members(params["group"])
    for user in pwd.getpwall():
        if user.pw_name in params["users"] and ownership.is_our_user(user, group_members):
            succeeds("userdel", user.pw_name)
            if users.has_leftover_group(user.pw_name):
                succeeds("groupdel", user.pw_name)
    succeeds("groupdel", params["group"])
    for directory in role_records.unused_directories(()):
        os.rmdir(directory)
    keeps_runtime = bool(params["container_runtime_endpoint"]) or "containerd" in owners.running
    kernel.restore_sysctls(keep_network=keeps_runtime)
    # The directory for volumes inside it may be a disk of its own, which is empty by now.
    for path in without_kept([managed_files.ROOT], params.get("kept", ())):
        with contextlib.suppress(safe_remove.MountPointError):
            remove_path_or_contents(path)
    systemd.systemctl("daemon-reload")
    systemd.systemctl("reset-failed")
    for name in sorted(owners.running):
        systemd.systemctl("restart", name)
