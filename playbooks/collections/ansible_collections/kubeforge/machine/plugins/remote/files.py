"""Applies all of a role's files and directories in one call."""

from __future__ import annotations

import base64
import contextlib
import grp
import os
import pwd
import re
import shutil
import stat
from collections.abc import Iterator
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    atomic_write,
    health,
    kubelet_state,
    managed_files,
    role_records,
    systemd,
    undo,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

UNIT_FILE = re.compile(r"/systemd/system/([^/]+)\.service(\.d/[^/]+)?$")


class Changes:
    """What was (or in check mode: would be) changed."""

    def __init__(self, *, check: bool, undoable: bool = False) -> None:
        self.check = check
        self.undoable = undoable
        self.written: list[str] = []
        self.attributes: list[str] = []
        self.before: dict[str, str] = {}

    def owner_id(self, name: str) -> int:
        """Return the user's ID, or -1 for a user that does not exist yet, which only check mode allows."""
        try:
            return pwd.getpwnam(name).pw_uid
        except KeyError:
            return self.id_for_missing_name("user", name)

    def group_id(self, name: str) -> int:
        """Return the group's ID, or -1 for a group that does not exist yet, which only check mode allows."""
        try:
            return grp.getgrnam(name).gr_gid
        except KeyError:
            return self.id_for_missing_name("group", name)

    def id_for_missing_name(self, kind: str, name: str) -> int:
        if not self.check:
            raise Failure(f"{kind} {name} does not exist on this machine")
        return -1

    def ensure_attributes(self, path: str, mode: int, owner: str, group: str) -> None:
        """Set the owner and mode of an existing path. A directory may be a symlink to another disk."""
        info = os.stat(path)
        uid, gid = self.owner_id(owner), self.group_id(group)
        if (uid, gid) != (info.st_uid, info.st_gid):
            self.attributes.append(f"{path}: owner {owner}:{group}")
            if not self.check:
                os.chown(path, uid, gid)
        if stat.S_IMODE(info.st_mode) != mode:
            self.attributes.append(f"{path}: mode {stat.S_IMODE(info.st_mode):04o} -> {mode:04o}")
            if not self.check:
                os.chmod(path, mode)

    def ensure_directory(self, path: str, mode: int, owner: str, group: str) -> None:
        """Create a directory and set its owner and mode."""
        if not os.path.isdir(path):
            self.attributes.append(f"{path}/: created")
            if self.check:
                return
            os.makedirs(path, mode=mode)
            os.chmod(path, mode)
        self.ensure_attributes(path, mode, owner, group)

    def ensure_file(self, path: str, content: bytes, mode: int, owner: str, group: str, secret: bool) -> None:
        """Atomically write a file if its content differs. Owner and mode are set before the rename."""
        try:
            with open(path, "rb") as file:
                current_content = file.read()
        except FileNotFoundError:
            current_content = None
        if current_content == content and not os.path.islink(path):
            self.ensure_attributes(path, mode, owner, group)
            return
        self.written.append(path)
        if current_content is not None and not secret:
            self.before[path] = current_content.decode(errors="replace")
        uid, gid = self.owner_id(owner), self.group_id(group)
        if self.check:
            return
        if self.undoable:
            undo.record_file(path, content)
        directory = os.path.dirname(path)
        if not os.path.isdir(directory):
            os.makedirs(directory, mode=0o755)
        atomic_write.write(path, content, mode=mode, owner=(uid, gid))

    def remove(self, path: str) -> None:
        """Remove a file, link or directory tree."""
        if not os.path.lexists(path):
            return
        self.attributes.append(f"{path}: removed")
        if self.check:
            return
        if os.path.isdir(path) and not os.path.islink(path):
            shutil.rmtree(path)
        else:
            if self.undoable and os.path.isfile(path):
                undo.record_file(path, None)
            os.unlink(path)

    def give_back(self, path: str) -> None:
        """Remove a file of ours, or restore the one that it replaced."""
        backup = f"{managed_files.ROOT}/originals{path}"
        if not os.path.isfile(backup):
            if not os.path.isdir(path):
                self.remove(path)
            return
        content, info = undo.read_file_if_exists(backup), os.stat(backup)
        if content is None or content == undo.read_file_if_exists(path):
            return
        self.attributes.append(f"{path}: restored")
        if not self.check:
            if self.undoable:
                undo.record_file(path, content)
            atomic_write.write(
                path, content, mode=stat.S_IMODE(info.st_mode), owner=(info.st_uid, info.st_gid)
            )


