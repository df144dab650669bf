"""Machines of a cloud as machines of the inventory: planned by the settings, completed by a stack's outputs.

The operator's file names no hosts then: `cloud.control_plane` and `cloud.pools` say how many there are.
Before the first `up` a machine has no address; afterwards the outputs in the state folder give it one.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, kubelets, layout, providers, schema
from kubeforge.inventory import bastion, model
from kubeforge.state import local as states

POOL_LABEL = "kubeforge.io/pool"


def is_cloud(settings: schema.ClusterSettings) -> bool:
    return settings.provider in providers.CLOUDS


def folder(state: states.ClusterState) -> Path:
    """What belongs to the machines: SSH key, stack, outputs."""
    return state.root / "machines"


def ssh_key(state: states.ClusterState) -> Path:
    return folder(state) / "id_ed25519"


def outputs_file(state: states.ClusterState) -> Path:
    return folder(state) / "outputs.json"


def read_outputs(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """What the last `up` made; None before the first, and once `down` has begun. Without the file, or with a
    damaged one, the stack's own state tells.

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
    """`joined`: provider ids of the machines that have worked as a part of the control plane."""
    machines = tuple(
        msgspec.structs.replace(one, joined=one.provider_id in joined) for one in outputs.machines
    )
    found = msgspec.structs.replace(outputs, machines=machines)
    states.write_atomic(outputs_file(state), msgspec.json.format(msgspec.json.encode(found)))


def note_joined(state: states.ClusterState) -> bool:
    """All machines of the control plane work; tells whether that was not known."""
    outputs = read_outputs(state)
    if outputs is None:
        return False
    controllers = {one.provider_id for one in outputs.machines if one.group == "control_plane"}
    known = {one.provider_id for one in outputs.machines if one.joined}
    write_outputs(state, outputs, controllers)
    return known != controllers


def replaced(inventory: model.Inventory, state: states.ClusterState) -> dict[str, str]:
    """Control-plane machines that new ones have still to take the place of, and why."""
    outputs = read_outputs(state) if is_cloud(inventory.settings) else None
    if outputs is None:
        return {}
    asked = layout.settled(inventory.settings.cloud, outputs.zones)
    return layout.replaced(inventory.settings.provider, asked, outputs.machines)


def _outputs_of_stack(state: states.ClusterState) -> cloud.CloudOutputs | None:
    """From Pulumi's state that lies beside; None when there is none, or the stack has no outputs yet."""
    for path in (folder(state) / "backend" / ".pulumi" / "stacks").glob("*/*.json"):
        try:
            latest = msgspec.json.decode(path.read_bytes())["checkpoint"]["latest"] or {}
            for resource in latest.get("resources") or ():
                if resource["type"] == "pulumi:pulumi:Stack" and (resource.get("outputs") or {}).get(
                    "cluster"
                ):
                    return msgspec.convert(resource["outputs"]["cluster"], cloud.CloudOutputs)
        except (msgspec.MsgspecError, OSError, KeyError, TypeError):
            continue  # as damaged as the other file, which is then told
    return None


def planned(
    settings: schema.ClusterSettings, outputs: cloud.CloudOutputs | None
) -> tuple[model.Machine, ...]:
    """The nodes and load balancers that shall exist, still without addresses.

    Raises: ValueError, as `layout.machines` does.
    """
    present = outputs.machines if outputs else ()
    own = {pool.name: pool.kubelet for pool in settings.cloud.pools}
    asked = layout.settled(settings.cloud, outputs.zones) if outputs else settings.cloud
    return tuple(
        model.Machine(
            name=one.name,
            address="",
            groups=(one.group,),
            labels=_labels(one.pool, one.labels),
            taints=one.taints if one.taints else None,
            kubelet=own.get(one.pool, kubelets.KubeletSettings()),
        )
        for one in layout.machines(settings.provider, asked, present)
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
    asked = layout.settled(inventory.settings.cloud, outputs.zones)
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
        # Keys of the agent would use up the attempts that a server allows.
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
