"""Reads the connection settings of the user's ansible.cfg and environment, as defaults for host variables.

Source: ansible-core 2.19, config/manager.py (the search order) and plugins/connection/ssh.py (the names).
"""

import configparser
import os
import re
import shlex
import stat
from pathlib import Path
from typing import Any

import msgspec

from kubeforge.paths import expand_home

_SETTINGS = (
    ("ansible_user", "defaults", "remote_user", "ANSIBLE_REMOTE_USER"),
    ("ansible_port", "defaults", "remote_port", "ANSIBLE_REMOTE_PORT"),
    ("ansible_ssh_private_key_file", "defaults", "private_key_file", "ANSIBLE_PRIVATE_KEY_FILE"),
    ("ansible_ssh_args", "ssh_connection", "ssh_args", "ANSIBLE_SSH_ARGS"),
    ("ansible_ssh_common_args", "ssh_connection", "ssh_common_args", "ANSIBLE_SSH_COMMON_ARGS"),
    ("ansible_ssh_extra_args", "ssh_connection", "ssh_extra_args", "ANSIBLE_SSH_EXTRA_ARGS"),
    ("ansible_ssh_executable", "ssh_connection", "ssh_executable", "ANSIBLE_SSH_EXECUTABLE"),
    ("ansible_ssh_timeout", "defaults", "timeout", "ANSIBLE_TIMEOUT"),
    ("ansible_ssh_timeout", "ssh_connection", "timeout", "ANSIBLE_SSH_TIMEOUT"),
)
"""The host variable, section, key and environment variable of each setting that is honored."""
_IGNORED = (
    ("defaults", "host_key_checking", "true yes on 1", "host keys are always checked"),
    ("ssh_connection", "host_key_checking", "true yes on 1", "host keys are always checked"),
    ("defaults", "transport", "ssh smart", "set ansible_connection in the inventory"),
    ("defaults", "ask_pass", "false no off 0", "set ansible_password in the inventory"),
    ("defaults", "connection_password_file", "", "set ansible_password in the inventory"),
    ("defaults", "become_password_file", "", "set ansible_become_password in the inventory"),
    ("privilege_escalation", "become_ask_pass", "false no off 0", "use -K or ansible_become_password"),
    ("privilege_escalation", "become_method", "sudo", "only sudo is supported"),
    ("ssh_connection", "pkcs11_provider", "", "set PKCS11Provider in ~/.ssh/config"),
)
"""The section, key, values that need no warning, and advice of each setting that has no effect."""
_OWN_OPTIONS = re.compile(
    r"-o\s*(StrictHostKeyChecking[=\s]+(no|off|false)|UserKnownHostsFile[=\s]+(/dev/null|none)$"
    r"|ConnectionAttempts|Control(Master|Path|Persist))",
    re.IGNORECASE,
)
"""These have no effect. kubespray's ansible.cfg checks no host keys, and tries a dead machine 100 times."""


class ConnectionDefaults(msgspec.Struct, frozen=True):
    """Default host variables, and the settings that have no effect with advice."""

    variables: dict[str, str] = {}
    ignored: dict[str, str] = {}

    def apply(self, host_variables: dict[str, Any]) -> None:
        """Add the defaults to a host's variables."""
        for name, value in self.variables.items():
            if name != "ansible_ssh_args":
                host_variables.setdefault(name, value)
        # As ansible_ssh_args, these would replace our own options for host keys and shared connections.
        if (first := self.variables.get("ansible_ssh_args")) and "ansible_ssh_args" not in host_variables:
            rest = host_variables.get("ansible_ssh_common_args") or ""
            host_variables["ansible_ssh_common_args"] = f"{first} {rest}".strip()


def _find_file() -> Path | None:
    candidates = []
    if named := os.environ.get("ANSIBLE_CONFIG"):
        path = expand_home(named)
        candidates.append(path / "ansible.cfg" if path.is_dir() else path)
    if not Path().stat().st_mode & stat.S_IWOTH:  # Another user could choose the program that we run.
        candidates.append(Path("ansible.cfg"))
    candidates += [Path("~/.ansible.cfg").expanduser(), Path("/etc/ansible/ansible.cfg")]
    return next((path for path in candidates if os.access(path, os.R_OK)), None)


def read() -> ConnectionDefaults:
    """Read the file that Ansible would use. Environment variables take precedence over it."""
    config = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=(";",))
    file, ignored = None, {}
    try:
        if file := _find_file():
            config.read(file, encoding="utf-8")
    except (OSError, configparser.Error, UnicodeDecodeError) as error:
        ignored[f"the SSH settings in {file or 'ansible.cfg'}"] = str(error).splitlines()[0]
        config = configparser.ConfigParser()
    variables = {}
    for name, section, key, _ in _SETTINGS:
        if value := _unquote(config.get(section, key, fallback="")):
            if file and key == "private_key_file":
                value = str(file.absolute().parent / os.path.expanduser(os.path.expandvars(value)))
            variables[name] = value
    variables |= {name: os.environ[source] for name, _, _, source in _SETTINGS if os.environ.get(source)}
    for name in [name for name in variables if name.endswith("_args")]:
        variables[name] = _without_own_options(variables[name])
    for section, key, harmless_values, advice in _IGNORED:
        value = os.environ.get(f"ANSIBLE_{key.upper()}") or _unquote(config.get(section, key, fallback=""))
        if value and value.lower() not in harmless_values.split():
            ignored[f"{key} in Ansible's configuration"] = advice
    return ConnectionDefaults(variables, ignored)


def _without_own_options(text: str) -> str:
    try:
        words = iter(shlex.split(text))
    except ValueError:
        return text  # The inventory's validation reports unbalanced quotes.
    options = [[word, next(words, "")] if word == "-o" else [word] for word in words]
    kept = [option for option in options if not _OWN_OPTIONS.match("".join(option))]
    return shlex.join(word for option in kept for word in option)


def _unquote(value: str) -> str:
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "\"'" else value
