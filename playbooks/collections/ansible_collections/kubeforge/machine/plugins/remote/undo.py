"""The undo log of a rollout on this machine: the files it has replaced and the units it has restarted.

Everything is recorded before it is done, so the log is complete wherever a run stops. It is kept in /run:
it holds old keys, and after a reboot the services run with what is on disk anyway.
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import releases

ROOT = "/run/kubeforge-rollout"


@contextmanager
def rollout_lock() -> Iterator[None]:
    """Take the rollout lock. A killed run's step may still hold it after its SSH connection closed."""
    with open(f"{ROOT}.lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def mark_start() -> None:
    with open(f"{ROOT}.started", "w"):
        pass


def has_rebooted_since_start() -> bool:
    return not os.path.exists(f"{ROOT}.started")


def read() -> dict[str, Any]:
    """Return `files` (the digest of what was written, by path), `units` (the action, by name) and whether the
    machine is `healthy`, which only the admin host decides, after its checks."""
    try:
        with open(f"{ROOT}/log.json") as file:
            return dict(json.load(file))
    except FileNotFoundError:
        return {"files": {}, "units": {}, "healthy": False}


def write(log: dict[str, Any]) -> None:
    os.makedirs(ROOT, mode=0o700, exist_ok=True)
    with open(f"{ROOT}/log.new", "w") as file:
        json.dump(log, file)
    os.replace(f"{ROOT}/log.new", f"{ROOT}/log.json")


def discard_undo_log() -> None:
    """Make the changes final."""
    with suppress(FileNotFoundError):
        os.unlink(f"{ROOT}/log.json")  # first: a log without its copies would delete the files
    shutil.rmtree(ROOT, ignore_errors=True)


def read_file_if_exists(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def backup_path(path: str) -> str:
    """Return where the previous version of a file is kept."""
    return f"{ROOT}/files{path}"


def _digest(content: bytes | None) -> str:
    return "" if content is None else hashlib.sha256(content).hexdigest()


def _copy_file(source: str, target: str) -> None:
    """Copy a file with its modification time, so that an unrestarted service does not look outdated."""
    source_stat = os.stat(source)
    releases.copy_file(source, target)
    os.utime(target, ns=(source_stat.st_atime_ns, source_stat.st_mtime_ns))


def record_file(path: str, content: bytes | None) -> None:
    """Keep a file that is about to get `content`; None removes it."""
    log = read()
    if path not in log["files"] and os.path.isfile(path):
        os.makedirs(ROOT, mode=0o700, exist_ok=True)
        _copy_file(path, backup_path(path))
    log["files"][path] = _digest(content)
    write(log)


def record_unit(name: str, action: str) -> None:
    """Note that a unit is about to be restarted or reloaded."""
    log = read()
    log["units"][name] = action
    write(log)


def restore_files() -> list[str]:
    """Put the previous files back and return their paths. Files that were changed since then stay."""
    paths = [path for path, digest in read()["files"].items() if _digest(read_file_if_exists(path)) == digest]
    for path in paths:
        if os.path.exists(backup_path(path)):
            _copy_file(backup_path(path), path)
        elif os.path.exists(path):
            os.unlink(path)
    return paths