def affected_units(params: dict[str, Any]) -> list[str]:
    units = [match[1] for entry in params["files"] if (match := UNIT_FILE.search(entry["dest"]))]
    # Removing a drop-in changes its service too, and any daemon-reload would hide that a restart is due.
    return units + [match[1] for path in params["absent"] if (match := UNIT_FILE.search(path)) and match[2]]


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Apply the files; a rollout holds back those of a service that works, or records how to undo them."""
    units = affected_units(params)
    rollout = params.get("rollout")
    state_files = kubelet_state.outdated_files(params["files"])
    has_assignments = kubelet_state.has_assignments(state_files)
    runtime = kubelet_state.previous_runtime(params["files"])
    kubelet_state.record_runtime("" if check else runtime)
    if check or not rollout or not units or not health.is_service(units[0]):
        changes = Changes(check=check)
        changes.attributes += kubelet_state.describe_removal(state_files, runtime)
        if not (check or has_assignments):
            kubelet_state.remove(state_files)
        return apply_file_changes(params, changes)
    if rollout["step"] == "apply":
        with undo.rollout_lock():
            kubelet_state.record(state_files)
            return apply_file_changes(params, Changes(check=False, undoable=True))
    unit_texts = [
        base64.b64decode(item["content"]) for item in params["files"] if UNIT_FILE.search(item["dest"])
    ]
    if apply_file_changes(params, Changes(check=True))["changed"] and health.is_working(units[0], rollout):
        together = health.must_change_on_all_nodes(units[0], next(iter(unit_texts), None))
        return _repair_unit_files(params, units) | {
            "held": units[0],
            "drain": has_assignments or bool(runtime),
            "together": together,
        }
    kubelet_state.remove(state_files)  # the kubelet is down, so it cannot drain its node
    return apply_file_changes(params, Changes(check=False))


def _repair_unit_files(params: dict[str, Any], units: list[str]) -> dict[str, Any]:
    """Write only the files of units that systemd cannot read: the role enables and starts them next."""
    damaged = {name for name, found in systemd.show_all(units).items() if systemd.has_damaged_files(found)}
    entries = [
        entry
        for entry in params["files"]
        if (match := UNIT_FILE.search(entry["dest"])) and match[1] in damaged
    ]
    only_entries = {"files": entries, "directories": [], "absent": [], "tidy": []}
    return apply_file_changes(only_entries, Changes(check=False))


def apply_file_changes(params: dict[str, Any], changes: Changes) -> dict[str, Any]:
    """Remove, create directories, write files, tidy up, in this order."""
    check = changes.check
    desired_paths = {entry["dest"] for entry in params["files"]}
    with _recorded(params, desired_paths, changes) as unwanted_paths:
        for path in unwanted_paths:
            changes.give_back(path)
        _write_files(params, changes)
    for path in managed_files.find_managed_files(params["tidy"]):
        if path not in desired_paths and not (check and path in unwanted_paths):
            changes.remove(path)
    return {
        "changed": bool(changes.written or changes.attributes),
        "written": changes.written,
        "attributes": changes.attributes,
        "before": changes.before,
    }


@contextlib.contextmanager
def _recorded(params: dict[str, Any], desired_paths: set[str], changes: Changes) -> Iterator[list[str]]:
    """Record a task's files, and yield those that it wrote earlier and that no task wants now."""
    if not params.get("owner"):
        yield []
        return
    (role, task), records = params["owner"], role_records.read()
    earlier_paths, other_tasks = role_records.split_by_task(records, role, task, desired_paths)
    shared_paths = role_records.all_paths((records | {role: other_tasks}).values())
    if not changes.check:
        directories = [entry["path"] for entry in params["directories"]]
        role_records.record_directories(role, directories, [os.path.dirname(path) for path in desired_paths])
        role_records.write(
            role, other_tasks | {task: [*earlier_paths, *desired_paths]}, undoable=changes.undoable
        )
    # A unit that is no longer wanted keeps its file until `prune` has stopped it.
    yield sorted(
        path
        for path in earlier_paths - desired_paths - shared_paths - set(params["absent"])
        if not UNIT_FILE.search(path) or _has_unit(path, desired_paths)
    )
    if not changes.check:
        role_records.write(role, other_tasks | {task: [*desired_paths]}, undoable=changes.undoable)


def _has_unit(path: str, paths: set[str]) -> bool:
    """Return whether the unit to which a file belongs is still configured by one of `paths`."""
    unit, *units = (match[1] for item in (path, *paths) if (match := UNIT_FILE.search(item)))
    return unit in units


def _write_files(params: dict[str, Any], changes: Changes) -> None:
    check = changes.check
    for path in params["absent"]:
        changes.remove(path)
    for entry in params["directories"]:
        mode = int(str(entry.get("mode", "0755")), 8)
        changes.ensure_directory(entry["path"], mode, entry.get("owner", "root"), entry.get("group", "root"))
    for entry in params["files"]:
        content = base64.b64decode(entry["content"])
        mode = int(entry["mode"], 8)
        if entry.get("shared") and not check and os.path.exists(entry["dest"]):
            with open(entry["dest"], "rb") as file:
                existing_content = file.read()
            if existing_content != content:
                managed_files.back_up_original_file(entry["dest"], existing_content)
        changes.ensure_file(entry["dest"], content, mode, entry["owner"], entry["group"], entry["secret"])
