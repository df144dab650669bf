"""Interprets Ansible's connection variables and their aliases as Ansible's plugins do."""

import itertools
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from typing import Any

from kubeforge.config import families
from kubeforge.inventory import model, ssh_options

ALIASES = {
    "ansible_host": ("ansible_host", "ansible_ssh_host"),
    "ansible_port": ("ansible_port", "ansible_ssh_port"),
    "ansible_user": ("ansible_user", "ansible_ssh_user"),
    "ansible_password": ("ansible_password", "ansible_ssh_pass", "ansible_ssh_password"),
    "ansible_ssh_private_key_file": ("ansible_private_key_file", "ansible_ssh_private_key_file"),
    "ansible_become_user": ("ansible_become_user", "ansible_sudo_user"),
    "ansible_become_password": ("ansible_become_password", "ansible_become_pass", "ansible_sudo_pass"),
}
"""The last name that is set wins. Source: ansible-core 2.19, plugins/connection/ssh.py and become/sudo.py."""


def normalize_aliases(variables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the variables with each alias replaced by its canonical name."""
    alias_names = {name for names in ALIASES.values() for name in names}
    result = {key: value for key, value in variables.items() if key not in alias_names}
    for name, names in ALIASES.items():
        values = [variables[name] for name in names if variables.get(name) is not None]
        if values:
            result[name] = values[-1]
    return result


SECRETS = ("ansible_password", "ansible_become_password", "ansible_ssh_private_key_passphrase")


def password_environment(inventory: model.Inventory) -> dict[str, str]:
    """Return the machines' passwords as environment variables, so that no file has to hold them."""
    return {
        secret_env_name(machine, name): str(machine.variables[name])
        for machine in inventory.machines
        for name in SECRETS
        if machine.variables.get(name) is not None
    }


def secret_env_name(machine: model.Machine, variable: str) -> str:
    return f"KUBEFORGE_{variable}_{machine.name}"


def ssh_arguments(machine: model.Machine) -> list[str]:
    """The inventory's own arguments for ssh, in Ansible's order: the first value of an option wins."""
    values = [str(machine.variables.get(name) or "") for name in _ARGUMENT_VARIABLES]
    return [argument for value in values for argument in shlex.split(value)]


_HOST_KEY_ALIAS = re.compile(r"""-o\s*(["']?)HostKeyAlias[=\s]+([\w.:@-]+)\1(?!\S)""", re.IGNORECASE)
_ARGUMENT_VARIABLES = ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args")


def host_key_alias(machine: model.Machine) -> str:
    """Return the name under which the inventory pins the machine's host key, if that is not its address."""
    text = " ".join(str(machine.variables.get(name) or "") for name in _ARGUMENT_VARIABLES)
    match = _HOST_KEY_ALIAS.search(text)
    return match[2] if match else ""


def with_host_key_alias(variables: Mapping[str, Any], alias: str) -> dict[str, Any]:
    """Return another machine's variables with its HostKeyAlias replaced by `alias`, which may be empty."""
    result = dict(variables)
    for name in _ARGUMENT_VARIABLES:
        if result.get(name):
            result[name] = _HOST_KEY_ALIAS.sub("", str(result[name]))
    if re.fullmatch(r"[\w.:@-]+", alias):  # It comes from the shared state, and ends up in ssh's arguments.
        others = result.get("ansible_ssh_extra_args") or ""
        result["ansible_ssh_extra_args"] = f"-o HostKeyAlias={alias} {others}".strip()
    return result


def ssh_command(machine: model.Machine, *first_arguments: str) -> list[str]:
    """Return ssh with the machine's options, without the destination. `first_arguments` take precedence.

    What the inventory does not set is left to ssh's own configuration.
    """
    command = [str(machine.variables.get("ansible_ssh_executable") or "ssh"), *first_arguments]
    if machine.variables.get("ansible_port"):
        command += ["-o", f"Port={machine.ssh_port}"]
    if machine.ssh_key:
        command += ssh_options.identity_file_args(machine.ssh_key)
    return [*command, *ssh_arguments(machine)]


def proxy_command(machine: model.Machine) -> str:
    """Return the command through which the inventory reaches a machine, for a client that is not ssh."""
    for name, value in _proxy_options(ssh_arguments(machine)):
        if value.lower() == "none":
            return ""
        if name == "proxycommand":
            tokens = {"%%": "%", "%h": machine.ssh_host, "%p": str(machine.ssh_port), "%r": machine.ssh_user}
            parts = re.split(r"(%.)", value)
            return "".join(tokens.get(segment, segment) for segment in parts)
        if name == "proxyjump":
            return jump_to_proxy_command(
                value, f"{families.bracket_ipv6(machine.ssh_host)}:{machine.ssh_port}"
            )
    return ""


def jump_to_proxy_command(hops: str, target: str) -> str:
    """Convert a ProxyJump value such as `user@one:2222,two` to a ProxyCommand."""
    *earlier_hops, last_hop = hops.split(",")
    jump_args = ["-J", ",".join(earlier_hops)] if earlier_hops else []
    if ":" in last_hop and not last_hop.startswith("ssh://"):
        last_hop = f"ssh://{last_hop}"  # ssh accepts a port in the destination only in URL form
    return shlex.join(["ssh", *jump_args, "-W", target, last_hop])


def _proxy_options(arguments: list[str]) -> Iterator[tuple[str, str]]:
    """The proxies among ssh's arguments: `-o Name=value`, `-oName value`, `-J hops`."""
    for argument, next_word in itertools.pairwise([*arguments, ""]):
        option = next_word if argument == "-o" else argument[2:] if argument.startswith("-o") else ""
        match = re.match(r"(proxycommand|proxyjump)(?:\s*=\s*|\s+)(.*)", option, re.IGNORECASE)
        if match:
            yield match.group(1).lower(), match.group(2)
        elif argument.startswith("-J"):
            yield "proxyjump", argument[2:] or next_word


def parallel_connections(inventory: model.Inventory) -> int:
    """Return how many machines to query at once.

    Local machines share this computer's CPUs. More queries at once would finish no sooner, and would starve
    the control plane until its components lose their Leases.
    """
    return 2 * (os.cpu_count() or 1) if inventory.settings.provider == "local" else 64
