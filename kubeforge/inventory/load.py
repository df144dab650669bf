"""Loads and validates an inventory as a `model.Inventory`, reporting all errors at once.

Kubespray's group and variable names are accepted. Hosts in unrelated groups are ignored.
"""

import functools
import ipaddress
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import backups, network_plugins, schema
from kubeforge.inventory import (
    ansible_config,
    clouds,
    former_names,
    hybrid,
    local_pools,
    locator,
    machine_reader,
    members,
    model,
    plugin_values,
    pool_sizes,
    settings_reader,
    source_locations,
    validate,
    validate_provisioned,
    validate_text,
)
from kubeforge.inventory.importers import tracking
from kubeforge.inventory.reader import Reader, open_reader
from kubeforge.state import local as states

_HINT = "correct the inventory; nothing was changed"


def resolve_hostname(name: str, version: int) -> str:
    """Resolve a host name, preferring the given IP family.

    Raises: OSError.
    """
    addresses = [str(info[4][0]) for info in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)]
    return min(addresses, key=lambda address: ipaddress.ip_address(address).version != version)


def load(
    source: Path | model.Sources, *, resolve: machine_reader.Resolve | None = None, strict: bool = True
) -> model.Inventory:
    """Read and validate an inventory.

    Without `strict`, the errors of `validate_text` are returned in `invalid_values` instead of raised.

    Raises: errors.ConfigError with every error found.
    """
    sources = source if isinstance(source, model.Sources) else model.Sources(paths=(str(source),))
    reader = open_reader(sources)
    inventory = _build_inventory(reader, sources, resolve)
    if reader.problems:
        raise errors.ConfigError(
            list(dict.fromkeys((*reader.problems, *(inventory.invalid_values if strict else ())))),
            hint=reader.hint or _HINT,
        )
    if strict:
        reject_invalid_values(inventory)
    return inventory


def reject_invalid_values(inventory: model.Inventory) -> None:
    """Raise errors.ConfigError if an inventory that was loaded without `strict` cannot be applied."""
    if inventory.invalid_values:
        raise errors.ConfigError(inventory.invalid_values, hint=_HINT)


def load_with_problems(path: Path) -> tuple[model.Inventory, list[str]]:
    """Read an inventory even if it is invalid, and return it with its errors."""
    sources = model.Sources(paths=(str(path),))
    reader = open_reader(sources)
    return _build_inventory(reader, sources, None), list(dict.fromkeys(reader.problems))


def _build_inventory(
    reader: Reader, sources: model.Sources, resolve_host: machine_reader.Resolve | None
) -> model.Inventory:
    path = _state_anchor_path(sources.paths[0])
    reader.become_password = sources.become_password
    settings, raw = settings_reader.decode_settings(reader)
    resolve_host = resolve_host or functools.partial(
        resolve_hostname, version=settings.pod_cidr.first.version
    )
    reader.locator.are_machines_created = settings.provider in ("local", "libvirt")
    if not reader.locator.are_machines_created:
        reader.locator.defaults = ansible_config.read()
        reader.locator.state = states.ClusterState.for_inventory(path, settings.name)
    counts = {pool.name: pool.count for pool in pool_sizes.provider_pools(settings)}
    if clouds.is_cloud_provider(settings):
        inventory = _cloud_inventory(reader, path, settings, raw, resolve_host)
    else:
        machines = machine_reader.build_machines(reader, resolve_host)
        inventory = model.Inventory(
            path=path, settings=settings, machines=machines, others=reader.other_hosts
        )
        if settings.local.pools or settings.hosted_settings.pools:
            inventory = _with_pool_machines(reader, inventory)
    for name, problem in locator.endangered_files(inventory, sources):
        reader.add_problem((*reader.host_key_path(name), "ansible_connection"), problem)
    for problem in () if reader.problems else former_names.problems(inventory, reader.last_block_name):
        reader.add_problem((*source_locations.SETTINGS, "name"), problem)
    if not reader.problems:
        reader.problems += validate.validate_inventory(inventory, reader.locate_key)
        inventory = _with_invalid_values(reader, inventory, raw)
    settings = network_plugins.with_plugin_addon(
        inventory.settings, nodes=len(inventory.cluster), file_values=plugin_values.read(inventory)
    )
    has_dns_provider = tracking.TrackedValue(raw)["dns.provider"].value is not None
    return msgspec.structs.replace(
        inventory,
        settings=settings,
        counts=counts,
        unread=reader.unread_variables,
        prefers_dns_pods=network_plugins.needs_dns_pods(settings) and not has_dns_provider,
    )


