"""The parts of `up`, `plan` and `down` that bring the bundled system packages, and remove them again."""

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence

from kubeforge import errors, fan_out
from kubeforge.change.step import Context
from kubeforge.commands import limited_runs
from kubeforge.commands.observation import Request
from kubeforge.commands.results import Machines
from kubeforge.inventory import model
from kubeforge.preflight import facts
from kubeforge.rollout.software import Changes
from kubeforge.software.base_tree import locks as base_trees
from kubeforge.software.base_tree import machines
from kubeforge.software.bundle import cpython
from kubeforge.ssh import client as ssh
from kubeforge.state import identity
from kubeforge.state import local as states

_MACHINES_AT_ONCE = 16
"""Each upload holds a tree in memory."""


def _on_machines(action: Callable[[model.Machine], object], selected: Sequence[model.Machine]) -> None:
    outcomes = fan_out.outcomes(action, selected, expected=ssh.Unreachable, limit=_MACHINES_AT_ONCE)
    if failures := [seen.error for seen in outcomes if seen.error]:
        raise errors.MachineError([str(error) for error in failures], hint=failures[0].hint)


def _in_scope(context: Context, seen: Machines) -> Iterator[tuple[model.Machine, facts.Facts]]:
    for machine in seen.inventory.machines:
        if machine.name in seen.facts and context.scope.includes_machine(machine.name):
            yield machine, seen.facts[machine.name]


def install(context: Context) -> None:
    """Send the chosen trees to the machines that lack them. No service uses them yet."""
    seen, locks = context.results[Machines], context.results[Changes].base_trees
    one_at_a_time = threading.Lock()

    def get_tree(lock: base_trees.Lock) -> base_trees.Tree:
        with one_at_a_time:
            return base_trees.kept_tree(seen.inventory, context.state, lock, context.report)

    def ensure(machine: model.Machine) -> None:
        lock = locks[seen.facts[machine.name].arch]
        context.reporter.step(machine.name, "installing the bundled system packages")
        machines.ensure(machine, context.state.known_hosts, lock.location, lambda: get_tree(lock))

    if locks:
        current = base_trees.read_locks(context.state)
        for lock in set(locks.values()) - set(current.values()):
            get_tree(lock)  # A lock is worth nothing once the mirror has dropped its packages.
        # A newer build waits for `finish`, so that a plain `up` returns to the previous one if it fails.
        if first_locks := {name: lock for name, lock in locks.items() if name not in current}:
            base_trees.write_locks(context.state, first_locks)
        selected = [machine for machine, _ in _in_scope(context, seen)]
        fingerprint = identity.cluster_fingerprint(context.state)
        if limited_runs.opens_firewalls(context.scope, seen.facts, fingerprint):
            selected = list(seen.inventory.machines)  # The firewall's unit names the tree.
        _on_machines(ensure, [machine for machine in selected if seen.facts[machine.name].uses_base_tree])


def finish(context: Context) -> None:
    """Lock the trees and the Python of a verified cluster, and remove the trees that it no longer uses."""
    seen, software, steps = (
        context.results[Machines],
        context.results[Changes],
        context.results[Request].names,
    )

    def prune(machine: model.Machine) -> None:
        found = seen.facts[machine.name]
        location = software.base_trees[found.arch].location if found.uses_base_tree else ""
        machines.prune(machine, context.state.known_hosts, location)

    if not {"converge", "upgrade"}.isdisjoint(steps) and cpython.write_locks(context.state, software.pythons):
        context.state.publish()
    if "converge" in steps:
        locks, current = software.base_trees, base_trees.read_locks(context.state)
        if (wanted := locks if context.scope.limit is None else current | locks) != current:
            base_trees.write_locks(context.state, wanted, keeps_others=False)
            context.state.publish()
        _on_machines(
            prune,
            [machine for machine, found in _in_scope(context, seen) if found.provides.has_base_trees],
        )


def remove_leftovers(
    selected: Sequence[model.Machine], facts_by_name: Mapping[str, facts.Facts], state: states.ClusterState
) -> list[model.Machine]:
    """Remove unfinished trees from machines that never got further, and return the other machines."""
    untouched = [
        machine
        for machine in selected
        if (found := facts_by_name.get(machine.name))
        and found.uses_base_tree
        and not (found.can_run_roles or found.identity or found.own_units)
    ]
    with_trees = [machine for machine in untouched if facts_by_name[machine.name].provides.has_base_trees]
    _on_machines(lambda machine: machines.prune(machine, state.known_hosts), with_trees)
    return [machine for machine in selected if machine not in untouched]
