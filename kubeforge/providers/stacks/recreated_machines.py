"""Tells a recreated VM from the one that had its name before, as after a spot eviction. No I/O."""

from collections.abc import Mapping

import msgspec

from kubeforge.config import cloud

#: The instance ID of a VM that is no longer in Pulumi's state. Any VM of its name is a new one.
_DELETED = "deleted"


def with_recorded_ids(outputs: cloud.CloudOutputs, recorded_ids: Mapping[str, str]) -> cloud.CloudOutputs:
    """Add the instance IDs, which releases up to 0.5.0 did not save, by machine name."""
    machines = tuple(
        msgspec.structs.replace(
            machine, instance_id=machine.instance_id or recorded_ids.get(machine.name, _DELETED)
        )
        for machine in outputs.machines
    )
    return msgspec.structs.replace(outputs, machines=machines)


def with_generations(
    old_outputs: cloud.CloudOutputs | None, outputs: cloud.CloudOutputs
) -> cloud.CloudOutputs:
    """Return the stack's new outputs, in which only recreated machines have another `identity`."""
    old_machines = {machine.provider_id: machine for machine in old_outputs.machines} if old_outputs else {}
    machines = tuple(
        _with_generation(old_machines.get(machine.provider_id, machine), machine)
        for machine in outputs.machines
    )
    return msgspec.structs.replace(outputs, machines=machines)


def with_recreated_flags(
    old_outputs: cloud.CloudOutputs | None, outputs: cloud.CloudOutputs
) -> cloud.CloudOutputs:
    """Mark the machines whose `identity` has changed, now or in a run that failed before it cleaned up."""
    old_machines = {machine.name: machine for machine in old_outputs.machines} if old_outputs else {}
    machines = []
    for machine in outputs.machines:
        old = old_machines.get(machine.name, machine)
        recreated = old.recreated or old.identity != machine.identity
        machines.append(msgspec.structs.replace(machine, recreated=recreated))
    return msgspec.structs.replace(outputs, machines=tuple(machines))


def _with_generation(old: cloud.CloudMachine, new: cloud.CloudMachine) -> cloud.CloudMachine:
    # An unknown ID proves nothing, and taking a running machine for a new one would revoke its credentials.
    instance_id = new.instance_id or old.instance_id
    is_recreated = old.instance_id not in ("", instance_id)
    return msgspec.structs.replace(new, instance_id=instance_id, generation=old.generation + is_recreated)
