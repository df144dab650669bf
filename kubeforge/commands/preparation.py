"""The stages that get machines, facts, keys and bundles ready, before any service is changed."""

import msgspec

from kubeforge import data_loss, fan_out
from kubeforge.addons import sources as addon_sources
from kubeforge.air_gap import check as air_gap_check
from kubeforge.change import consent
from kubeforge.commands import admin_host, limited_runs, new_machines, system_packages
from kubeforge.commands.context import Context, Outcome, update_outcome
from kubeforge.commands.decisions import decision, observation
from kubeforge.commands.decisions import model as plans
from kubeforge.converge import ansible
from kubeforge.destruction import machines as destruction
from kubeforge.effects import assessment, guard
from kubeforge.images import loading as archives
from kubeforge.inventory import applied, example_addresses, members, model
from kubeforge.membership import credentials
from kubeforge.pki import issuing as pki
from kubeforge.preflight import inspection as preflight
from kubeforge.preflight import kubelet_certificates
from kubeforge.providers import interface, provisioning
from kubeforge.remote_state import renewals
from kubeforge.rollout import lasting_changes
from kubeforge.software.bundle import air_gap, cpython, scheduler_plugins
from kubeforge.software.bundle import bundles as bundle
from kubeforge.state import local as states


def prepare(context: Context, outcome: Outcome) -> Outcome:
    """Load the add-ons, locate the image archives and prepare the admin host before anything is changed."""
    inventory = outcome.inventory
    air_gap_check.require_complete(inventory)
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
        old_identities = {machine.name: machine.identity for machine in existing_machines if machine.running}
        specs = provisioning.machine_specs(outcome.inventory)
        new_names = {spec.name for spec in specs} - set(old_identities)
        if new_names or outcome.inventory.settings.provider != "local":
            # Machines that do not exist cannot be observed, so preflight decides again.
            request, names = request_for(context, outcome), [machine.name for machine in existing_machines]
            observed = observation.observe_records(outcome.inventory, context.state, request, names)
            given = context.consent
            if given.empty_datastore:  # Members that went with the datastore need no removal.
                given = msgspec.structs.replace(given, removals=True)
            consent.require(decision.decide(outcome.inventory, observed, request).refusals, given)
        has_removals = any(machine.leaving for machine in existing_machines)
        if (new_names or has_removals) and (
            cost := provisioning.describe_cost(outcome.inventory, context.state)
        ):
            context.reporter.note(cost)
        machines = destruction.ensure(
            outcome.inventory,
            context.state,
            provider,
            context.reporter.step,
            allows_data_loss=context.consent.data_loss,
        )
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
    return update_outcome(
        outcome,
        inventory=provisioning.add_connection_details(outcome.inventory, machines, context.state),
        recreated=tuple(name for name in recreated_names if name in old_identities),
        leaving=tuple(machine.name for machine in machine_states if machine.leaving),
    )


def request_for(context: Context, outcome: Outcome) -> observation.Request:
    return observation.Request(
        now=context.now,
        stages=outcome.stages,
        scope=context.scope,
        packages=outcome.packages,
        may_migrate=context.may_migrate,
        resizes_nodes=context.may_migrate and context.consent.pod_restarts,
        addons=outcome.sources,
        leaving=outcome.leaving,
        kept_packages=context.kept_packages,
    )


def with_effects(
    plan: plans.Plan, state: states.ClusterState, wanted: model.Inventory | None, command: str = ""
) -> plans.Plan:
    """Add what a plan does to data and to workloads, and the refusals that follow from that."""
    verdict = destruction.assess(
        plan.inventory, state, plan.departures, moves_volumes=plan.disruption.moves_volumes
    )
    effects = assessment.assess(state, wanted, plan.disruption)
    effects = msgspec.structs.replace(effects, notes=(*verdict.notes, *effects.notes))
    return decision.with_effects(plan, effects, command, verdict.losses)


