"""Applies the roles to the machines that need it."""

import threading
from collections.abc import Iterator

import msgspec

from kubeforge import fan_out
from kubeforge.backups import datastore
from kubeforge.change.step import Change, Context, Item, Step
from kubeforge.commands import decision, role_preview, roles
from kubeforge.commands.observation import Observed
from kubeforge.commands.results import Bootstrap, Bundles, Changed, Machines
from kubeforge.converge import playbooks
from kubeforge.effects.model import Disruption
from kubeforge.inventory.model import Inventory
from kubeforge.objects import builtin_objects
from kubeforge.preflight import immutable_settings, ownership, trust
from kubeforge.rollout import kubernetes_version, software
from kubeforge.state import identity


class Converge(Step[Observed, Change]):
    name = "converge"

    def plan(self, wanted: Inventory, observed: Observed) -> Change | None:
        inventory, pending = observed.inventory, decision.upgrade_of(observed)
        # An upgrade converges its machines, unless a move has stopped the API.
        if pending and pending.covers_all_machines(inventory) and not decision.membership_of(observed).moving:
            return None
        names = kubernetes_version.nodes_to_drain(inventory, observed.software.switch)
        return Change(
            items=tuple(_items(observed)), disruption=Disruption.of_drains(names, "its kubelet is upgraded")
        )

    def preview(self, change: Change, context: Context) -> Change:
        return role_preview.preview(change, context)

    def run(self, change: Change, context: Context) -> str:
        """Built-in objects are applied once the API responds, because kubelets need them."""
        machines, state, results = context.results[Machines], context.state, context.results
        inventory, switch = machines.inventory, results[software.Changes].switch
        roles.register_deleted_nodes(context)
        roles.publish_state(context)
        changed_names = [item.machine for phase in switch.phases for item in phase]
        if switch.changes_minor_version and not trust.only_workers(inventory, changed_names):
            playbooks.write_ansible_inventory(inventory, state, results[Bundles].by_machine)
            backup = kubernetes_version.save_backup(
                inventory, state, machines.facts, context.reporter.step, context.now
            )
            context.reporter.note(f"Backup from before the change of the Kubernetes version: {backup}")
        _migrate_datastore(context, machines)
        stop, token = threading.Event(), results[Bootstrap].token
        with fan_out.background(
            lambda: builtin_objects.apply_when_api_ready(inventory, state, token, stop)
        ) as early:
            try:
                summary = _roll_out_in_phases(context, machines)
            finally:
                stop.set()
        results.add(Changed(objects=len(early.result())))
        return summary


def _items(observed: Observed) -> Iterator[Item]:
    inventory, switch = observed.inventory, observed.software.switch
    yield from (Item("other", text) for text in kubernetes_version.describe_steps(inventory, switch))
    for name, found in observed.facts.items():
        if immutable_settings.migrates_to_etcd(inventory, found):
            yield Item(
                "other", "move the data from SQLite into etcd; the API is unavailable for a few seconds", name
            )
    yield from (Item("service", text, machine) for machine, text in switch.changes)


def _roll_out_in_phases(context: Context, machines: Machines) -> str:
    """Apply the roles, in two rollouts if API servers and their clients get another minor version."""
    switch = context.results[software.Changes].switch
    drains = kubernetes_version.nodes_to_drain(machines.inventory, switch)
    if not (later_changes := kubernetes_version.second_rollout(machines.inventory, switch)):
        return roles.roll_out(context, drains)
    has_kubelets_first = all(change.component != "kubelet" for change in later_changes)
    with kubernetes_version.holding_back(later_changes, machines.facts, context.state):
        roles.roll_out(context, drains if has_kubelets_first else ())
    return roles.roll_out(context, () if has_kubelets_first else drains)


def _migrate_datastore(context: Context, machines: Machines) -> None:
    """Migrate the control-plane machine from SQLite to etcd before other members join."""
    inventory, facts, state = machines.inventory, machines.facts, context.state
    if not any(immutable_settings.migrates_to_etcd(inventory, found) for found in facts.values()):
        return
    fingerprint = identity.cluster_fingerprint(state)
    installed = (
        item for item in inventory.machines if ownership.belongs_to_cluster(facts[item.name], fingerprint)
    )
    inventory = msgspec.structs.replace(inventory, machines=tuple(installed))
    playbooks.write_ansible_inventory(inventory, state, context.results[Bundles].by_machine)
    playbooks.play(
        inventory,
        state,
        context.reporter.step,
        playbook="playbooks/datastore.yml",
        log_name="datastore",
        arguments=("--extra-vars", f"kubeforge_data_revision={datastore.revision_after_restore()}"),
    )
