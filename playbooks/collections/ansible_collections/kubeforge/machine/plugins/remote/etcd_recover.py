"""Turns this etcd member into a cluster of one, with the data that it has.

etcd runs once with `--force-new-cluster`, outside of its unit: left in the unit by an interrupted run, the
flag would expel all other members again at every restart.

Source: https://etcd.io/docs/v3.5/op-guide/configuration/
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
import time
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import command, systemd, undo
from ansible_collections.kubeforge.machine.plugins.remote.etcdctl import etcdctl
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

START = 300
"""Seconds for etcd to replay its log."""


def is_only_member() -> bool:
    """Return whether etcd here serves reads as the only member."""
    try:
        etcdctl("get", "health", "--command-timeout=2s")
        return len(json.loads(etcdctl("member", "list", "--write-out=json"))["members"]) == 1
    except Failure:
        return False


def back_up_data_directory(data: str) -> str:
    """Copy the stopped member's data, which the recovery rewrites; return where it is."""
    partial_path, backup = (
        f"{data}/member.partial",
        f"{data}/member.before-recovery-{time.strftime('%Y%m%d-%H%M%S')}",
    )
    shutil.rmtree(partial_path, ignore_errors=True)
    try:
        shutil.copytree(f"{data}/member", partial_path)
    except OSError as error:
        shutil.rmtree(partial_path, ignore_errors=True)
        raise Failure(f"etcd's data cannot be copied within {data}, and is unchanged: {error}") from error
    os.rename(partial_path, backup)
    return backup


def force_new_cluster(etcd: command.Command) -> None:
    """Run etcd until it has removed the other members. `timeout` stops it even if this process is killed."""
    argv = ["timeout", str(START), *etcd.words, "--force-new-cluster"]
    with (
        tempfile.TemporaryFile("w+", errors="replace") as log,
        subprocess.Popen(argv, stdout=log, stderr=log, **etcd.options()) as process,
    ):
        try:
            while not is_only_member():
                if process.poll() is not None:
                    log.seek(0)
                    lines = log.read().splitlines()[-15:] or [f"exit code {process.returncode}"]
                    raise Failure("\n".join([f"etcd does not start on its own data: {lines[-1]}", *lines]))
                time.sleep(0.5)
        finally:
            process.terminate()


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Recover, unless that is done already; the unit is left stopped."""
    with undo.rollout_lock():
        if is_only_member():
            return {"changed": False}
        if check:
            return {"changed": True}
        if failure := systemd.systemctl("stop", "etcd"):
            raise Failure(failure)
        backup = back_up_data_directory(params["data"])
        force_new_cluster(command.read_unit_command("etcd"))
    return {"changed": True, "kept": backup}
