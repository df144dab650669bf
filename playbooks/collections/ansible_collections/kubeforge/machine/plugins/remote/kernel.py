"""Loads kernel modules and sets sysctls. It fails only if a required feature is unavailable."""

from __future__ import annotations

import os
import shutil
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

ORIGINALS = "/var/lib/kubeforge/sysctls"
"""Each changed setting with the value that it had before, one on each line."""


def sysctl_path(name: str) -> str:
    return "/proc/sys/" + name.replace(".", "/")


def read_sysctl(name: str) -> str | None:
    """Return a setting's value, None where the kernel does not have it."""
    try:
        with open(sysctl_path(name)) as file:
            return " ".join(file.read().split())
    except FileNotFoundError:
        return None


def is_module_loaded(name: str) -> bool:
    """Return whether a module is loaded or known to be built in."""
    if os.path.isdir(f"/sys/module/{name.replace('-', '_')}"):
        return True
    builtin_path = f"/lib/modules/{os.uname().release}/modules.builtin"
    if not os.path.exists(builtin_path):
        return False
    with open(builtin_path) as file:
        return any(line.strip().endswith((f"/{name}.ko", f"/{name.replace('_', '-')}.ko")) for line in file)


def load_module(name: str, *, container: bool) -> None:
    """Load a module."""
    if not shutil.which("modprobe"):
        raise Failure("modprobe is not installed; install the package kmod")
    process = subprocess.run(["modprobe", name], capture_output=True, text=True, check=False)
    if process.returncode and not container:
        raise Failure(f"the kernel module {name} cannot be loaded: {process.stderr.strip()}")


def write_sysctl(name: str, value: str, *, optional: bool) -> str:
    """Set a sysctl. Return why an optional one could not be set, or an empty string."""
    try:
        with open(sysctl_path(name), "w") as file:
            file.write(value)
    except OSError as error:
        message = f"{name} cannot be set to {value}: {error.strerror}"
        if not optional:
            raise Failure(message) from error
        return message
    return ""


def record_sysctl(name: str) -> None:
    """Remember the setting's original value for `restore_sysctls`."""
    if name not in original_sysctls() and (original_value := read_sysctl(name)) is not None:
        os.makedirs(os.path.dirname(ORIGINALS), mode=0o755, exist_ok=True)
        with open(ORIGINALS, "a") as file:
            file.write(f"{name} {original_value}\n")
            file.flush()
            os.fsync(file.fileno())


def forget_sysctl(name: str) -> None:
    lines = [f"{other} {value}\n" for other, value in original_sysctls().items() if other != name]
    atomic_write.write(ORIGINALS, "".join(lines).encode(), mode=0o644)


def write_and_record_sysctl(name: str, value: str, *, optional: bool) -> str:
    record_sysctl(name)
    return write_sysctl(name, value, optional=optional)


def original_sysctls() -> dict[str, str]:
    try:
        with open(ORIGINALS) as file:
            return {name: value for name, _, value in (line.strip().partition(" ") for line in file) if value}
    except FileNotFoundError:
        return {}


def restore_sysctls(*, keep_network: bool) -> None:
    """Set the original values again. With `keep_network`, others' containers may rely on forwarding."""
    for name, value in reversed(original_sysctls().items()):
        if not (keep_network and name.startswith("net.")):
            write_sysctl(name, value, optional=True)


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Load the modules, then set the sysctls, some of which depend on them."""
    container = os.path.exists("/run/systemd/container") or os.path.exists("/run/.containerenv")
    missing_modules = [name for name in params["modules"] if not is_module_loaded(name)]
    messages = [] if container else [f"module {name}: loaded" for name in missing_modules]
    warnings = []
    if not check:
        for name in missing_modules:
            load_module(name, container=container)
        # Any other value may be from a service of an earlier release, which kept no record.
        for name in params.get("set_by_services", ()):
            if read_sysctl(name) == "0":
                record_sysctl(name)
    for path in params["needs"]:
        if not os.path.exists(path) and not check:
            remedy = "; this machine is a container, so load the module on its host" if container else ""
            raise Failure(f"this kernel has no {path}, which is needed{remedy}")
    # In a container these would change the kernel of the computer that it runs on.
    host_sysctls = {} if container else params.get("own_kernel_sysctls") or {}
    for name, value in (params["sysctls"] | host_sysctls).items():
        if read_sysctl(name) != str(value):
            messages.append(f"{name}: {value}")
            if not check:
                write_and_record_sysctl(name, str(value), optional=False)
    for name, value in params["minimums"].items():
        if int(read_sysctl(name) or 0) >= int(value):
            continue
        if failure := "" if check else write_and_record_sysctl(name, str(value), optional=container):
            warnings.append(failure)
        else:
            messages.append(f"{name}: {value}")
    diff = {"prepared": "".join(f"{message}\n" for message in messages)} if messages else {}
    return {"changed": bool(messages), "diff": diff, "warnings": warnings}
