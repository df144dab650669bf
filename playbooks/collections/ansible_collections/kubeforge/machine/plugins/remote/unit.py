"""Ensures that a systemd unit runs with its current files."""

from __future__ import annotations

import glob
import os
import subprocess
import time
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    health,
    kubelet_state,
    mount_links,
    service_checks,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

ENCRYPTION = "encryption-provider-config"
STOP_DROP_IN = "/gateway-haproxy.service.d/kubeforge.conf"
"""It only says how to stop its unit, so it needs no restart, which would close all Ingress connections."""


def latest_mtime(patterns: list[str]) -> float:
    """Return the files' latest modification time or 0, capped at now in case the clock was set back."""
    mtimes = [os.stat(path).st_mtime for pattern in patterns for path in glob.glob(pattern)]
    return min(max(mtimes, default=0.0), time.time())


def wait_for_guard(params: dict[str, Any]) -> None:
    """Wait until the guard succeeds."""
    deadline = time.monotonic() + params["guard_timeout"]
    while True:
        result = subprocess.run(params["guard"], capture_output=True, text=True, check=False)
        if result.returncode == 0:
            return
        if time.monotonic() > deadline:
            output = (result.stderr or result.stdout).strip()
            raise Failure(f"{params['name']} was not restarted, because that is not safe now: {output}")
        time.sleep(1)


def plan_unit_actions(state: str, found: dict[str, str], renew: str) -> list[str]:
    """Return what to do; `renew` is what a running unit needs: restart, reload or nothing."""
    is_running = found.get("ActiveState") in systemd.RUNNING
    is_enabled = found.get("UnitFileState") in ("enabled", "static", "generated")
    if state == "stopped":
        return [
            *(["stop"] if is_running else []),
            *(["disable"] if found.get("UnitFileState") == "enabled" else []),
        ]
    start = [renew] if is_running and renew else [] if is_running else ["start"]
    return [*([] if is_enabled else ["enable"]), *start]


def unit_files(found: dict[str, str]) -> list[str]:
    """Return the files that systemd has read for the unit, and that affect it while it runs."""
    paths = (found.get("FragmentPath", ""), *found.get("DropInPaths", "").split())
    return [path for path in paths if path and not path.endswith(STOP_DROP_IN)]


def drop_ins_on_disk(name: str) -> list[str]:
    """Return the unit's drop-ins that are on the disk."""
    return glob.glob(f"/etc/systemd/system/{name}.service.d/*.conf")


def files_differ(found: dict[str, str], drop_ins: list[str]) -> bool:
    """Return whether a unit file or drop-in was added, removed or changed since the unit started."""
    loaded_files = unit_files(found)
    return (
        not {path for path in drop_ins if not path.endswith(STOP_DROP_IN)} <= set(loaded_files)
        or not all(map(os.path.exists, loaded_files))
        or latest_mtime(loaded_files) > systemd.unit_event_time(found, "InactiveExit")
    )


def with_per_unit_daemon_reload(name: str, found: dict[str, str]) -> dict[str, str]:
    """Return the properties with `NeedDaemonReload` computed for this unit alone.

    After any `enable --no-reload`, newer systemd reports it for all units, even those without a file.
    A change of `STOP_DROP_IN` does not count either.
    """
    if found.get("NeedDaemonReload") == "yes" and (
        STOP_DROP_IN.startswith(f"/{name}.") or systemd.show("init.scope").get("NeedDaemonReload") == "yes"
    ):
        return {**found, "NeedDaemonReload": "yes" if files_differ(found, drop_ins_on_disk(name)) else "no"}
    return found


def needed_restart_or_reload(params: dict[str, Any], found: dict[str, str]) -> str:
    """Return what the unit needs if it runs: restart, reload or nothing."""
    started_at = systemd.unit_event_time(found, "InactiveExit")
    if found.get("NeedDaemonReload") == "yes" or latest_mtime(unit_files(found)) > started_at:
        return "restart"
    can_reload = params["reload"]
    loaded_at = systemd.unit_event_time(found, "StateChange") if can_reload else started_at
    if params["changed"] or latest_mtime(params["reads"]) > loaded_at:
        return "reload" if can_reload else "restart"
    return ""


def runs_another_program(name: str, found: dict[str, str]) -> bool:
    """Return whether the unit's process is not the program that its file names now."""
    words = command.read_unit_command(name).words
    try:
        running = os.readlink(f"/proc/{found.get('MainPID', 0)}/exe").removesuffix(" (deleted)")
    except OSError:
        return False
    return bool(words) and found.get("ActiveState") == "active" and running != os.path.realpath(words[0])


def needs_daemon_reload(found: dict[str, str], drop_ins: list[str]) -> bool:
    """Return whether a daemon-reload is needed. It costs a third of a second, and new units skip it.

    systemd reports this for loaded units, but misses a drop-in in a new directory.
    """
    loaded_drop_ins = found.get("DropInPaths", "").split()
    return (
        found.get("NeedDaemonReload") == "yes"
        or found.get("LoadState") in ("not-found", *systemd.UNLOADABLE)
        or not set(drop_ins) <= set(loaded_drop_ins)
    )


