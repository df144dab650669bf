"""Applies all of a role's files and directories in one call."""

from __future__ import annotations

import base64
import grp
import os
import pwd
import re
import shutil
import stat
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    atomic_write,
    health,
    kubelet_state,
    managed_files,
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

    # Names from earlier releases.
    attribute = ensure_attributes
    directory = ensure_directory
    file = ensure_file
    unknown = id_for_missing_name


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Apply the files; a rollout holds back those of a service that works, or records how to undo them."""
    units = [match[1] for entry in params["files"] if (match := UNIT_FILE.search(entry["dest"]))]
    rollout = params.get("rollout")
    state_files = kubelet_state.outdated_files(params["files"])
    needs_drain = kubelet_state.has_assignments(state_files)
    if check or not rollout or not units or not health.is_service(units[0]):
        changes = Changes(check=check)
        changes.attributes += kubelet_state.describe_removal(state_files)
        if not (check or needs_drain):
            kubelet_state.remove(state_files)
        return apply_file_changes(params, changes)
    if rollout["step"] == "apply":
        with undo.rollout_lock():
            kubelet_state.record(state_files)
            return apply_file_changes(params, Changes(check=False, undoable=True))
    if apply_file_changes(params, Changes(check=True))["changed"] and health.is_working(units[0], rollout):
        return {"changed": False, "written": [], "attributes": [], "held": units[0], "drain": needs_drain}
    kubelet_state.remove(state_files)  # the kubelet is down, so it cannot drain its node
    return apply_file_changes(params, Changes(check=False))


def apply_file_changes(params: dict[str, Any], changes: Changes) -> dict[str, Any]:
    """Remove, create directories, write files, tidy up, in this order."""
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
    desired_paths = {entry["dest"] for entry in params["files"]}
    for path in managed_files.find_managed_files(params["tidy"]):
        if path not in desired_paths:
            changes.remove(path)
    return {
        "changed": bool(changes.written or changes.attributes),
        "written": changes.written,
        "attributes": changes.attributes,
        "before": changes.before,
    }


# Names from earlier releases.
apply = apply_file_changes
