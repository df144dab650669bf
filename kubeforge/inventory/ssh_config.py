"""Asks OpenSSH what its configuration says about a machine, so that only ssh ever parses it.

The inventory needs the user, to know whether to use sudo, and the host name behind an alias.
"""

import ipaddress
import os
import pwd
import re
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from kubeforge.inventory import connection, model
from kubeforge.paths import expand_home

_SYSTEM_DIRECTORY = Path("/etc/ssh")
_QUERY_SECONDS = 30.0
"""`Match exec` may run any command."""
Query = Callable[[tuple[str, ...], str], dict[str, str]]
"""`query`, or a cache of it. Several of the functions here need the same answer."""


def query(command: Sequence[str], host: str) -> dict[str, str]:
    """Return the settings that `command` would use for `host`, or none if ssh fails. Nothing is connected."""
    return query_with_files(command, host)[0]


def query_with_files(command: Sequence[str], host: str) -> tuple[dict[str, str], list[Path]]:
    """Return what `query` does, and the configuration files that ssh has read."""
    try:
        result = subprocess.run(
            [command[0], "-G", "-v", *command[1:], "--", host],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_QUERY_SECONDS,
            check=True,
        )
    except OSError, ValueError, subprocess.SubprocessError:
        return {}, []  # The login reports the cause.
    settings: dict[str, str] = {}
    for line in result.stdout.splitlines():
        name, _, value = line.partition(" ")
        settings[name] = f"{settings[name]}\n{value}" if name in settings else value
    files = re.findall(r"^debug1: Reading configuration data (.+?)\r?$", result.stderr, re.MULTILINE)
    return settings, [Path(file) for file in files]


def _command(machine: model.Machine) -> tuple[str, ...]:
    return tuple(connection.ssh_command(machine))


def _account() -> tuple[str, Path]:
    """Return this user's name and ssh configuration file. ssh ignores $HOME."""
    try:
        entry = pwd.getpwuid(os.getuid())
    except KeyError:
        return "", Path(os.devnull)
    return entry.pw_name, Path(entry.pw_dir, ".ssh/config")


def user_file() -> Path:
    return _account()[1]


def may_set(machine: model.Machine, *keywords: str) -> bool:
    """Return whether ssh's configuration may have one of these keywords, which saves most queries."""
    try:
        arguments = connection.ssh_command(machine)
    except ValueError, RuntimeError:
        return False  # `validate_text` reports unbalanced quotes, and the login an unknown ~user.
    words = "|".join(keywords)
    if machine.variables.get("ansible_ssh_executable") or any(
        re.match(rf"-[Flp]|(-o)?(?i:{words})\b", argument) for argument in arguments
    ):
        return True
    system_files = [_SYSTEM_DIRECTORY / "ssh_config", *_SYSTEM_DIRECTORY.glob("ssh_config.d/*")]
    pattern = rf"^\s*({words}|include(?!\s+{_SYSTEM_DIRECTORY}/ssh_config\.d/))\b"
    for file in (_account()[1], *system_files):
        try:
            if re.search(pattern, file.read_text(errors="replace"), re.IGNORECASE | re.MULTILINE):
                return True
        except OSError:
            continue
    return False


def configured_user(machine: model.Machine, ask: Query = query) -> str:
    """Return the user that ssh's configuration names for the machine, if any."""
    if not may_set(machine, "user"):
        return ""
    command = _command(machine)
    user = ask(command, machine.ssh_host).get("user", "")
    own_name, file = _account()
    if user != own_name or user == "root":
        return user
    # This is also ssh's default, whereas ours is root. So ask again with root as the default.
    for argument, following in zip(command, [*command[1:], ""], strict=True):
        if argument.startswith("-F"):
            file = expand_home(argument[2:] or following).absolute()
    with tempfile.NamedTemporaryFile("w", prefix="kubeforge-") as wrapper:
        wrapper.write(f'Include "{file}"\nUser root\n')
        wrapper.flush()
        return query([*command, "-F", wrapper.name], machine.ssh_host).get("user", user)


def resolve_alias(
    name: str, variables: dict[str, Any], resolve: Callable[[str], str], ask: Query = query
) -> str:
    """Return the host name that ssh connects to for the inventory's host `name`.

    If ssh has settings for `name` and `variables` has no ansible_host, this sets it, so that they apply.
    """
    machine = model.Machine(name=name, address=name, groups=(), variables=variables)
    if not variables.get("ansible_host") and _has_own_settings(machine, ask):
        if variables.get("kubeforge_address") and not _can_reach_by_name(machine, resolve, ask):
            return name
        variables["ansible_host"] = name
    host = machine.ssh_host
    if _is_address(host) or not may_set(machine, "hostname"):
        return host
    return ask(_command(machine), host).get("hostname", host)


def configured_login(machine: model.Machine, ask: Query = query) -> dict[str, Any]:
    """Return the user and port that the inventory leaves to ssh's configuration, as host variables."""
    variables: dict[str, Any] = {}
    user = "" if machine.variables.get("ansible_user") else configured_user(machine, ask)
    if user not in ("", "root"):
        variables["ansible_user"] = user
    if not machine.variables.get("ansible_port") and may_set(machine, "port"):
        port = int(ask(_command(machine), machine.ssh_host).get("port", "22"))
        if port != 22:
            variables["ansible_port"] = port
    return variables


def _has_own_settings(machine: model.Machine, ask: Query) -> bool:
    """Return whether a block applies to the machine's name. Otherwise it is reached by its address."""
    if not may_set(machine, r"host(?!\s+\*\s*$)", "match", "hostname"):
        return False
    command = _command(machine)
    own, general = ask(command, machine.name), ask(command, "kubeforge.invalid")
    if own.get("hostname", machine.name).lower() != machine.name.lower():
        return True
    ignored = ("host", "hostname", "controlpath", "userknownhostsfile")  # These may contain the name.
    return any(own.get(key) != general.get(key) for key in own.keys() - ignored)


def _can_reach_by_name(machine: model.Machine, resolve: Callable[[str], str], ask: Query) -> bool:
    """Return whether ssh or its proxy may find the name. A pattern can match one that resolves nowhere."""
    settings = ask(_command(machine), machine.name)
    has_host_name = settings.get("hostname", machine.name).lower() != machine.name.lower()
    if has_host_name or "proxyjump" in settings or "proxycommand" in settings:
        return True
    try:
        resolve(machine.name)
    except OSError, UnicodeError:
        return False
    return True


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
