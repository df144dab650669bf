"""Creates system users for services."""

from __future__ import annotations

import grp
import pwd
import subprocess
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import ownership
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


def list_group_members(group: str) -> list[str]:
    """Return the group's members, none for a group that is not there."""
    try:
        return grp.getgrnam(group).gr_mem
    except KeyError:
        return []


def exists(user: str) -> bool:
    """Return whether the user exists."""
    try:
        pwd.getpwnam(user)
    except KeyError:
        return False
    return True


def group_exists(group: str) -> bool:
    """Return whether the group exists."""
    try:
        grp.getgrnam(group)
    except KeyError:
        return False
    return True


def has_leftover_group(user: str) -> bool:
    """Return whether a deleted user's group remains. SUSE's `userdel` keeps it."""
    return group_exists(user) and not exists(user) and not list_group_members(user)


def run_passwd_command(*command: str) -> None:
    """Run a command of the package passwd."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise Failure(f"{command[0]} {command[-1]}: {result.stderr.strip()}")


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Create the group and missing users, and add existing users to the group."""
    group, names = params["group"], params["names"]
    commands: list[tuple[str, ...]] = []
    if names and not group_exists(group):
        commands.append(("groupadd", "--system", group))
    group_members = list_group_members(group)
    for name in names:
        if not exists(name):
            own_group = f"--gid={name}" if group_exists(name) else "--user-group"
            options = ("--system", own_group, "--no-create-home", f"--home-dir={ownership.HOME}")
            commands.append(("useradd", *options, "--shell=/usr/sbin/nologin", f"--groups={group}", name))
        elif name not in group_members:
            if not check:
                ownership.record_existing_user(name)
            commands.append(("usermod", "--append", f"--groups={group}", name))
    if not check:
        for command in commands:
            run_passwd_command(*command)
    created_names = [command[-1] for command in commands]
    diff = {"prepared": "".join(f"user {name}: created\n" for name in created_names)} if created_names else {}
    return {"changed": bool(commands), "created": created_names, "diff": diff}
