"""Adds cloud machines to the inventory, from the settings and the stack's outputs.

The inventory file does not list these hosts; `cloud.control_plane` and `cloud.pools` define them. They have
no addresses until the first `up` saves the outputs in the state directory.
"""

from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, cloud_layout, kubelets, providers, schema
from kubeforge.inventory import bastion, model
from kubeforge.state import local as states

POOL_LABEL = "kubeforge.io/pool"


def is_cloud_provider(settings: schema.ClusterSettings) -> bool:
    return settings.provider in providers.CLOUDS


def cloud_directory(state: states.ClusterState) -> Path:
    """Return the directory with the machines' SSH key, Pulumi stack and outputs."""
    return state.root / "machines"


def ssh_key_path(state: states.ClusterState) -> Path:
    return cloud_directory(state) / "id_ed25519"


def outputs_file(state: states.ClusterState) -> Path:
    return cloud_directory(state) / "outputs.json"


def read_outputs(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """Return the outputs of the last `up`, or None before the first and once `down` has begun.

    If the file is missing or damaged, they are read from the local Pulumi state.

    Raises: errors.StateError when the file is damaged, and the stack's state is elsewhere.
    """
    path = outputs_file(state)
    try:
        return msgspec.json.decode(path.read_bytes(), type=cloud.CloudOutputs | None)
    except FileNotFoundError:
        return _read_stack_outputs(state)
    except (msgspec.DecodeError, OSError) as error:
        if stack_outputs := _read_stack_outputs(state):
            return stack_outputs
        raise errors.StateError(
            f"{path} cannot be read: {error}",
            hint=(
                "do not remove it, or the machines will be recreated; restore it from the stack's "
                "backend with: pulumi stack output cluster --json --stack "
                f"organization/kubeforge/{state.root.name}"
            ),
        ) from error


def write_outputs(
    state: states.ClusterState, outputs: cloud.CloudOutputs, joined: Collection[str] = ()
) -> None:
    """Save the outputs. `joined` has the provider IDs of machines that have joined the control plane."""
    machines = tuple(
        msgspec.structs.replace(machine, joined=machine.provider_id in joined) for machine in outputs.machines
    )
    updated_outputs = msgspec.structs.replace(outputs, machines=machines)
    states.write_atomic(outputs_file(state), msgspec.json.format(msgspec.json.encode(updated_outputs)))


def mark_control_plane_joined(state: states.ClusterState) -> bool:
    """Mark all control-plane machines as joined, and return whether that changed anything."""
    outputs = read_outputs(state)
    if outputs is None:
        return False
    controllers = {machine.provider_id for machine in outputs.machines if machine.group == "control_plane"}
    joined_ids = {machine.provider_id for machine in outputs.machines if machine.joined}
    write_outputs(state, outputs, controllers)
    return joined_ids != controllers


def clear_recreated_flags(state: states.ClusterState) -> None:
    """Record that the cluster no longer has the Nodes and credentials of the VMs that were recreated."""
    if (outputs := read_outputs(state)) and any(machine.recreated for machine in outputs.machines):
        machines = tuple(msgspec.structs.replace(machine, recreated=False) for machine in outputs.machines)
        joined_ids = {machine.provider_id for machine in machines if machine.joined}
        write_outputs(state, msgspec.structs.replace(outputs, machines=machines), joined_ids)


def machines_to_replace(inventory: model.Inventory, state: states.ClusterState) -> dict[str, str]:
    """Return the control-plane machines that still need replacing, with the reason for each."""
    outputs = read_outputs(state) if is_cloud_provider(inventory.settings) else None
    if outputs is None:
        return {}
    cloud_settings = cloud_layout.pin_to_zones(inventory.settings.cloud, outputs.zones)
    return cloud_layout.control_plane_replacements(
        inventory.settings.provider, cloud_settings, outputs.machines
    )


def _read_stack_outputs(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """Read the outputs from the local Pulumi state, or return None if there are none."""
    for path in (cloud_directory(state) / "backend" / ".pulumi" / "stacks").glob("*/*.json"):
        try:
            latest_deployment = msgspec.json.decode(path.read_bytes())["checkpoint"]["latest"] or {}
            for resource in latest_deployment.get("resources") or ():
                if resource["type"] == "pulumi:pulumi:Stack" and (resource.get("outputs") or {}).get(
                    "cluster"
                ):
                    return msgspec.convert(resource["outputs"]["cluster"], cloud.CloudOutputs)
        except msgspec.MsgspecError, OSError, KeyError, TypeError:
            continue  # also damaged; the caller reports the outputs file
    return None


def planned_machines(
    settings: schema.ClusterSettings, outputs: cloud.CloudOutputs | None
) -> tuple[model.Machine, ...]:
    """Return the nodes and load balancers that the settings ask for, without addresses.

    Raises: ValueError, as `layout.machines` does.
    """
    existing_machines = outputs.machines if outputs else ()
    pool_kubelets = {pool.name: pool.kubelet for pool in settings.cloud.pools}
    cloud_settings = cloud_layout.pin_to_zones(settings.cloud, outputs.zones) if outputs else settings.cloud
    return tuple(
        model.Machine(
            name=spec.name,
            address="",
            groups=(spec.group,),
            labels=_node_labels(spec.pool, spec.labels),
            taints=spec.taints if spec.taints else None,
            kubelet=pool_kubelets.get(spec.pool, kubelets.KubeletSettings()),
        )
        for spec in cloud_layout.plan_machines(settings.provider, cloud_settings, existing_machines)
        if spec.group != "bastion"
    )


def _node_labels(pool: str, custom_labels: dict[str, str]) -> dict[str, str]:
    return {POOL_LABEL: pool, **custom_labels} if pool else dict(custom_labels)


def with_cloud_outputs(
    inventory: model.Inventory, state: states.ClusterState, outputs: cloud.CloudOutputs | None
) -> model.Inventory:
    """Return the inventory with the outputs of the last `up`, unchanged before the first."""
    if outputs is None:
        return inventory
    by_name = {machine.name: machine for machine in outputs.machines}
    machines = tuple(
        _machine_with_outputs(machine, by_name[machine.name], outputs, inventory.settings, state)
        if machine.name in by_name
        else machine
        for machine in inventory.machines
    )
    api = inventory.settings.api
    balancer_addresses = [
        machine.public_address or machine.address
        for machine in outputs.machines
        if machine.group == "load_balancer"
    ]
    names = dict.fromkeys((*api.extra_sans, *balancer_addresses))
    api = msgspec.structs.replace(api, host=api.host or outputs.api_host, extra_sans=tuple(names))
    cloud_settings = cloud_layout.pin_to_zones(inventory.settings.cloud, outputs.zones)
    settings = msgspec.structs.replace(inventory.settings, api=api, cloud=cloud_settings)
    return msgspec.structs.replace(inventory, settings=settings, machines=machines)


def _machine_with_outputs(
    machine: model.Machine,
    cloud_machine: cloud.CloudMachine,
    outputs: cloud.CloudOutputs,
    settings: schema.ClusterSettings,
    state: states.ClusterState,
) -> model.Machine:
    ssh_args = bastion.ssh_arguments(cloud_machine, settings.cloud, outputs, state, str(ssh_key_path(state)))
    variables: dict[str, Any] = {
        **machine.variables,
        "ansible_host": cloud_machine.address
        if ssh_args
        else cloud_machine.public_address or cloud_machine.address,
        "ansible_user": outputs.ssh_user,
        "ansible_ssh_private_key_file": str(ssh_key_path(state)),
        "kubeforge_provider_id": cloud_machine.provider_id,
        "kubeforge_zone": cloud_machine.zone,
        # The SSH agent's keys would use up the server's authentication attempts.
        "ansible_ssh_common_args": f"-o IdentitiesOnly=yes {ssh_args}".strip(),
    }
    topology = {
        "topology.kubernetes.io/region": settings.cloud.region,
        "topology.kubernetes.io/zone": cloud_machine.zone,
        "node.kubernetes.io/instance-type": cloud_machine.size,
    }
    labels = {key: value for key, value in topology.items() if value} | dict(machine.labels)
    return msgspec.structs.replace(
        machine,
        address=cloud_machine.address,
        variables=variables,
        labels=labels if cloud_machine.group != "load_balancer" else {},
    )
