"""Gathers the few facts that the roles depend on."""

from __future__ import annotations

import glob
import os
import platform
import re
import shutil
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import ownership

CAP_SYS_RESOURCE = 24
RESOLVED = "/run/systemd/resolve/resolv.conf"
NVIDIA_PATHS = ("/usr/local/bin/nvidia-container-runtime", "/usr/bin/nvidia-container-runtime")


def os_release() -> dict[str, str]:
    """Return os-release's fields."""
    with open("/etc/os-release") as file:
        pairs = [line.strip().split("=", 1) for line in file if "=" in line]
    return {key: value.strip("\"'") for key, value in pairs}


def python_minor_versions(folder: str = "/usr/bin") -> list[int]:
    """Return the minor versions of the Python 3 interpreters, newest first."""
    matches = (
        re.fullmatch(r"python3\.(\d+)", os.path.basename(path)) for path in glob.glob(f"{folder}/python3.*")
    )
    return sorted((int(match.group(1)) for match in matches if match), reverse=True)


def memory_bytes() -> int:
    """Return the machine's memory in bytes; a container's own limit counts."""
    total = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    for path in ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"):
        if os.path.exists(path):
            with open(path) as file:
                text = file.read().strip()
            return min(total, int(text)) if text.isdigit() else total
    return total


def bounding_capabilities() -> int:
    """Return the capability bounding set of PID 1, whose children the services are."""
    with open("/proc/1/status") as file:
        return next(int(line.split()[1], 16) for line in file if line.startswith("CapBnd:"))


def has_hugetlb(root: str = "/sys/fs/cgroup") -> bool:
    """Return whether the hugetlb cgroup controller can be used.

    On cgroup v1, containerd only checks that the directory exists. In a container it can exist with nothing
    mounted on it, so look for the controller's files.
    """
    if os.path.exists(f"{root}/cgroup.controllers"):
        with open(f"{root}/cgroup.controllers") as file:
            return "hugetlb" in file.read().split()
    return bool(glob.glob(f"{root}/hugetlb/hugetlb.*.limit_in_bytes"))


def needs_runc_profile(top: str = "") -> bool:
    """Return whether runc has to run under the host's AppArmor profile `runc`, which is loaded.

    With this sysctl, an unconfined runc gives a process from `exec` a stacked label, and a container's
    profile lets that send no signals. Source: containerd's issue 12886.
    """
    try:
        with open(f"{top}/proc/sys/kernel/apparmor_restrict_unprivileged_unconfined") as file:
            if file.read().strip() != "1":
                return False
        with open(f"{top}/sys/kernel/security/apparmor/profiles", "rb") as profiles:
            return b"runc (unconfined)\n" in profiles
    except OSError:
        return False


def nvidia_runtime(top: str = "") -> str:
    """Return the path of NVIDIA's container runtime, if it is installed."""
    paths = (path for path in NVIDIA_PATHS if os.path.isfile(top + path) and os.access(top + path, os.X_OK))
    return next(paths, "")


def inotify_limits() -> dict[str, int]:
    """Return the current inotify limits by sysctl name, so that our boot settings do not lower them."""
    limits = {}
    for path in glob.glob("/proc/sys/fs/inotify/max_*"):
        with open(path) as file:
            limits[f"fs.inotify.{os.path.basename(path)}"] = int(file.read())
    return limits


def systemd_version() -> int:
    """Return systemd's version, 0 where there is none."""
    for pattern in ("/lib*", "/usr/lib*", "/usr/lib/*"):
        for path in glob.glob(f"{pattern}/systemd/libsystemd-shared-*.so"):
            if match := re.search(r"shared-(\d+)", path):
                return int(match.group(1))
    return 0


def pod_resolv_conf_path(own: str = "/etc/resolv.conf", resolved: str = RESOLVED) -> str:
    """Return a resolv.conf that works in pods, which cannot reach systemd-resolved's 127.0.0.53."""
    if not os.path.exists(own) or not os.path.exists(resolved):
        return own
    with open(own, "rb") as file:
        uses_loopback = any(b" ".join(line.split()).startswith(b"nameserver 127.") for line in file)
    return resolved if uses_loopback else own


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return the facts without changing anything."""
    release = os_release()
    machine_facts = {
        "system": release.get("ID", ""),
        "release": release.get("VERSION_ID", ""),
        "architecture": platform.machine(),
        "memory": memory_bytes(),
        "pythons": python_minor_versions(),
        "container": os.path.exists("/run/.containerenv") or os.path.exists("/run/systemd/container"),
        "sys_resource": bool(bounding_capabilities() >> CAP_SYS_RESOURCE & 1),
        "cgroup": 2 if os.path.exists("/sys/fs/cgroup/cgroup.controllers") else 1,
        "hugetlb": has_hugetlb(),
        "needs_runc_profile": needs_runc_profile(),
        "nvidia_runtime": nvidia_runtime(),
        "inotify_limits": inotify_limits(),
        "systemd": systemd_version(),
        "network_manager": bool(shutil.which("NetworkManager", path="/usr/sbin:/usr/bin")),
        "resolver": pod_resolv_conf_path(),
        "moved_directories": [
            unit for unit, usual in ownership.DIRECTORIES.items() if ownership.directory_of(unit) != usual
        ],
    }
    return {"changed": False, "ansible_facts": {"kubeforge_machine": machine_facts}}
