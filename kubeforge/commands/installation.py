"""The stages that change the cluster: its members, its services and its objects."""

import collections
import functools
import threading
from collections.abc import Sequence

import msgspec

from kubeforge import api_session, errors, fan_out, waiting
from kubeforge.addons import dns_pods
from kubeforge.addons import reconciliation as addon_stage
from kubeforge.addons import webhook_cleanup as webhooks
from kubeforge.backups import datastore as backup
from kubeforge.backups import scheduled
from kubeforge.commands import limited_runs, system_packages, workload_guard
from kubeforge.commands.context import Context, Outcome, update_outcome
from kubeforge.converge import backups
from kubeforge.converge import playbooks as converge
from kubeforge.destruction import losses
from kubeforge.destruction import machines as destruction
from kubeforge.health import verify
from kubeforge.images import loading as archives
from kubeforge.inventory import members, model
from kubeforge.inventory.features import network as network_features
from kubeforge.membership import credentials, deleted_nodes
from kubeforge.membership import removal as membership
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing as pki
from kubeforge.preflight import checks, immutable_settings, ownership, trust
from kubeforge.preflight import inspection as preflight
from kubeforge.providers import provisioning
from kubeforge.rollout import config_rollout as rollouts
from kubeforge.rollout import (
    draining,
    etcd,
    feature_removal,
    gateway_ports,
    kubernetes_version,
    os_updates,
    rollback,
    upgrade,
)
from kubeforge.rotation import credential_renewal
from kubeforge.state import encryption, identity, journal, volume_keys
from kubeforge.state import local as states
from kubeforge.workloads import drain


def clear_webhooks(context: Context, outcome: Outcome) -> Outcome:
    """Remove the admission webhooks of add-ons that would fail this run before it reaches the add-ons."""
    removed_webhooks = webhooks.delete_broken_webhooks(outcome.webhooks, context.state)
    for line in removed_webhooks:
        context.reporter.note(line)
    return update_outcome(outcome, webhooks_removed=len(removed_webhooks))


def remove_members(context: Context, outcome: Outcome) -> Outcome:
    """Remove machines that were dropped from the inventory, lost a role or were replaced."""
    # The control plane, for example, loses its taint with the last worker.
    builtin_objects.open_nodes(
        outcome.inventory, context.state, [member.name for member in outcome.departing]
    )
    _remove_from_cluster(context, outcome, outcome.departing)
    # Machines that rejoin have been reset, so their facts are stale.
    fresh_facts = {
        member.name: checks.with_package_choice(
            outcome.inventory, preflight.gather_facts(machine, context.state.known_hosts)
        )
        for member in outcome.departing
        if (machine := outcome.inventory.find_machine(member.name))
    }
    removed_names = {member.name for member in outcome.departing}
    leaving_names = tuple(name for name in outcome.leaving if name not in removed_names)
    all_facts = trust.restrict_to_roles(
        outcome.inventory, outcome.facts | fresh_facts, members.read(context.state)
    )
    return update_outcome(outcome, facts=all_facts, leaving=leaving_names)


def _remove_from_cluster(
    context: Context, outcome: Outcome, leaving_members: tuple[members.Member, ...]
) -> None:
    if context.held:
        context.held.release_locks(*(member.name for member in leaving_members))
    remaining_names = {machine.name for machine in outcome.inventory.machines}
    step = context.reporter.step
    for warning in membership.remove_machines(
        outcome.inventory,
        context.state,
        leaving_members,
        step,
        allows_data_loss=context.consent.data_loss,
        rejoining=remaining_names,
    ):
        context.reporter.note(f"warning: {warning}")


def upgrade_etcd(context: Context, outcome: Outcome) -> Outcome:
    """Take etcd to its new minor version, before any other stage writes its unit."""
    _publish_state(context, outcome)
    # Members may have left since preflight.
    if steps := etcd.plan_etcd_upgrade_steps(
        outcome.inventory, outcome.facts, lambda text: context.reporter.step("", text)
    ):
        etcd.run(outcome.inventory, context.state, outcome.bundles, steps, context.reporter, context.now)
    return outcome