def _with_invalid_values(
    reader: Reader, inventory: model.Inventory, raw_settings: Mapping[str, Any]
) -> model.Inventory:
    """Add the invalid free-text values, divided into errors and warnings."""
    values = validate_text.find_invalid_values(inventory, raw_settings)
    if not values:
        return inventory
    try:
        old_members = members.read(states.ClusterState.for_inventory(inventory.path, inventory.settings.name))
    except errors.StateError:
        old_members = {}  # The commands that need the record report this, and `state pull` must still run.
    is_tolerated = {}
    for value in values:
        location = f"{reader.locate_key(value.keys)}: "
        if not any(problem.startswith(location) for problem in reader.problems):  # One error is enough.
            is_tolerated[location + value.reason] = value.is_tolerated(old_members)
    return msgspec.structs.replace(
        inventory,
        invalid_values=tuple(line for line, is_allowed in is_tolerated.items() if not is_allowed),
        tolerated_values=tuple(line for line, is_allowed in is_tolerated.items() if is_allowed),
    )


def _with_pool_machines(reader: Reader, inventory: model.Inventory) -> model.Inventory:
    """Add the machines of local or libvirt pools."""
    reader.problems += validate_provisioned.local_pool_problems(inventory.settings, reader.locate_key)
    if reader.problems:
        return inventory
    state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
    settings = pool_sizes.apply(inventory.settings, pool_sizes.read(state))
    try:
        planned_machines = local_pools.planned_machines(settings, inventory.machines, members.read(state))
    except ValueError as error:
        reader.add_problem((*source_locations.SETTINGS, settings.provider, "network"), str(error))
        return inventory
    pool_machines = tuple(
        machine_reader.with_group_variables(reader, machine) for machine in planned_machines
    )
    return msgspec.structs.replace(
        inventory, settings=settings, machines=(*inventory.machines, *pool_machines)
    )


def _state_anchor_path(first_source: str) -> Path:
    """Return the path next to which the state is stored: the file, or a name inside the directory."""
    if "," in first_source and not Path(first_source).exists():
        return Path("inventory").resolve()
    path = Path(first_source).resolve()
    return path / "inventory" if path.is_dir() else path


def _cloud_inventory(
    reader: Reader,
    path: Path,
    settings: schema.ClusterSettings,
    raw: Mapping[str, Any],
    resolve_host: machine_reader.Resolve,
) -> model.Inventory:
    """Build a cloud inventory from the planned machines, their addresses and the user's own workers."""
    for name, groups in reader.roles_by_machine.items():
        if groups != ("workers",):
            reader.add_problem(
                reader.host_key_path(name),
                (
                    f"with provider {settings.provider}, machines come from cloud.control_plane and "
                    f"cloud.pools, and your own machines can only be workers; remove {name} from "
                    f"{', '.join(groups) or 'all'}"
                ),
            )
    if "mode" not in (raw.get("network") or {}):
        # Machines of a cloud are never in one subnet.
        network = msgspec.structs.replace(settings.network, mode="vxlan")
        settings = msgspec.structs.replace(settings, network=network)
    if settings.provider == "aws" and "region" not in ((raw.get("backup") or {}).get("s3") or {}):
        backup = backups.with_default_region(settings.backup, settings.cloud.region)
        settings = msgspec.structs.replace(settings, backup=backup)
    if settings.monitoring.enabled:
        access_settings = msgspec.structs.replace(settings.cloud.access, metrics=True)
        settings = msgspec.structs.replace(
            settings, cloud=msgspec.structs.replace(settings.cloud, access=access_settings)
        )
    reader.problems += validate_provisioned.cloud_problems(settings, reader.locate_key)
    inventory = model.Inventory(path=path, settings=settings, machines=())
    if reader.problems:
        return inventory
    state = states.ClusterState.for_inventory(inventory.path, settings.name)
    settings = pool_sizes.apply(settings, pool_sizes.read(state))
    inventory = msgspec.structs.replace(inventory, settings=settings)
    outputs = clouds.read_outputs(state)
    machines = tuple(
        machine_reader.with_group_variables(reader, machine)
        for machine in clouds.planned_machines(settings, outputs)
    )
    external_machines = tuple(
        map(hybrid.mark_outside_cloud, machine_reader.build_machines(reader, resolve_host))
    )
    if reader.problems:
        return inventory
    inventory = msgspec.structs.replace(
        inventory, machines=(*machines, *external_machines), others=reader.other_hosts
    )
    return clouds.with_cloud_outputs(inventory, state, outputs)
