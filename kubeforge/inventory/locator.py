"""Finds each listed machine: this computer, or a host that ansible.cfg and ssh's configuration describe."""

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors, fan_out
from kubeforge.inventory import ansible_config, machine_addresses, members, model, ssh_config, this_computer
from kubeforge.state import local as states

CREATED_MACHINES_NEED_SSH = "machines that KubeForge creates are reached with ssh; remove this variable"
_PARALLEL_LOOKUPS = 16
Resolve = Callable[[str], str]
_Problem = tuple[tuple[str, ...], str]


class Locator:
    """Locates the machines of one inventory, and passes errors to `report`."""

    def __init__(self, report: machine_addresses.Report) -> None:
        self._report = report
        self._admin_host_name = ""
        self.defaults: ansible_config.ConnectionDefaults | None = None
        """The settings of ansible.cfg. A file that is only converted takes nothing from this computer."""
        self.are_machines_created = False
        """Whether a provider creates the listed hosts, with KubeForge's own user and key."""
        self.state: states.ClusterState | None = None
        """The cluster's state, which has the address that a local machine was installed with."""

    def locate(
        self, machines: Sequence[model.Machine], host_keys: Callable[[str], tuple[str, ...]], resolve: Resolve
    ) -> tuple[model.Machine, ...]:
        """Return the machines with their addresses and complete connection variables.

        The lookups run in parallel, because each may start ssh or wait for DNS.
        """
        ask = functools.cache(ssh_config.query)
        remote_machines = [machine for machine in machines if self.defaults and not machine.is_admin_host]
        lookups = fan_out.outcomes(
            lambda machine: _locate_remote(machine, host_keys(machine.name), resolve, ask),
            remote_machines,
            expected=Exception,
            limit=_PARALLEL_LOOKUPS,
            read_only=True,
        )
        results = {lookup.item.name: lookup.result() for lookup in lookups}
        located_machines = []
        for machine in machines:
            if machine.name in results:
                located, problems = results[machine.name]
                for problem in problems:
                    self._report(*problem)
            else:
                located = self._locate_without_ssh(machine, host_keys(machine.name), resolve)
            located_machines.append(located)
        return tuple(located_machines)

    def _locate_without_ssh(
        self, machine: model.Machine, host_keys: tuple[str, ...], resolve: Resolve
    ) -> model.Machine:
        name, variables = machine.name, dict(machine.variables)
        if machine.is_admin_host and self.are_machines_created:
            self._report((*host_keys, "ansible_connection"), CREATED_MACHINES_NEED_SSH)
        if self.defaults is None:
            first, second = machine_addresses.choose_addresses(
                self._report, name, variables, host_keys, resolve
            )
        else:
            first, second = self._locate_admin_host(name, variables, host_keys, resolve)
        return msgspec.structs.replace(machine, address=first, second=second, variables=variables)

    def _locate_admin_host(
        self, name: str, variables: dict[str, Any], host_keys: tuple[str, ...], resolve: Resolve
    ) -> tuple[str, str]:
        """Return the addresses of a machine with a local connection, which must really be this computer."""
        keys = (*host_keys, "ansible_connection")
        if self._admin_host_name:
            self._report(keys, f"only one machine can be local, and {self._admin_host_name} already is")
        self._admin_host_name = self._admin_host_name or name
        try:
            own_addresses = this_computer.addresses()
        except OSError as error:
            self._report(keys, f"this computer cannot be a machine of the cluster: {error}")
            return "", ""
        if not own_addresses:
            self._report(keys, "this computer has no network address except loopback; give it one")
            return "", ""
        variables["ansible_user"] = this_computer.user()
        if this_computer.is_loopback(str(variables.get("ansible_host") or "localhost")):
            variables["ansible_host"] = _installed_address(self.state, name) or own_addresses[0]
        addresses = machine_addresses.choose_addresses(self._report, name, variables, host_keys, resolve)
        if addresses[0] and addresses[0] not in own_addresses:
            # A copy of the inventory must not install or reset another administrator's computer.
            self._report(keys, _describe_other_computer(name, addresses[0]))
        return addresses


def _locate_remote(
    machine: model.Machine, host_keys: tuple[str, ...], resolve: Resolve, ask: ssh_config.Query
) -> tuple[model.Machine, list[_Problem]]:
    problems: list[_Problem] = []
    variables = dict(machine.variables)
    hostname = ssh_config.resolve_alias(machine.name, variables, resolve, ask)
    first, second = machine_addresses.choose_addresses(
        lambda keys, text: problems.append((keys, text)),
        machine.name,
        variables,
        host_keys,
        lambda alias: resolve(hostname),
    )
    located = msgspec.structs.replace(machine, address=first, second=second, variables=variables)
    login = ssh_config.configured_login(located, ask)
    return msgspec.structs.replace(located, variables=variables | login), problems


def _installed_address(state: states.ClusterState | None, name: str) -> str:
    with contextlib.suppress(errors.StateError, OSError):  # `state pull` must be able to repair the record.
        if state and (member := members.read(state).get(name)):
            return member.address
    return ""


def _describe_other_computer(name: str, address: str) -> str:
    return (
        f"{name} is local, but this computer does not have its address {address}; run KubeForge on {name}, "
        "remove ansible_connection to connect with ssh, or set ansible_host if the address has changed"
    )


def reject_other_computer(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Check the local machine against a state that was fetched after the inventory was loaded.

    Raises: errors.ConfigError.
    """
    for machine in inventory.machines:
        address = _installed_address(state, machine.name) if machine.is_admin_host else ""
        if address and address not in this_computer.addresses():
            raise errors.ConfigError([_describe_other_computer(machine.name, address)])


def endangered_files(inventory: model.Inventory, sources: model.Sources) -> Iterator[tuple[str, str]]:
    """Yield the local machine's name and an error for each of the user's files that `down` would delete."""
    machine = next((machine for machine in inventory.machines if machine.is_admin_host), None)
    if machine is None:
        return
    paths = [("the inventory", Path(path)) for path in sources.paths]
    paths += [("the state", states.ClusterState.for_inventory(inventory.path, inventory.settings.name).root)]
    paths += [("KubeForge itself", Path(path)) for path in (sys.prefix, __file__)]
    paths += [("an SSH key", other.ssh_key) for other in inventory.machines if other.ssh_key]
    for what, path in paths:
        if directory := this_computer.endangered_directory(path):
            reason = f"{what} is in {directory}, which `up` overwrites and `down` deletes on this computer"
            yield machine.name, f"{reason}; move it, for example to /srv/kubeforge"