def run_upgrade(context: Context, outcome: Outcome) -> Outcome:
    """Roll out this release to the machines that run another one."""
    if outcome.upgrade is None:  # A move has stopped the API, so the next stage changes all machines at once.
        return outcome
    _register_deleted_nodes(context, outcome)
    _publish_state(context, outcome)
    changed_by_machine = upgrade.run(
        outcome.inventory,
        context.state,
        outcome.bundles,
        outcome.upgrade,
        context.reporter,
        context.now,
        outcome.pki.bootstrap_token if outcome.pki else "",
        functools.partial(
            rollback.revert_wave,
            outcome.inventory,
            context.state,
            outcome.upgrade.releases,
            context.reporter.step,
        ),
    )
    return update_outcome(outcome, converge=converge.Result(changed=changed_by_machine))


def run_converge(context: Context, outcome: Outcome) -> Outcome:
    """Apply the roles. Built-in objects are applied once the API responds, because kubelets need them."""
    _register_deleted_nodes(context, outcome)
    _publish_state(context, outcome)
    changed_names = [change.machine for phase in outcome.software.switch.phases for change in phase]
    if outcome.software.switch.changes_minor_version and not trust.only_workers(
        outcome.inventory, changed_names
    ):
        converge.write_ansible_inventory(outcome.inventory, context.state, outcome.bundles)
        backup = kubernetes_version.save_backup(
            outcome.inventory, context.state, outcome.facts, context.reporter.step, context.now
        )
        context.reporter.note(f"Backup from before the change of the Kubernetes version: {backup}")
    _migrate_datastore(context, outcome)
    stop = threading.Event()
    token = outcome.pki.bootstrap_token if outcome.pki else ""
    with fan_out.background(
        lambda: builtin_objects.apply_when_api_ready(outcome.inventory, context.state, token, stop)
    ) as early_apply:
        try:
            result = _roll_out_in_phases(context, outcome)
        finally:
            stop.set()
    return update_outcome(outcome, converge=result, addons=early_apply.result())


def _register_deleted_nodes(context: Context, outcome: Outcome) -> None:
    step, limit = context.reporter.step, context.scope.limit
    for name in deleted_nodes.register_again(outcome.inventory, context.state, step, limit):
        context.reporter.note(
            f"{name} had no Node, so its kubelet was restarted. A cordon, and labels or taints that are not "
            "in the inventory, were lost with the old Node"
        )


def _roll_out_in_phases(context: Context, outcome: Outcome) -> converge.Result:
    """Apply the roles, in two rollouts if API servers and their clients get another minor version."""
    later_changes = kubernetes_version.second_rollout(outcome.inventory, outcome.software.switch)
    drains = kubernetes_version.nodes_to_drain(outcome.inventory, outcome.software.switch)
    if not later_changes:
        return _roll_out_roles(context, outcome, drains)
    has_kubelets_first = all(change.component != "kubelet" for change in later_changes)
    with kubernetes_version.holding_back(later_changes, outcome.facts, context.state):
        first_result = _roll_out_roles(context, outcome, drains if has_kubelets_first else ())
    result = _roll_out_roles(context, outcome, () if has_kubelets_first else drains)
    counts = {name: count + first_result.changed[name] for name, count in result.changed.items()}
    return msgspec.structs.replace(result, changed=counts)


def _roll_out_roles(context: Context, outcome: Outcome, drains: Sequence[str] = ()) -> converge.Result:
    inventory, state = outcome.inventory, context.state
    # Before the API has first responded, members that have started still wait for the others.
    has_etcd = not state.uninitialized_marker.exists() and any(
        outcome.facts[machine.name].has_etcd_data for machine in inventory.etcd
    )
    return rollouts.run(
        inventory,
        state,
        outcome.bundles,
        context.reporter.step,
        has_etcd=has_etcd,
        switch=outcome.software.switch,
        scope=context.scope,
        drains=drains,
        check_drain=workload_guard.drain_check(context, inventory, "kubeforge up"),
        opens_firewalls=limited_runs.opens_firewalls(
            context.scope, outcome.facts, identity.cluster_fingerprint(state)
        ),
    )


