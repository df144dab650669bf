"""Removes the state files of the kubelet's CPU and memory managers when their settings change.

The kubelet does not start with a state file from other settings. Containers that have exclusive CPUs or
pinned memory lose that record with the file, so a rollout drains their node first. So it does before a change
of the container runtime.
"""

from __future__ import annotations

import base64
import json
import os
import re
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, command, systemd, undo
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

ROOT = "/var/lib/kubelet"
CONFIG = "/var/lib/kubelet/config.yaml"
RUNTIME_RECORD = "/run/kubeforge-runtime"
"""The endpoint that has the running pods. The kubelet's unit stops them before it starts with another one."""
_LOG_KEY = "kubelet_state"
_FLAGS = {
    "container-runtime-endpoint": "containerRuntimeEndpoint",
    "cpu-manager-policy": "cpuManagerPolicy",
    "cpu-manager-policy-options": "cpuManagerPolicyOptions",
    "kube-reserved": "kubeReserved",
    "memory-manager-policy": "memoryManagerPolicy",
    "reserved-cpus": "reservedSystemCPUs",
    "reserved-memory": "reservedMemory",
    "system-reserved": "systemReserved",
}


def _field(config: str, key: str) -> str:
    """Return a top-level field's text from a file that KubeForge has written."""
    match = re.search(rf"^{key}:(.*(?:\n[ -].*)*)", config, re.MULTILINE)
    return match[1].strip().strip("'\"") if match else ""


def _cpu_settings(config: str) -> object:
    if _field(config, "cpuManagerPolicy") != "static":
        return None
    reserved_cpus = _field(config, "reservedSystemCPUs") or [
        re.findall(r"cpu: *([^\s,]+)", _field(config, key)) for key in ("kubeReserved", "systemReserved")
    ]
    return reserved_cpus, re.findall("strict-cpu-reservation.*", _field(config, "cpuManagerPolicyOptions"))


def _memory_settings(config: str) -> object:
    return _field(config, "reservedMemory") if _field(config, "memoryManagerPolicy") == "Static" else None


def _with_flags(config: bytes, unit: bytes) -> str:
    """Return the configuration behind the fields that flags override."""
    kubelet = command.parse(unit.decode(errors="replace"))
    overrides = (
        f"{key}: {kubelet.flag(flag).replace('=', ': ')}\n"
        for flag, key in _FLAGS.items()
        if kubelet.flag(flag)
    )
    return "".join(overrides) + config.decode(errors="replace")


def _configurations(files: list[dict[str, Any]]) -> tuple[str, str]:
    """Return the kubelet's settings before and after writing these entries of the module `files`."""
    paths = (CONFIG, f"{command.UNITS}/kubelet.service")
    new_contents = {entry["dest"]: entry["content"] for entry in files}
    if not all(path in new_contents and os.path.exists(path) for path in paths):
        return "", ""
    old_config = _with_flags(*(undo.read_file_if_exists(path) or b"" for path in paths))
    return old_config, _with_flags(*(base64.b64decode(new_contents[path]) for path in paths))


def outdated_files(files: list[dict[str, Any]]) -> list[str]:
    """Return the state files that would not match after writing `files`."""
    old_config, new_config = _configurations(files)
    return [
        f"{ROOT}/{name}_manager_state"
        for name, settings in (("cpu", _cpu_settings), ("memory", _memory_settings))
        if settings(old_config) != settings(new_config)
    ]


def previous_runtime(files: list[dict[str, Any]]) -> str:
    """Return the endpoint of the present container runtime, if `files` name another one."""
    old, new = (_field(config, "containerRuntimeEndpoint") for config in _configurations(files))
    sockets = {os.path.realpath(endpoint.removeprefix("unix://")) for endpoint in (old, new)}
    return old if len(sockets) > 1 else ""


def record_runtime(endpoint: str) -> None:
    """Write the record if the running kubelet's unit, which may be older or another installer's, has not."""
    if endpoint and not os.path.exists(RUNTIME_RECORD):
        atomic_write.write(RUNTIME_RECORD, endpoint.encode(), mode=0o644)


def describe_removal(paths: list[str], runtime: str = "") -> list[str]:
    """Return the lines for `kubeforge plan`."""
    lines = [
        f"remove {path}, which belongs to the previous settings" for path in paths if os.path.exists(path)
    ]
    if has_assignments(paths):
        lines.insert(0, "drain the node, because its pods have exclusive CPUs or pinned memory")
    if runtime:
        lines.insert(0, "drain the node, because it gets another container runtime")
    return lines


def has_assignments(paths: list[str]) -> bool:
    """Return whether containers have CPUs or memory assigned in these files. A damaged file may hide some."""
    try:
        return any(json.loads(undo.read_file_if_exists(path) or b"{}").get("entries") for path in paths)
    except (ValueError, AttributeError):
        return True


def remove(paths: list[str]) -> None:
    for path in paths:
        with suppress(FileNotFoundError):
            os.unlink(path)


def record(paths: list[str]) -> None:
    """Note in the undo log that these files have to go whenever this rollout restarts the kubelet."""
    if paths:
        undo.write(undo.read() | {_LOG_KEY: paths})


def remove_recorded_files() -> None:
    """Stop the kubelet, which would write the files again, and remove them. The caller restarts it.

    A revert needs this too, because the files then come from the new settings.
    """
    if paths := undo.read().get(_LOG_KEY):
        if error := systemd.systemctl("stop", "kubelet"):
            raise Failure(error)
        remove(paths)