def overrides_packaged_unit(found: dict[str, str], own: str) -> bool:
    """Return whether our unit file overrides a package's that systemd has already loaded.

    That happens when the package enables its unit. systemd misses it, because it checks only the loaded file.
    """
    return found.get("FragmentPath", own) not in ("", own) and os.path.isfile(own)


def apply_unit_actions(params: dict[str, Any], actions: list[str], found: dict[str, str]) -> None:
    """Perform the actions. Only a rolling restart of an active unit is waited for."""
    name = params["name"]
    is_rolling = params["rolling"] and found.get("ActiveState") == "active"
    if is_rolling and params["guard"] and "restart" in actions:
        wait_for_guard(params)
    if actions and needs_daemon_reload(found, drop_ins_on_disk(name)):
        systemd.systemctl("daemon-reload")
    if "start" in actions and found.get("ActiveState") == "failed":
        systemd.systemctl("reset-failed", name)
    for action in actions:
        should_wait = action == "stop" or (action == "restart" and is_rolling)
        # These only change links for the next boot, so the running systemd need not be involved.
        changes_links = action in ("enable", "disable")
        options = ("--root=/",) if changes_links else () if should_wait else ("--no-block",)
        if error := systemd.systemctl(action, *options, name):
            raise Failure(f"{error}\n{systemd.journal(name)}".strip())
        if action == "enable":
            mount_links.update(name)


def restart_in_rollout(params: dict[str, Any], actions: list[str], found: dict[str, str]) -> None:
    """Restart a service in a wave of a rollout: validated, recorded, and waited for if others build on it."""
    name = params["name"]
    health.validate_service_config(name)
    if params["guard"] and found.get("ActiveState") == "active":
        wait_for_guard(params)
    accepted_writes = name == "etcd" and not service_checks.etcd_write_problem()
    read_secrets = name == "kube-apiserver" and health.can_read_secrets(params["rollout"])
    undo.record_unit(name, actions[-1])
    if name == "kubelet":
        kubelet_state.remove_recorded_files()
    apply_unit_actions(params | {"rolling": False}, actions, found)
    if name in health.PROBED:
        health.wait_until_healthy([name], params["rollout"])
        if accepted_writes:
            health.wait_for_etcd_writes()
        if read_secrets:
            health.wait_for_readable_secrets(params["rollout"])
        # A healthy member is not restarted again for another service's failure, and an API server may have
        # written Secrets that its previous keys cannot read.
        if name == "etcd" or changes_encryption():
            undo.discard_undo_log()


def changes_encryption() -> bool:
    """Return whether the rollout has given the API server another encryption configuration."""
    path, files = command.read_unit_command("kube-apiserver").flag(ENCRYPTION), undo.read()["files"]
    unit_text = undo.read_file_if_exists(undo.backup_path(f"{command.UNITS}/kube-apiserver.service"))
    return path in files or (
        unit_text is not None and command.parse(unit_text.decode()).flag(ENCRYPTION) != path
    )


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Compare the unit with the disk, and act."""
    name = params["name"]
    properties = systemd.show(name)
    unit_properties = with_per_unit_daemon_reload(name, properties)
    if overrides_packaged_unit(properties, f"/etc/systemd/system/{name}.service"):
        properties["NeedDaemonReload"] = unit_properties["NeedDaemonReload"] = "yes"
    if params["state"] == "started" and not mount_links.are_current(name):
        properties["UnitFileState"] = "disabled"
    actions = plan_unit_actions(
        params["state"], properties, needed_restart_or_reload(params, unit_properties)
    )
    if params["state"] == "on_demand":
        actions = ["restart"] if runs_another_program(name, properties) else []
    restarts_service = bool({"restart", "reload"} & set(actions)) and health.is_service(name)
    rollout = params.get("rollout") if restarts_service and not check else None
    if rollout and rollout["step"] == "apply":
        with undo.rollout_lock():
            restart_in_rollout(params, actions, properties)
    elif rollout and health.is_working(name, rollout):
        unit_text = undo.read_file_if_exists(f"{command.UNITS}/{name}.service")
        together = health.must_change_on_all_nodes(name, unit_text)
        return {"changed": False, "actions": [], "held": name, "together": together}
    elif rollout:
        # One that is down may depend on a change that is held back, so it is not waited for.
        health.validate_service_config(name)
        apply_unit_actions(params | {"rolling": health.is_serving(name, rollout)}, actions, properties)
    elif not check:
        apply_unit_actions(params, actions, properties)
    diff = {"prepared": "".join(f"{name}: {action}\n" for action in actions)} if actions else {}
    return {"changed": bool(actions), "actions": actions, "diff": diff}