def _publish_state(context: Context, outcome: Outcome) -> None:
    """Copy the state to the control plane before its keys are used, so they are never only local."""
    members.record_members(context.state, outcome.inventory)
    if outcome.inventory.settings.backup.volumes:
        volume_keys.ensure(context.state)
    elif unfinished := journal.entries(context.state, journal.VOLUMES):
        # Without the nodes' programs, nothing could release the volumes that it holds.
        raise errors.StateError(
            f"backup.volumes is off, and {unfinished[0].subject} is not finished",
            hint=f"finish it with {unfinished[0].command}",
        )
    if backups.encrypt_keys(outcome.inventory.settings, context.state):
        context.reporter.note(
            "warning: the passphrase has changed, and scheduled backups will need the new one; if that is "
            "a mistake, correct it, and run kubeforge up again"
        )
    if backups.exported_backups_lack_encryption_keys(outcome.inventory.settings, context.state):
        context.reporter.note(
            "warning: scheduled backups do not contain the encryption key of Secrets; set a "
            f"passphrase: {encryption.HINT}"
        )
    if context.held:
        context.held.acquire_locks(outcome.inventory.control_plane)  # includes machines that rejoin
        context.held.publish(outcome.inventory.settings.name, new=True)


def _migrate_datastore(context: Context, outcome: Outcome) -> None:
    """Migrate the control-plane machine from SQLite to etcd before other members join."""
    inventory, fingerprint = outcome.inventory, identity.cluster_fingerprint(context.state)
    if not any(
        immutable_settings.migrates_to_etcd(inventory, machine_facts)
        for machine_facts in outcome.facts.values()
    ):
        return
    installed_machines = tuple(
        machine
        for machine in inventory.machines
        if ownership.belongs_to_cluster(outcome.facts[machine.name], fingerprint)
    )
    inventory = msgspec.structs.replace(inventory, machines=installed_machines)
    converge.write_ansible_inventory(inventory, context.state, outcome.bundles)
    converge.play(
        inventory,
        context.state,
        context.reporter.step,
        playbook="playbooks/datastore.yml",
        log_name="datastore",
        arguments=("--extra-vars", f"kubeforge_data_revision={backup.revision_after_restore()}"),
    )


def update_packages(context: Context, outcome: Outcome) -> Outcome:
    """Install the distribution's updates."""
    check = workload_guard.drain_check(context, outcome.inventory, "kubeforge up --packages")
    step, limit = context.reporter.step, context.scope.limit
    is_air_gap = bool(outcome.inventory.settings.software.air_gap)
    if without_apt := {
        name
        for name, found in outcome.facts.items()
        if not found.has_apt or (is_air_gap and found.uses_base_tree)
    }:
        context.reporter.note(
            f"{', '.join(sorted(without_apt))}: only the bundled packages are updated; use the "
            "distribution's tools for its own"
        )
        limit = frozenset(filter(context.scope.includes_machine, outcome.facts.keys() - without_apt))
    return update_outcome(
        outcome, updated=os_updates.run(outcome.inventory, context.state, step, limit, check)
    )


def preload_images(context: Context, outcome: Outcome) -> Outcome:
    """Load images on running nodes, before a rollout or a built-in object needs them.

    The run may be a repair, so a broken node does not stop it. A broken archive does if DNS may need it.
    """
    inventory = limited_runs.machines_within_limit(outcome.inventory, context.scope)
    names = {name for name, machine_facts in outcome.facts.items() if machine_facts.identity}
    try:
        if inventory.preloads_images:
            results = archives.run_on_working_nodes(inventory, context.state, context.reporter.step, names)
            outcome = update_outcome(outcome, images=results)
    except errors.MachineError as error:
        for problem in error.problems:
            context.reporter.note(f"warning: {problem}; missing images are sent after the rollout")
    except errors.BundleError as error:
        if inventory.settings.dns.provider != "kubeforge":
            raise  # The rollout may remove cluster-dns, and its replacement would have no image.
        context.reporter.note(f"warning: no images were sent before the rollout: {error}")
    # `load_images` tries again, and reports the failures.
    sent = archives.send_pushed_images(inventory, context.state, context.reporter.step, lambda _: None, names)
    return update_outcome(outcome, pushed_images=sent) if sent else outcome


