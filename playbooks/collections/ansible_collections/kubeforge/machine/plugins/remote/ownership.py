"""Tells KubeForge's users and directories from those of other software with the same names."""

from __future__ import annotations

import contextlib
import os
import pwd

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, command, managed_files

DIRECTORIES = {"gateway": "/var/lib/gateway", "log-shipper": "/var/log/log-shipper"}
"""By unit, the directories with common names. Their services delete what they do not know there."""
HOME = "/nonexistent"
"""The home directory of our users, but also of many system users of other software."""


def directory_of(unit: str) -> str:
    """Return a unit's directory, which has another name if the usual one was taken at its installation."""
    usual = DIRECTORIES[unit]
    other = f"{os.path.dirname(usual)}/kubeforge-{unit}"
    for path in managed_files.find_managed_files([f"{command.UNITS}/{unit}.service"]):
        with open(path, encoding="utf-8", errors="replace") as file:
            return other if other in file.read() else usual
    return other if os.path.lexists(usual) else usual


def own_paths(paths: list[str]) -> list[str]:
    """Return the paths, with the directories that our services really have in place of the usual ones."""
    actual = {usual: directory_of(unit) for unit, usual in DIRECTORIES.items() if usual in paths}
    return [actual.get(path, path) for path in paths]


def _marker(user: str) -> str:
    return f"{managed_files.ROOT}/existing-users/{user}"


def record_existing_user(name: str) -> None:
    """Record that a user was there before, before it joins our group."""
    os.makedirs(os.path.dirname(_marker(name)), mode=0o755, exist_ok=True)
    atomic_write.write(_marker(name), b"", mode=0o644)


def forget_existing_user(name: str) -> None:
    with contextlib.suppress(OSError):  # It is not recorded, or other users still are.
        os.unlink(_marker(name))
        os.rmdir(os.path.dirname(_marker(name)))


def existed_before(name: str) -> bool:
    return os.path.exists(_marker(name))


def is_our_user(user: pwd.struct_passwd, group_members: list[str]) -> bool:
    """Return whether KubeForge created a user. It adds each user that it creates or uses to its group."""
    return user.pw_name in group_members and user.pw_dir == HOME and not existed_before(user.pw_name)
