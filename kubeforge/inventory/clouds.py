"""Adds cloud machines to the inventory, from the settings and the stack's outputs.

The inventory file does not list these hosts; `cloud.control_plane` and `cloud.pools` define them. They have
no addresses until the first `up` saves the outputs in the state directory.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, cloud_layout, kubelets, providers, schema
from kubeforge.inventory import bastion, model
from kubeforge.state import local as states

POOL_LABEL = "kubeforge.io/pool"


def is_cloud(settings: schema.ClusterSettings) -> bool:
    return settings.provider in providers.CLOUDS


def folder(state: states.ClusterState) -> Path:
    """Return the directory with the machines' SSH key, Pulumi stack and outputs."""
    return state.root / "machines"


def ssh_key(state: states.ClusterState) -> Path:
    return folder(state) / "id_ed25519"


def outputs_file(state: states.ClusterState) -> Path:
    return folder(state) / "outputs.json"


def read_outputs(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """Return the outputs of the last `up`, or None before the first and once `down` has begun.

    If the file is missing or damaged, they are read from the local Pulumi state.

    Raises: errors.StateError when the file is damaged, and the stack's state is elsewhere.
    """
    path = outputs_file(state)
    try:
        return msgspec.json.decode(path.read_bytes(), type=cloud.CloudOutputs | None)
    except FileNotFoundError:
        return _outputs_of_stack(state)
    except (msgspec.DecodeError, OSError) as error:
        if found := _outputs_of_stack(state):
            return found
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
        msgspec.structs.replace(one, joined=one.provider_id in joined) for one in outputs.machines
    )
    found = msgspec.structs.replace(outputs, machines=machines)
    states.write_atomic(outputs_file(state), msgspec.json.format(msgspec.json.encode(found)))


def mark_joined(state: states.ClusterState) -> bool:
    """Mark all control-plane machines as joined, and return whether that changed anything."""
    outputs = read_outputs(state)
    if outputs is None:
        return False
    controllers = {one.provider_id for one in outputs.machines if one.group == "control_plane"}
    known = {one.provider_id for one in outputs.machines if one.joined}
    write_outputs(state, outputs, controllers)
    return known != controllers


def replaced(inventory: model.Inventory, state: states.ClusterState) -> dict[str, str]:
    """Return the control-plane machines that still need replacing, with the reason for each."""
    outputs = read_outputs(state) if is_cloud(inventory.settings) else None
    if outputs is None:
        return {}
    asked = cloud_layout.with_zones(inventory.settings.cloud, outputs.zones)
    return cloud_layout.replaced(inventory.settings.provider, asked, outputs.machines)


def _outputs_of_stack(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """Read the outputs from the local Pulumi state, or return None if there are none."""
    for path in (folder(state) / "backend" / ".pulumi" / "stacks").glob("*/*.json"):
        try:
            latest = msgspec.json.decode(path.read_bytes())["checkpoint"]["latest"] or {}
            for resource in latest.get("resources") or ():
                if resource["type"] == "pulumi:pulumi:Stack" and (resource.get("outputs") or {}).get(
                    "cluster"
                ):
                    return msgspec.convert(resource["outputs"]["cluster"], cloud.CloudOutputs)
        except (msgspec.MsgspecError, OSError, KeyError, TypeError):
            continue  # also damaged; the caller reports the outputs file
    return None


def planned(
    settings: schema.ClusterSettings, outputs: cloud.CloudOutputs | None
) -> tuple[model.Machine, ...]:
    """Return the nodes and load balancers that the settings ask for, without addresses.

    Raises: ValueError, as `layout.machines` does.
    """
    present = outputs.machines if outputs else ()
    own = {pool.name: pool.kubelet for pool in settings.cloud.pools}
    asked = cloud_layout.with_zones(settings.cloud, outputs.zones) if outputs else settings.cloud
    return tuple(
        model.Machine(
            name=one.name,
            address="",
            groups=(one.group,),
            labels=_labels(one.pool, one.labels),
            taints=one.taints if one.taints else None,
            kubelet=own.get(one.pool, kubelets.KubeletSettings()),
        )
        for one in cloud_layout.machines(settings.provider, asked, present)
        if one.group != "bastion"
    )


def _labels(pool: str, own: dict[str, str]) -> dict[str, str]:
    return {POOL_LABEL: pool, **own} if pool else dict(own)


def complete(
    inventory: model.Inventory, state: states.ClusterState, outputs: cloud.CloudOutputs | None
) -> model.Inventory:
    """Return the inventory with the outputs of the last `up`, unchanged before the first."""
    if outputs is None:
        return inventory
    by_name = {machine.name: machine for machine in outputs.machines}
    machines = tuple(
        _completed(machine, by_name[machine.name], outputs, inventory.settings, state)
        if machine.name in by_name
        else machine
        for machine in inventory.machines
    )
    api = inventory.settings.api
    balancers = [one.public_address for one in outputs.machines if one.group == "load_balancer"]
    names = dict.fromkeys((*api.extra_sans, *balancers))
    api = msgspec.structs.replace(api, host=api.host or outputs.api_host, extra_sans=tuple(names))
    asked = cloud_layout.with_zones(inventory.settings.cloud, outputs.zones)
    settings = msgspec.structs.replace(inventory.settings, api=api, cloud=asked)
    return msgspec.structs.replace(inventory, settings=settings, machines=machines)


def _completed(
    machine: model.Machine,
    made: cloud.CloudMachine,
    outputs: cloud.CloudOutputs,
    settings: schema.ClusterSettings,
    state: states.ClusterState,
) -> model.Machine:
    through = bastion.arguments(made, settings.cloud, outputs, state, str(ssh_key(state)))
    variables: dict[str, Any] = {
        **machine.variables,
        "ansible_host": made.address if through else made.public_address or made.address,
        "ansible_user": outputs.ssh_user,
        "ansible_ssh_private_key_file": str(ssh_key(state)),
        "kubeforge_provider_id": made.provider_id,
        "kubeforge_zone": made.zone,
        # The SSH agent's keys would use up the server's authentication attempts.
        "ansible_ssh_common_args": f"-o IdentitiesOnly=yes {through}".strip(),
    }
    places = {
        "topology.kubernetes.io/region": settings.cloud.region,
        "topology.kubernetes.io/zone": made.zone,
        "node.kubernetes.io/instance-type": made.size,
    }
    labels = {key: value for key, value in places.items() if value} | dict(machine.labels)
    return msgspec.structs.replace(
        machine,
        address=made.address,
        variables=variables,
        labels=labels if made.group != "load_balancer" else {},
    )
