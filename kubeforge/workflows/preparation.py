"""The stages that get machines, facts, keys and bundles ready, before any service is changed."""

from __future__ import annotations

from kubeforge import errors
from kubeforge.inventory import clouds, example_addresses, members
from kubeforge.operations.backup import lost_datastore
from kubeforge.operations.images import stage as archives
from kubeforge.operations.membership import credentials, lost_volumes, recognition, removal_plan
from kubeforge.operations.migration import kinds as migration_kinds
from kubeforge.operations.upgrade import feature_removal, software, upgrade
from kubeforge.stages import admin_host
from kubeforge.stages.addons import sources as addon_sources
from kubeforge.stages.addons import webhook_cleanup as webhooks
from kubeforge.stages.builtin_objects import drain, volume_losses
from kubeforge.stages.bundle import python_dependencies, release, scheduler_plugins
from kubeforge.stages.bundle import stage as bundle
from kubeforge.stages.converge import ansible, firewall
from kubeforge.stages.pki import stage as pki
from kubeforge.stages.preflight import checks, kubelet_certificates, ownership, trust
from kubeforge.stages.preflight import stage as preflight
from kubeforge.stages.provision import interface
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import identity
from kubeforge.state import local as states
from kubeforge.state.remote import renewals
from kubeforge.workflows import limited_runs, new_machines, workload_guard
from kubeforge.workflows.context import Context, Outcome, update_outcome


def prepare(context: Context, outcome: Outcome) -> Outcome:
    """Load the add-ons, locate the image archives and prepare the admin host before anything is changed."""
    inventory = outcome.inventory
    archives.archive_paths(inventory)
    sources = addon_sources.read(inventory)
    if admin_host.has_new_machines(inventory, context.state):
        admin_host.prepare_admin_host(
            inventory, context.state, context.now, lambda text: context.reporter.step("", text)
        )
    return update_outcome(outcome, sources=sources)


def provision_machines(context: Context, outcome: Outcome) -> Outcome:
    """Create or start the machines."""
    provider = provisioning.provider(outcome.inventory, context.state)
    if provider is None:
        return outcome
    try:
        existing_machines = provider.describe()
        if outcome.inventory.settings.provider == "local" and not context.start_empty:
            names = [machine.name for machine in existing_machines]
            if reason := lost_datastore.detect_loss_from_machines(outcome.inventory, context.state, names):
                raise lost_datastore.lost_datastore_error(outcome.inventory, reason)
        old_identities = {machine.name: machine.identity for machine in existing_machines if machine.running}
        specs = provisioning.machine_specs(outcome.inventory)
        new_names = {spec.name for spec in specs} - set(old_identities)
        has_removals = any(machine.leaving for machine in existing_machines)
        if (new_names or has_removals) and (
            cost := provisioning.describe_cost(outcome.inventory, context.state)
        ):
            context.reporter.note(cost)
        machines = provider.ensure(specs, context.reporter.step)
        machine_states = provider.describe()
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error
    recreated_names = [
        machine.name
        for machine in machine_states
        if machine.recreated or old_identities.get(machine.name, "") != machine.identity
    ]
    if new_names or recreated_names:
        ansible.drop_ssh_connections(context.state)
    members.forget_second_addresses(context.state, [*new_names, *recreated_names])
    # Delete the Nodes of recreated machines, which would keep the old machine's identity.
    replaced_names = [name for name in recreated_names if name in old_identities]
    for warning in credentials.revoke(outcome.inventory, context.state, replaced_names, force=True):
        context.reporter.note(f"warning: {warning}")
    drain.delete_nodes(context.state, replaced_names)
    if any(machine.recreated for machine in machine_states):
        clouds.clear_recreated_flags(context.state)
    return update_outcome(
        outcome,
        inventory=provisioning.add_connection_details(outcome.inventory, machines, context.state),
        leaving=tuple(machine.name for machine in machine_states if machine.leaving),
    )