def confirm(
    context: Context, plan: plans.Plan, wanted: model.Inventory | None, command: str = ""
) -> plans.Plan:
    """Assess a plan's effect on workloads, and return it if the user has agreed to all of it.

    Nodes get the labels and taints of `wanted`. `command` is what the user runs to accept harm.

    Raises: errors.KubeforgeError with all refusals.
    """
    for warning in plan.warnings:
        context.reporter.note(f"warning: {warning}")
    if plan.disruption.concerns_pods:
        context.reporter.step("", "checking the effect on workloads")
    plan = with_effects(plan, context.state, wanted, command)
    try:
        consent.require(plan.refusals, context.consent)
    except consent.Question as question:
        question.problems += tuple(guard.describe_data(plan.effects.data))
        raise
    guard.enforce(plan.effects, context.reporter.note, allows_downtime=True, command=command)
    return plan


def check_machines(context: Context, outcome: Outcome) -> Outcome:
    """Observe the cluster and decide. Only then give up the machines that are gone."""
    wanted, state, request = outcome.inventory, context.state, request_for(context, outcome)
    example_addresses.reject_example_addresses(wanted)  # before locking would connect to them
    if context.held:
        context.held.acquire_locks(wanted.control_plane)  # includes newly created machines
    observed = observation.observe(wanted, state, request, context.reporter.step)
    air_gap_check.require_machines(wanted, observed.facts)
    plan = decision.decide(wanted, observed, request)
    try:
        plan = confirm(context, plan, wanted)
    except data_loss.Refused:  # The credentials of machines that are gone do not wait for that consent.
        new_machines.forget_recreated(context, outcome)
        new_machines.forget_nodeless(context, plan.inventory, plan.membership.already_left)
        raise
    if "bundle" in outcome.stages:  # A damaged download must stop the run before any machine is changed.
        mirror, store = wanted.settings.software.conda_mirror, air_gap.store_for(wanted)
        for python in observed.software.pythons.values():
            cpython.fetch(python, mirror, store, lambda text: context.reporter.step("", text))
    preflight.cache_facts(state, observed.facts)
    if blocking := kubelet_certificates.enable_verification(
        plan.inventory, observed.facts, state, context.now
    ):
        context.reporter.note(
            f"warning: the API servers cannot verify the kubelet certificates of {', '.join(blocking)} "
            "yet, so verification stays off; run kubeforge up once more"
        )
    new_machines.forget_recreated(context, outcome)
    new_machines.accept_losses(context, observed)
    new_machines.forget_nodeless(context, plan.inventory, plan.membership.already_left)
    return update_outcome(
        outcome,
        plan=plan,
        inventory=plan.inventory,
        facts=observed.facts,
        departing=plan.membership.first,
        departing_last=plan.membership.last,
        moving=tuple(member.name for member in plan.membership.moving),
        software=observed.software,
        upgrade=plan.upgrade,
        webhooks=observed.webhooks,
    )


def ensure_pki(context: Context, outcome: Outcome) -> Outcome:
    """Create and renew keys and certificates."""
    if context.state.is_new_cluster:
        states.write_atomic(context.state.uninitialized_marker, "")
    applied.begin(context.state, outcome.inventory)
    lasting_changes.record(outcome.inventory, context.state, outcome.facts, outcome.moving)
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
    software, store = outcome.inventory.settings.software, air_gap.store_for(outcome.inventory)
    architectures = {machine.name: outcome.facts[machine.name].arch for machine in outcome.inventory.cluster}
    pythons = cpython.choose_locks(software, context.state, set(architectures.values()))
    bundles = bundle.run(
        (pythons | outcome.software.pythons).values(),
        outcome.inventory.settings.images,
        context.state,
        lambda text: context.reporter.step("", text),
        extras=outcome.inventory.node_extras,
        store=store,
        conda_mirror=software.conda_mirror,
    )
    settings, inventory_dir = outcome.inventory.settings.scheduler, outcome.inventory.path.parent
    scheduler_plugins.run(
        settings, inventory_dir, context.state, lambda text: context.reporter.step("", text), store
    )
    return update_outcome(
        outcome, bundles={name: bundles[architecture] for name, architecture in architectures.items()}
    )


def provide_bundles(context: Context, outcome: Outcome) -> Outcome:
    """Build the bundles. Meanwhile, machines get the Python that installs them."""
    with fan_out.background(lambda: system_packages.install(context, outcome)) as installing:
        outcome = build_bundles(context, outcome)
    installing.result()
    return outcome