def load_images(context: Context, outcome: Outcome) -> Outcome:
    """Load the archives' images and the pushed ones on the nodes that lack them."""
    inventory = limited_runs.machines_within_limit(outcome.inventory, context.scope)
    has_changed = outcome.upgrade or not outcome.converge or any(outcome.converge.changed.values())
    # Decompressing the archives again would be slow.
    if inventory.preloads_images and (has_changed or len(outcome.images) != len(inventory.cluster)):
        results = archives.run(inventory, context.state, context.reporter.step)
        preloaded = {result.machine: result for result in outcome.images}
        totals = (result if result.images else preloaded.get(result.machine, result) for result in results)
        outcome = update_outcome(outcome, images=tuple(totals))
    sent = archives.send_pushed_images(
        inventory,
        context.state,
        context.reporter.step,
        lambda text: context.reporter.note(f"warning: {text}"),
    )
    return update_outcome(outcome, pushed_images=(*outcome.pushed_images, *sent)) if sent else outcome


def apply_builtin_objects(context: Context, outcome: Outcome) -> Outcome:
    """Apply the built-in objects and label the nodes."""
    token = outcome.pki.bootstrap_token if outcome.pki else ""
    changed_objects = builtin_objects.run(
        outcome.inventory, context.state, token, context.reporter.step, context.scope.limit
    )
    pki.remove_bootstrap_token(context.state)
    if not (context.scope.limit or outcome.leaving or outcome.departing_last):
        _revoke_shared_certificates(context, outcome)
    if uncordoned_nodes := draining.uncordon_drained_nodes(context.state, outcome.inventory):
        context.reporter.note(f"uncordoned after a failed run: {', '.join(uncordoned_nodes)}")
    return update_outcome(outcome, addons=(*outcome.addons, *changed_objects))


def _revoke_shared_certificates(context: Context, outcome: Outcome) -> None:
    """Revoke what earlier releases gave to all nodes, now that every machine has been updated."""
    if credentials.revoke_shared_proxy_certificates(context.state) and context.held:
        context.held.publish(outcome.inventory.settings.name, new=False)


def remove_features(context: Context, outcome: Outcome, stops: str) -> Outcome:
    """Stop the features that are turned off, and only then delete their files and objects."""
    leaving = feature_removal.due(outcome.inventory, stops, context.scope)
    step, provider = context.reporter.step, outcome.inventory.settings.dns.provider
    if provider == "coredns" and feature_removal.stops_cluster_dns(outcome.inventory, leaving):
        dns_pods.wait_until_ready(context.state, step)
    outcome = update_outcome(
        outcome, inventory=feature_removal.run(outcome.inventory, context.state, leaving, step)
    )
    outcome = _roll_out_again(context, outcome)
    changed_objects = builtin_objects.run(outcome.inventory, context.state, "", step, context.scope.limit)
    return update_outcome(outcome, addons=(*outcome.addons, *changed_objects))


def close_previous_ports(context: Context, outcome: Outcome) -> Outcome:
    """Send the gateway's traffic to its new ports, and then close the ports that nothing uses any more."""
    has_gateway = outcome.inventory.previous_gateway_ports is not None
    outcome = update_outcome(outcome, inventory=outcome.inventory.without_previous_ports())
    if has_gateway:
        changed_objects = builtin_objects.run(
            outcome.inventory, context.state, "", context.reporter.step, None
        )
        outcome = update_outcome(outcome, addons=(*outcome.addons, *changed_objects))
        waiting.sleep_sync(gateway_ports.SETTLE_SECONDS)
    return _roll_out_again(context, outcome)


def _roll_out_again(context: Context, outcome: Outcome) -> Outcome:
    counts = collections.Counter(outcome.converge.changed if outcome.converge else {})
    result = _roll_out_roles(context, outcome)
    counts.update(result.changed)
    return update_outcome(outcome, converge=msgspec.structs.replace(result, changed=dict(counts)))


def start_encrypting(context: Context, outcome: Outcome) -> Outcome:
    """Let the API servers encrypt Secrets, now that all of them can read what the others write."""
    pki.run(outcome.inventory, context.state, context.now)
    _publish_state(context, outcome)
    return _roll_out_again(context, outcome)


