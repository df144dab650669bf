"""The machine's part of a change of the CNI plugin; see `kubeforge.migrations.network_plugin`.

Every operation can be repeated.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import json
import os
import re
import subprocess
import sys
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    atomic_write,
    cni_plugins,
    command,
    network_cleanup,
    reset,
    systemd,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

DIRECTORY = "/etc/kubeforge/network-migration"
UNIT = "kubeforge-network-migration"
GUARD_TABLE = "inet kubeforge-migration"
_PROGRAM, _CONFIGURATION = f"{DIRECTORY}/migration_routes.py", f"{DIRECTORY}/routes.json"
_UNIT_FILE = f"{command.UNITS}/{UNIT}.service"
_DROP_IN = f"{command.UNITS}/kube-network.service.d/network-migration.conf"
_LOCKED_DIRECTORY = "/etc/cni/net.d"
_PYTHON = "/opt/kubeforge/venv/bin/python3"
_HEADER = "# Written by KubeForge, until the change of the CNI plugin is finished.\n"
_UNIT_TEXT = f"""{_HEADER}[Unit]
Description=Routes between pods during the change of the CNI plugin
After=network-online.target
Wants=network-online.target
Before=kubelet.service
StartLimitIntervalSec=0

[Service]
Type=oneshot
RemainAfterExit=yes
Environment=PATH=/opt/kubeforge/bin:{command.PATH}
ExecStart={_PYTHON} -IS {_PROGRAM} {_CONFIGURATION} activate
ExecStop={_PYTHON} -IS {_PROGRAM} {_CONFIGURATION} deactivate
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
"""
_GUARD = f"""table {GUARD_TABLE} {{
  chain forward {{
    type filter hook forward priority filter; policy accept;
    iifname "cali*" drop
    oifname "cali*" drop
  }}
}}
"""
"""Calico starts pods before its agent has loaded their NetworkPolicies. This isolates them meanwhile."""


def _run(what: str, *arguments: str, text: str = "") -> None:
    result = subprocess.run(arguments, input=text, capture_output=True, text=True, check=False)
    if result.returncode:
        lines = [*result.stdout.splitlines()[-1:], *result.stderr.splitlines()[-1:]]
        raise Failure(f"cannot {what}: {': '.join(lines)}")


def _systemctl(*arguments: str) -> None:
    if error := systemd.systemctl(*arguments, timeout=300):
        raise Failure(error)


def _call_runtime(what: str, params: dict[str, Any], operation: str, names: list[str]) -> None:
    _run(what, _PYTHON, "-I", "-c", params["pods_program"], params["endpoint"], operation, *names)


def _change_routes(operation: str) -> None:
    _run(f"{operation} the temporary routes", sys.executable, "-IS", _PROGRAM, _CONFIGURATION, operation)


def pull_images(params: dict[str, Any]) -> None:
    _call_runtime("pull an image of the new plugin", params, "pull", params["images"])


def prepare_routes(params: dict[str, Any]) -> None:
    os.makedirs(DIRECTORY, mode=0o755, exist_ok=True)
    atomic_write.write(_PROGRAM, params["routes_program"].encode(), mode=0o644)
    atomic_write.write(_CONFIGURATION, json.dumps(params["configuration"]).encode(), mode=0o644)
    if not os.path.exists(_UNIT_FILE):
        atomic_write.write(_UNIT_FILE, _UNIT_TEXT.encode(), mode=0o644)
    _change_routes("prepare")


def activate_routes(params: dict[str, Any]) -> None:
    if os.path.exists(_UNIT_FILE):
        _change_routes("activate")
        _systemctl("enable", "--now", UNIT)


def deactivate_routes(params: dict[str, Any]) -> None:
    if os.path.exists(_UNIT_FILE):
        _systemctl("disable", "--now", UNIT)
        _change_routes("deactivate")


def switch(params: dict[str, Any]) -> None:
    """Stop the pods on the old plugin's network, and remove the plugin.

    The runtime needs the old plugin to release their addresses and host ports. Meanwhile the kubelet is
    stopped, because it would start them again. Afterwards it does, as soon as the new plugin is there.
    """
    _systemctl("stop", "kubelet")
    try:
        _call_runtime("stop the pods", params, "stop", params["agents"])
        if params["mode"]:
            _set_network_mode("none")
        remove_plugin(params["cleanup"], params["pod_cidrs"])
        allow_pod_traffic(params)
        if params["isolates_pods"]:
            isolate_new_pods()
        if params["mode"] not in ("", "none"):
            _set_network_mode(params["mode"])
    finally:
        _systemctl("start", "kubelet")


def isolate_new_pods() -> None:
    if not reset.succeeds("nft", _GUARD):
        _run("isolate new pods", "nft", "-f", "-", text=network_cleanup.without_reading_sets(_GUARD))


def allow_pod_traffic(params: dict[str, Any]) -> None:
    reset.delete_table(GUARD_TABLE)


def remove_plugin(cleanup: dict[str, list[str]], pod_cidrs: list[str]) -> None:
    """Remove what a plugin that has stopped leaves on the machine."""
    paths = [path for pattern in cleanup["paths"] for path in sorted(glob.glob(pattern))]
    with open("/proc/self/mountinfo", "rb") as file:
        prefixes = [reset.resolve_path_prefix(f"{path}/") for path in paths]
        for mount_point in reset.mounts_under(prefixes, os.fsdecode(file.read())):
            reset.succeeds("umount", "--lazy", mount_point)
    reset.remove_paths(paths)
    for directory in ("/run/cni-ipam-state", "/var/lib/cni/networks"):
        with contextlib.suppress(OSError):  # It does not exist, or has the networks of other programs.
            os.rmdir(directory)
    for link in cleanup["links"]:
        reset.succeeds("ip", "link", "delete", link)
    for table in cleanup["tables"]:
        reset.delete_table(table)
    network_cleanup.remove_chains(cleanup["chains"])
    network_cleanup.remove_pod_routes(pod_cidrs)
    _reclaim_reference_plugins(cleanup["reference_plugins"])


def _reclaim_reference_plugins(names: list[str]) -> None:
    """Record the reference plugins that the old plugin overwrote as ours, so that `up` replaces them."""
    if record := cni_plugins.read_record():
        for path in record:
            if os.path.basename(path) in names and cni_plugins.fingerprint(path):
                record[path] = [cni_plugins.fingerprint(path)]
        atomic_write.write(cni_plugins.RECORD, json.dumps(record).encode(), mode=0o644)


def _set_network_mode(mode: str) -> None:
    """Restart kube-network in a mode. In the mode `none`, it only announces addresses."""
    with open(f"{command.UNITS}/kube-network.service", encoding="utf-8") as file:
        start = re.search(r"^ExecStart=(?:.*\\\n)*.*", file.read(), re.MULTILINE)
    if start is None:
        raise Failure("kube-network.service has no ExecStart")
    os.makedirs(os.path.dirname(_DROP_IN), mode=0o755, exist_ok=True)
    text = f"{_HEADER}[Service]\nExecStart=\n{start[0]} \\\n  --mode={mode}\n"
    atomic_write.write(_DROP_IN, text.encode(), mode=0o644)
    _systemctl("daemon-reload")
    _systemctl("restart", "kube-network")


def finish(params: dict[str, Any]) -> None:
    """Remove everything that the other operations have added."""
    allow_pod_traffic(params)
    deactivate_routes(params)
    if os.path.exists(_CONFIGURATION) and os.path.exists(_PROGRAM):
        _change_routes("remove")
    has_drop_in = os.path.exists(_DROP_IN)
    reset.remove_paths([path for path in (_UNIT_FILE, _DROP_IN, DIRECTORY) if os.path.exists(path)])
    with contextlib.suppress(OSError):  # It does not exist, or has the administrator's drop-ins.
        os.rmdir(os.path.dirname(_DROP_IN))
    _systemctl("daemon-reload")
    if has_drop_in and os.path.exists(f"{command.UNITS}/kube-network.service"):
        _systemctl("restart", "kube-network")


_OPERATIONS = (
    *(pull_images, prepare_routes, activate_routes, deactivate_routes),
    *(switch, allow_pod_traffic, finish),
)


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Perform the `operation`, after any that an interrupted run has left running."""
    os.environ["PATH"] = f"{os.environ.get('PATH', '/usr/bin')}:{command.PATH}"
    (operation,) = (function for function in _OPERATIONS if function.__name__ == params["operation"])
    lock = os.open(_LOCKED_DIRECTORY, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        operation(params)
    finally:
        os.close(lock)
    return {"changed": True}
