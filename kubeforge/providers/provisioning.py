"""Converts the inventory to machine specs for a provider, and adds the results to the inventory."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors, providers
from kubeforge.config import cloud, families, libvirt, network_plugins, pod_network, schema
from kubeforge.config import local_machines as sizes
from kubeforge.inventory import clouds, example_addresses, hybrid, model, ssh_options
from kubeforge.inventory import yaml_reader as source
from kubeforge.providers import interface
from kubeforge.software.bundle import cache
from kubeforge.state import local as states
lazy from kubeforge.providers.stacks import prices


def provider(inventory: model.Inventory, state: states.ClusterState) -> interface.Provider | None:
    """Return the inventory's provider, or None for existing machines.

    Raises: errors.ProvisionFailed.
    """
    local_settings = inventory.settings.local
    settings = interface.ProvisionSettings(
        cluster_name=inventory.settings.name,
        state_dir=state.root,
        provider=inventory.settings.provider,
        local=interface.LocalSettings(
            network=str(local_settings.network.first),
            network_second=str(
                families.secondary_machine_network(
                    local_settings.network, is_dual=inventory.settings.pod_cidr.second is not None
                )
                or ""
            ),
            image=local_settings.image,
            release=local_settings.release,
            modules=_kernel_modules(inventory.settings),
        ),
        libvirt=_libvirt_settings(inventory),
        cache_dir=cache.default_root(),
        cloud=_cloud_settings(inventory),
        backup_target=inventory.settings.backup.iam_role_target
        if inventory.settings.provider == "aws"
        else "",
    )
    try:
        return providers.provider_for(settings)
    except interface.ProvisionError as error:
        raise to_provision_failure(error) from error


def _kernel_modules(settings: schema.ClusterSettings) -> tuple[str, ...]:
    """Return the optional modules that the roles ask for, which a container cannot load itself."""
    esp_module = "esp6" if settings.local.network.first.version == 6 else "esp4"
    modules = {"wireguard": ["wireguard"], "ipsec": [esp_module]}.get(settings.network.encryption, [])
    if settings.kube_proxy and settings.proxy_mode == "ipvs":
        modules.append("ip_vs")
    return (*modules, *network_plugins.kernel_modules(settings))


def _cloud_settings(inventory: model.Inventory) -> cloud.CloudSettings:
    settings, port = inventory.settings.cloud, inventory.settings.network.vxlan_port
    if port == pod_network.VXLAN_PORT:
        return settings
    return cloud.CloudSettingsWithVxlanPort(**msgspec.structs.asdict(settings), vxlan_port=port)


def _libvirt_settings(inventory: model.Inventory) -> libvirt.LibvirtSettings:
    """The settings with the image's absolute path, and with both subnets of a dual-stack cluster."""
    settings = inventory.settings.libvirt
    image = settings.image
    if image and "://" not in image:
        image = str(inventory.path.parent / os.path.expanduser(image))
    secondary_network = families.secondary_machine_network(
        settings.network, is_dual=inventory.settings.pod_cidr.second is not None
    )
    network = families.Networks(settings.network.first, secondary_network)
    return msgspec.structs.replace(settings, image=image, network=network)


def describe_cost(inventory: model.Inventory, state: states.ClusterState) -> str:
    """Describe a cloud cluster's cost before and after a change. It is empty for other providers."""
    if not clouds.is_cloud_provider(inventory.settings):
        return ""
    outputs = clouds.read_outputs(state)
    existing_machines = outputs.machines if outputs else ()
    return prices.describe_cost_estimate(
        inventory.settings.provider, inventory.settings.cloud, existing_machines
    )


def machine_specs(inventory: model.Inventory) -> tuple[interface.MachineSpec, ...]:
    """Return the specs of all machines that the provider creates."""
    return tuple(
        _machine_spec(inventory, machine)
        for machine in inventory.machines
        if not hybrid.is_outside_cloud(machine)
    )


def _machine_spec(inventory: model.Inventory, machine: model.Machine) -> interface.MachineSpec:
    if inventory.settings.provider == "libvirt":
        size = inventory.settings.libvirt.vm_size(machine.groups, machine.size)
    else:
        size = sizes.parse_size(machine.size)
    return interface.MachineSpec(
        name=machine.name,
        address=machine.address,
        groups=machine.groups,
        memory=size.memory,
        cpus=size.cpu,
        disk=size.disk,
    )