def check_machines(context: Context, outcome: Outcome) -> Outcome:
    """Gather facts and run the preflight checks."""
    example_addresses.reject_example_addresses(outcome.inventory)  # before locking would connect to them
    if context.held:
        context.held.acquire_locks(outcome.inventory.control_plane)  # includes newly created machines
    fingerprint = identity.cluster_fingerprint(context.state)
    excluded_facts = preflight.cached_facts_outside_limit(
        outcome.inventory, context.state, context.scope.limit
    )
    current_members = members.read(context.state)
    facts_by_name = preflight.run(
        outcome.inventory,
        context.state.known_hosts,
        context.reporter.step,
        fingerprint,
        excluded_facts,
        lambda found: migration_kinds.require_no_changes(outcome.inventory, found, context.state),
        current_members,
    )
    for warning in checks.warnings(outcome.inventory, facts_by_name, fingerprint):
        context.reporter.note(f"warning: {warning}")
    cluster_id = next(
        (
            machine_facts.identity.cluster
            for machine_facts in trust.of_control_plane(outcome.inventory, facts_by_name).values()
            if machine_facts.identity
        ),
        None,
    )
    identity.ensure_cluster_identity(context.state, outcome.inventory.settings.name, context.now, cluster_id)
    if blocking_machines := kubelet_certificates.enable_verification(
        outcome.inventory, facts_by_name, context.state, context.now
    ):
        context.reporter.note(
            "warning: the API servers cannot verify the kubelet certificates of "
            f"{', '.join(blocking_machines)} yet, so verification stays off; run kubeforge up once more"
        )
    recognized = recognition.recognize(outcome.inventory, context.state, facts_by_name)
    for name in sorted(recognized.still_running):
        context.reporter.note(
            f"warning: the previous machine {name} still runs at {current_members[name].address}. "
            "Replacing it does not uninstall it, so erase its disk, which has keys and data of this cluster"
        )
    replaced = recognized.replaced - recognized.lost
    current_members = {name: item for name, item in current_members.items() if name not in recognized.lost}
    if problems := removal_plan.removal_problems(outcome.inventory, current_members, replaced):
        raise errors.ConfigError(problems, hint="nothing was changed")
    new_names = {
        name
        for name, machine_facts in facts_by_name.items()
        if not ownership.belongs_to_cluster(machine_facts, fingerprint)
    }
    new_machines.accept_losses(context, outcome.inventory, facts_by_name, recognized, new_names)
    for warning in lost_volumes.lost_volume_warnings(outcome.inventory, context.state, new_names):
        context.reporter.note(f"warning: {warning}")
    early_removals, late_removals = removal_plan.split_before_and_after_converge(
        outcome.inventory, current_members, replaced
    )
    moves = removal_plan.find_moves(outcome.inventory, current_members, replaced)
    inventory = checks.with_second_addresses(outcome.inventory, facts_by_name, current_members)
    inventory = feature_removal.with_leaving_features(inventory, facts_by_name)
    outcome = update_outcome(
        outcome,
        inventory=inventory,
        facts=facts_by_name,
        departing=early_removals,
        departing_last=late_removals,
        moving=tuple(member.name for member in moves),
    )
    _warn_about_firewalls(context, outcome, fingerprint)
    pending_changes = software.prepare_software_changes(
        inventory,
        facts_by_name,
        context.state,
        lambda text: context.reporter.step("", text),
        limit=context.scope.limit,
        kept_packages=context.kept_packages,
    )
    leaving_names = [*(member.name for member in (*early_removals, *late_removals)), *outcome.leaving]
    limited_runs.check(
        inventory,
        context.scope,
        new=new_names,
        moving=outcome.moving,
        leaving=leaving_names,
        upgrades_etcd=bool(pending_changes.etcd_steps),
    )
    preflight.cache_facts(context.state, facts_by_name)
    if (replaced or pending_changes.switch.risks) and not context.risks_confirmed:
        risks = [
            f"{name} {removal_plan.describe_removal(current_members[name], inventory)}"
            for name in sorted(replaced)
        ]
        risks += volume_losses.data_loss_warnings(context.state, replaced) if replaced else ()
        raise errors.UnconfirmedChange(
            [*risks, *pending_changes.switch.risks], hint="confirm these risks with: kubeforge up --yes"
        )
    outcome = update_outcome(outcome, software=pending_changes)
    workload_guard.check_changes(context, outcome)
    return update_outcome(outcome, webhooks=webhooks.find_stale_webhooks(outcome.sources, context.state))