def encrypt_secrets(context: Context, outcome: Outcome) -> Outcome:
    """Rewrite the Secrets from before the encryption. Every `up` repeats this until all are done."""
    state, rejected = context.state, list[str]()
    if pki.starts_encrypting(outcome.inventory, state):
        return outcome  # The API servers would store them unencrypted again.
    context.reporter.step("", "rewriting the Secrets")
    api_session.run(state, lambda api: credential_renewal.rewrite_secrets(api, rejected))
    if rejected:
        # Usually a webhook or a policy, which must not keep the rest of the inventory from being applied.
        context.reporter.note(
            f"warning: {len(rejected)} Secrets stay unencrypted, because the API rejects their update; allow "
            f"it, and run kubeforge up again. The first is {rejected[0]}"
        )
    else:
        states.write_atomic(state.encrypted_secrets_marker, "")
        for warning in journal.share(state):
            context.reporter.note(f"warning: {warning}")
    return outcome


def checks_features(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether a dead feature fails this run.

    A migration or an adoption has not brought all services yet. A rotation or a rollback, which holds the
    inventory back, has to finish whatever else is broken.
    """
    return not (inventory.migration or inventory.is_held_back or state.adoption_file.exists())


def run_verify(context: Context, outcome: Outcome) -> Outcome:
    """Verify that the cluster works."""
    result = verify.run(
        outcome.inventory,
        context.state,
        context.reporter.step,
        context.scope.limit,
        checks_features=checks_features(outcome.inventory, context.state),
    )
    for warning in result.warnings:
        context.reporter.note(f"warning: {warning}")
    if outcome.inventory.settings.network.plugin == "flannel" and outcome.extensions.changes:
        # Only now has flannel stopped using the links and routes of its previous mode.
        _roll_out_roles(context, outcome)
    system_packages.finish(context, outcome)
    return update_outcome(outcome, verify=result)


def retire_machines(context: Context, outcome: Outcome) -> Outcome:
    """Drain surplus and outdated nodes, and delete their machines.

    This runs late, so that their replacements are already working.
    """
    if outcome.departing_last:
        _remove_from_cluster(context, outcome, outcome.departing_last)
        # The remaining machines still allow traffic from the removed ones.
        _roll_out_roles(context, outcome)
    removed_names = {member.name for member in outcome.departing_last}
    if leaving_names := [name for name in outcome.leaving if name not in removed_names]:
        _delete_machines(context, outcome.inventory, leaving_names)
    if not context.scope.limit:
        credentials.revoke_shared_proxy_certificates(context.state)
    if context.held:
        # Publish the new membership for other administrators.
        context.held.publish(outcome.inventory.settings.name, new=False)
    return outcome


def _delete_machines(context: Context, inventory: model.Inventory, leaving_names: Sequence[str]) -> None:
    provider = provisioning.provider(inventory, context.state)
    if provider is None:
        return
    state, step = context.state, context.reporter.step
    drain.drain_nodes(inventory, state, leaving_names, step)
    departures = [losses.Departure(name, "deleted") for name in leaving_names]
    clearance = destruction.clear(
        inventory, state, departures, step, allows_data_loss=context.consent.data_loss
    )
    for warning in credentials.revoke(inventory, state, leaving_names):
        context.reporter.note(f"warning: {warning}")
    destruction.delete(provider, clearance, step)
    for warning in destruction.delete_volume_objects(state, clearance):
        context.reporter.note(f"warning: {warning}")
    drain.delete_nodes(context.state, leaving_names)
    members.remove_members(context.state, leaving_names)


def reconcile_addons(context: Context, outcome: Outcome) -> Outcome:
    """Reconcile the configured add-ons."""
    plugins = network_features.plugin_addons_in_use(outcome.inventory)
    result = addon_stage.run(outcome.sources, context.state, context.reporter.step, plugins)
    dns_warnings = dns_pods.check(
        outcome.inventory, context.state, context.reporter.step, waits=bool(outcome.addons or result.changes)
    )
    for warning in (*result.notes, *dns_warnings):
        context.reporter.note(f"warning: {warning}")
    return update_outcome(outcome, extensions=result)


def back_up(context: Context, outcome: Outcome) -> Outcome:
    """Take a backup, unless the target has a recent one of these control-plane machines and keys."""
    files = scheduled.take_due_backups(
        outcome.inventory, context.state, context.reporter.step, context.scope.limit
    )
    return update_outcome(outcome, backups=tuple(files))
