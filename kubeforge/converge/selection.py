"""Decides which roles have to run on which machines, so that unchanged machines cost almost nothing."""

from collections.abc import Callable, Collection, Mapping

import msgspec

from kubeforge import fan_out
from kubeforge.converge import records, role_inputs
from kubeforge.inventory import connection, model
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
type Inputs = Mapping[str, Mapping[str, str]]
type Roles = frozenset[str] | None
"""None stands for all roles."""


class Scope(msgspec.Struct, frozen=True, kw_only=True):
    """What the user asked for. `full` runs all roles everywhere, and `limit` has the machines to change."""

    full: bool = False
    limit: frozenset[str] | None = None

    def includes_machine(self, machine: str) -> bool:
        return self.limit is None or machine in self.limit


class Selection(msgspec.Struct, frozen=True):
    """The machines and roles of one run of the playbook."""

    machines: tuple[str, ...]
    roles: Roles = None

    def playbook_arguments(self, machines: Collection[str] = ()) -> tuple[str, ...]:
        """Return the options of ansible-playbook, for all selected machines or some of them."""
        tags = () if self.roles is None else ("--tags", ",".join(sorted(self.roles)))
        return ("--limit", ",".join(machines or self.machines), *tags)


def outdated_roles(
    state: states.ClusterState, machine: str, record: records.Record | None, inputs: Inputs
) -> Roles:
    """Return the roles whose inputs have changed since a machine's record, without contacting it."""
    is_joining = (state.machines_dir / machine / states.BOOTSTRAP_KUBECONFIG).exists()
    if (
        record is None
        or machine not in inputs
        or is_joining
        or not records.are_source_files_unchanged(record, state)
    ):
        return None
    changed_roles = {role for role, digest in inputs[machine].items() if record.inputs.get(role) != digest}
    if role_inputs.ALL_ROLES in changed_roles:
        return None
    # Whether a role runs on the machine at all depends only on EVERYTHING.
    return frozenset(changed_roles & {task_call.role for task_call in record.calls})


def select_machines_and_roles(
    inventory: model.Inventory, state: states.ClusterState, inputs: Inputs, scope: Scope, progress: Progress
) -> Selection:
    """Return the machines that have changed inputs or have drifted, and all roles that any of them needs."""
    machines = [machine for machine in inventory.machines if scope.includes_machine(machine.name)]

    def roles_to_run(machine: model.Machine) -> Roles:
        record = None if scope.full else records.read(state, machine.name)
        roles = outdated_roles(state, machine.name, record, inputs)
        if (
            record
            and roles is not None
            and (drift := records.detect_drift(record, machine, state.known_hosts))
        ):
            progress(machine.name, f"drift: {drift}")
            return None
        return roles

    results = fan_out.run(roles_to_run, machines, limit=connection.parallel_connections(inventory))
    by_machine = dict(zip((machine.name for machine in machines), results, strict=True))
    names = tuple(name for name, roles in by_machine.items() if roles != frozenset())
    if None in by_machine.values():
        return Selection(names)
    return Selection(names, frozenset(role for roles in by_machine.values() for role in roles or ()))


def outdated_machines_outside_limit(
    inventory: model.Inventory, state: states.ClusterState, inputs: Inputs, scope: Scope
) -> list[str]:
    """Return the machines outside the limit whose inputs have changed."""
    return [
        machine.name
        for machine in inventory.machines
        if not scope.includes_machine(machine.name)
        and outdated_roles(state, machine.name, records.read(state, machine.name), inputs) != frozenset()
    ]