def _warn_about_firewalls(context: Context, outcome: Outcome, fingerprint: identity.Fingerprint) -> None:
    """Name the rules that keep clients out of the machines that this run installs or upgrades."""
    releases, current = upgrade.machine_releases(outcome.facts, fingerprint), release.release_name()
    machines = [
        machine
        for machine in outcome.inventory.machines
        if releases.get(machine.name) != current
        and (context.scope.limit is None or machine.name in context.scope.limit)
    ]
    for warning in firewall.grouped_lockout_warnings(outcome.inventory, context.state, machines):
        context.reporter.note(f"warning: {warning}")


def ensure_pki(context: Context, outcome: Outcome) -> Outcome:
    """Create and renew keys and certificates."""
    if context.state.is_new_cluster:
        states.write_atomic(context.state.uninitialized_marker, "")
    renewals.import_renewed_certificates(outcome.inventory, context.state, context.now)
    inventory_in_scope = limited_runs.machines_within_limit(outcome.inventory, context.scope)
    new_machines.revoke_predecessors(context, inventory_in_scope, outcome.facts, has_api=not outcome.moving)
    credentials.readmit(context.state, [machine.name for machine in inventory_in_scope.machines])
    credentials.delete_revoked_kubelet_certificates(inventory_in_scope, context.state, outcome.facts)
    joining_names = kubelet_certificates.nodes_needing_bootstrap(
        outcome.inventory, outcome.facts, context.state, context.now
    )
    result = pki.run(
        outcome.inventory, context.state, context.now, joining=joining_names, may_start_encrypting=False
    )
    if result.encrypts_later and context.scope.limit:
        context.reporter.note(
            "warning: Secrets are encrypted only after a run of kubeforge up without --limit"
        )
    for warning in result.warnings:
        context.reporter.note(f"warning: {warning}")
    return update_outcome(outcome, pki=result)


def build_bundles(context: Context, outcome: Outcome) -> Outcome:
    """Build the bundles that let nodes install offline."""
    target_by_machine = node_targets(outcome)
    bundles_by_target = bundle.run(
        list(target_by_machine.values()),
        outcome.inventory.settings.images,
        context.state,
        lambda text: context.reporter.step("", text),
        extras=outcome.inventory.node_extras,
    )
    settings, inventory_dir = outcome.inventory.settings.scheduler, outcome.inventory.path.parent
    scheduler_plugins.run(
        settings, inventory_dir, context.state, lambda text: context.reporter.step("", text)
    )
    pending_upgrade = upgrade.plan_upgrade(
        outcome.inventory, outcome.facts, identity.cluster_fingerprint(context.state)
    )
    pending_upgrade = limited_runs.upgrade_within_limit(outcome.inventory, context.scope, pending_upgrade)
    return update_outcome(
        outcome,
        bundles={name: bundles_by_target[target] for name, target in target_by_machine.items()},
        upgrade=pending_upgrade,
    )


def node_targets(outcome: Outcome) -> dict[str, python_dependencies.Target]:
    """Return each node's Python and CPU."""
    facts_by_name = outcome.facts
    return {
        machine.name: python_dependencies.Target(
            facts_by_name[machine.name].python_version, facts_by_name[machine.name].arch
        )
        for machine in outcome.inventory.cluster
    }
