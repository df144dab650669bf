"""Begins, finishes, commits or reverts this machine's part of a rollout."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import etcdctl, health, kubelet_state, systemd, undo
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def revert(rollout: dict[str, Any] | None) -> bool:
    """Restore the previous files and restart what has read the new ones; return whether there were any."""
    units, paths = undo.read()["units"], undo.restore_files()
    if paths:
        systemd.systemctl("daemon-reload")
    for name, action in units.items():
        if name == "kubelet":
            kubelet_state.remove_recorded_files()
        systemd.systemctl("reset-failed", name)
        verb = "reload-or-restart" if action == "reload" else "restart"
        if error := systemd.systemctl(verb, "--no-block", name):
            raise Failure(error)
    undo.discard_undo_log()
    if rollout:
        health.wait_until_healthy(list(units), rollout)
    return bool(paths or units)


def stop(units: list[str], commands: list[list[str]]) -> bool:
    """Stop the units of features that are to be removed, so that a revert starts them again.

    `commands` remove what would keep doing their work, such as kube-proxy's rules.
    """
    running = [name for name in units if systemd.show(name).get("ActiveState") in systemd.RUNNING]
    for name in running:
        undo.record_unit(name, "stop")
        if error := systemd.systemctl("stop", name, timeout=180):
            raise Failure(error)
    for words in commands:
        result = subprocess.run(words, capture_output=True, text=True, check=False, timeout=300)
        if result.returncode:
            raise Failure(f"{' '.join(words)} failed: {(result.stderr or result.stdout).strip()[-400:]}")
    return bool(running)


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Do the operation; check mode does nothing."""
    if check:
        return {"changed": False}
    with undo.rollout_lock():
        log = undo.read()
        if params["operation"] == "finish":
            # etcd reloads its certificates without a restart.
            reloaded_units = ["etcd"] if f"{etcdctl.PKI}/server.crt" in log["files"] else []
            health.wait_until_healthy([*log["units"], *reloaded_units], params["rollout"], health.STABLE)
            return {"changed": False}
        if params["operation"] == "stop":
            return {"changed": stop(params["units"], params["commands"])}
        if params["operation"] == "commit":
            # The copies stay until the next run, because a failure that shows late is still reverted.
            undo.write(log | {"healthy": True})
            return {"changed": False}
        if params["operation"] == "revert":
            if params["rollout"] and undo.has_rebooted_since_start():
                raise Failure(
                    "the machine has rebooted during the rollout and lost the copies of its previous files; "
                    "correct the inventory, and run kubeforge up again"
                )
            return {"changed": revert(params["rollout"])}
        undo.mark_start()
        if params["operation"] == "resume":
            return {"changed": False}
        if log["healthy"]:
            undo.discard_undo_log()
            return {"changed": False}
        # A run was interrupted here. If the old configuration fails too, this run may be what repairs it.
        with suppress(Failure):
            revert(params["rollout"])
        return {"changed": bool(log["files"] or log["units"])}