def add_connection_details(
    inventory: model.Inventory, machines: tuple[interface.Machine, ...], state: states.ClusterState
) -> model.Inventory:
    """Add connection details to the inventory, and host keys to the cluster's known_hosts."""
    if clouds.is_cloud_provider(inventory.settings):
        return clouds.with_cloud_outputs(inventory, state, clouds.read_outputs(state))
    by_name = {machine.name: machine for machine in machines}
    for known_hosts in {machine.known_hosts for machine in machines if machine.known_hosts}:
        _merge_known_hosts(known_hosts, state.known_hosts)
    return msgspec.structs.replace(
        inventory,
        machines=tuple(
            _with_connection(machine, by_name.get(machine.name)) for machine in inventory.machines
        ),
    )


def _with_connection(machine: model.Machine, provisioned_machine: interface.Machine | None) -> model.Machine:
    if provisioned_machine is None:
        return machine
    variables = dict(machine.variables) | {
        "ansible_host": provisioned_machine.address,
        "ansible_port": provisioned_machine.ssh_port,
    }
    variables.setdefault("ansible_user", provisioned_machine.ssh_user)
    if provisioned_machine.ssh_key:
        variables.setdefault("ansible_ssh_private_key_file", str(provisioned_machine.ssh_key))
    return msgspec.structs.replace(machine, address=provisioned_machine.address, variables=variables)


def with_saved_key(inventory: model.Inventory, state: states.ClusterState) -> model.Inventory:
    """Add connection details from the state alone, without checking that the machines exist.

    If the state has no SSH key, the result has no machines.
    """
    if not inventory.settings.is_hosted:
        return inventory
    user = libvirt.USER if inventory.settings.provider == "libvirt" else "root"
    key = state.root / "machines/id_ed25519"
    if not key.exists():
        return msgspec.structs.replace(inventory, machines=())
    return msgspec.structs.replace(
        inventory,
        machines=tuple(
            _with_connection(
                machine,
                interface.Machine(name=machine.name, address=machine.address, ssh_user=user, ssh_key=key),
            )
            for machine in inventory.machines
        ),
    )


def _merge_known_hosts(source: Path, target: Path) -> None:
    """Merge the provider's host keys, replacing older keys for the same addresses."""
    new_lines = [line for line in source.read_text().splitlines() if line.strip()]
    hosts = {line.split()[0] for line in new_lines}
    old_lines = target.read_text().splitlines() if target.exists() else []
    retained_lines = [line for line in old_lines if line.strip() and line.split()[0] not in hosts]
    states.write_atomic(target, "\n".join([*retained_lines, *new_lines, ""]))


def to_provision_failure(error: interface.ProvisionError) -> errors.ProvisionFailed:
    """Convert a provider's error, appending the last lines of its output."""
    output_tail = "\n".join(error.output.strip().splitlines()[-10:])
    return errors.ProvisionFailed(f"{error}\n{output_tail}" if output_tail else str(error), hint=error.hint)


def with_connections(inventory: model.Inventory, state: states.ClusterState) -> model.Inventory:
    """Return the inventory with the SSH keys and addresses that the last `up` used.

    Raises: errors.ConfigError if a machine has an example address; errors.StateError if the provider has not
    created the machines yet.
    """
    example_addresses.reject_example_addresses(inventory)
    generated_path = state.ansible_dir / "inventory.yml"
    if not generated_path.exists():
        if inventory.settings.provider != "none":
            raise errors.StateError(
                f"the machines of {inventory.settings.name} have not been created yet",
                hint="run: kubeforge up",
            )
        return inventory
    hosts = source.read(generated_path).value["all"]["hosts"]
    return msgspec.structs.replace(
        inventory,
        machines=tuple(
            msgspec.structs.replace(
                machine,
                variables=_connection_variables(hosts.get(machine.name, {})) | dict(machine.variables),
            )
            for machine in inventory.machines
        ),
    )


def _connection_variables(generated_variables: Mapping[str, Any]) -> dict[str, Any]:
    """Return Ansible's connection variables from a host of the generated inventory."""
    variables = {name: value for name, value in generated_variables.items() if name.startswith("ansible_")}
    variables.pop("ansible_connection", None)  # Only the current inventory may name this computer.
    if arguments := variables.get("ansible_ssh_common_args"):
        variables["ansible_ssh_common_args"] = ssh_options.without_pinning_args(arguments)
    if key := variables.get("ansible_ssh_private_key_file"):
        variables["ansible_ssh_private_key_file"] = ssh_options.unescape_path(key)
    return variables
