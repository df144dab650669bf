"""Makes the plan of `up` on a copy of the state, and adds a preview of each step's files and objects.

Neither the machines nor the real state change. New keys are created in the copy and discarded, and Ansible
runs in check mode.
"""

import contextlib
import datetime
import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from kubeforge import api_session, errors
from kubeforge.addons import dns_policies, sources
from kubeforge.addons import reconciliation as addons
from kubeforge.air_gap import check as air_gap
from kubeforge.change import consent
from kubeforge.commands import limited_runs, pipeline, preparation
from kubeforge.commands.context import update_outcome
from kubeforge.commands.decisions import decision, disruptions, observation
from kubeforge.commands.plan import model
from kubeforge.config import network_plugins
from kubeforge.converge import ansible, events, firewall, role_inputs, selection
from kubeforge.converge import playbooks as converge
from kubeforge.destruction import losses
from kubeforge.destruction import machines as destruction
from kubeforge.effects.model import Disruption
from kubeforge.images import loading as images
from kubeforge.inventory import clouds, connection
from kubeforge.inventory import model as inventories
from kubeforge.inventory.features import network as network_features
from kubeforge.membership import recognition
from kubeforge.migrations import record, schedule
from kubeforge.objects import builtin_objects
from kubeforge.pki import issuing as pki
from kubeforge.preflight import kubelet_certificates
from kubeforge.progress import StepReporter
from kubeforge.providers import interface, provisioning
from kubeforge.remote_state import renewals
from kubeforge.ssh import client as ssh
from kubeforge.state import identity, journal, run_logs, volume_keys
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
_COPIED_DIRECTORIES = ("pki", "files", "ansible", "machines")
_SHOWN_INSTEAD = consent.Consent(
    removals=True, risks=True, pod_restarts=True, continuation=True, downtime=True
)
_REMOVED_KEY = re.compile(r'(.*"): null,?')


def run(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    progress: Progress,
    *,
    after_adoption: bool = False,
    scope: selection.Scope | None = None,
    allows_pod_restarts: bool = False,
    packages: bool = False,
) -> model.Plan:
    """Return the plan. With `after_adoption`, it is that of the `up` which ends an open adoption.

    The changes to machines are those before a migration, or those of its current step. With `packages`,
    every machine is assumed to need a reboot.

    Raises: errors.KubeforgeError with the refusals that `up` would not ask about, or has no flag for.
    """
    if not after_adoption:
        journal.require_allowed(state, "plan")
    air_gap.require_complete(inventory)
    wanted, configured_addons = inventory, sources.read(inventory)
    images.archive_paths(inventory)
    if inventory.settings.backup.volumes:
        volume_keys.require_passphrase(state)
    items_by_machine: dict[str, list[model.Item]] = {machine.name: [] for machine in inventory.machines}
    cluster: list[model.Item] = []
    with temporary_copy(state) as state_copy:
        context = pipeline.Context(
            state=state_copy,
            reporter=StepReporter(progress),
            now=now,
            consent=consent.Consent(pod_restarts=allows_pod_restarts),
            may_migrate=True,
            scope=scope or selection.Scope(),
        )
        recognition.release_host_keys(inventory, state_copy)
        provided = _plan_provider(
            schedule.current_inventory(record.read(state), wanted), state, context, items_by_machine, cluster
        )
        outcome = pipeline.begin(context, inventory, packages=packages)
        outcome = update_outcome(outcome, sources=configured_addons, leaving=provided.leaving)
        request = preparation.request_for(context, outcome)
        if provided.missing:
            observed = observation.observe_records(wanted, state_copy, request, provided.existing)
            observation.observe_migration_of_members(
                observed, state_copy, request, progress, provided.missing
            )
        else:
            wanted = provisioning.with_connections(wanted, state)
            observed = observation.observe(wanted, state_copy, request, progress)
            air_gap.require_machines(wanted, observed.facts)
        plan = decision.decide(wanted, observed, request)
        consent.require(plan.refusals, _SHOWN_INSTEAD)
        state_copy.adoption_file.unlink(missing_ok=True)
        identity.ensure_cluster_identity(state_copy, inventory.settings.name, now)
        inventory = _without_leaving_features(plan.inventory)
        for machine in plan.machines:
            items_by_machine[machine.name] += machine.items
        cluster += _plan_pki(inventory, state_copy, now, items_by_machine)
        if observed.facts:
            outcome = update_outcome(outcome, inventory=inventory, facts=observed.facts)
            plan = _plan_machine_changes(plan, context, outcome, state, items_by_machine)
            _plan_images(
                limited_runs.machines_within_limit(inventory, context.scope), state, items_by_machine
            )
        elif len(provided.missing) < len(inventory.machines):
            text = "some machines do not exist yet, so the changes on the others are not known"
            cluster.append(model.Item(kind="other", text=text))
            plan.disruption.notes.append("the other machines' changes are checked once all machines exist")
    is_new_cluster, disruption = len(provided.missing) == len(inventory.machines), plan.disruption
    disruptions.add_removals(disruption, provided.replaced)
    plan = msgspec.structs.replace(plan, departures=(*plan.departures, *provided.recreated))
    cluster += _plan_builtin_objects(inventory, state, disruption, is_new_cluster=is_new_cluster)
    cluster += _plan_addons(inventory, configured_addons, state, disruption, is_new_cluster=is_new_cluster)
    if "encrypt_secrets" in plan.steps:
        cluster.append(model.Item(kind="other", text="rewrite all Secrets, to encrypt the existing ones"))
    if packages:
        disruptions.add_os_updates(disruption, inventory)
        cluster.append(
            model.Item(kind="package", text="install OS updates, and reboot the machines that need it")
        )
    if disruption.concerns_pods:
        progress("", "checking the effect on workloads")
    return msgspec.structs.replace(
        preparation.with_effects(plan, state, wanted),
        machines=tuple(
            model.MachinePlan(name=name, items=tuple(items))
            for name, items in items_by_machine.items()
            if context.scope.includes_machine(name)
        ),
        cluster=(*plan.cluster, *cluster),
        warnings=(*plan.warnings, *(() if is_new_cluster else dns_warnings(inventory, state))),
    )


def _without_leaving_features(inventory: inventories.Inventory) -> inventories.Inventory:
    """Return the inventory that the last rollout applies."""
    machines = tuple(msgspec.structs.replace(machine, leaving_features=()) for machine in inventory.machines)
    return msgspec.structs.replace(inventory, machines=machines).without_previous_ports()


def dns_warnings(inventory: inventories.Inventory, state: states.ClusterState) -> tuple[str, ...]:
    """Return the warning about NetworkPolicies that block DNS. Other items report an unavailable API."""
    if network_plugins.needs_dns_pods(inventory.settings) and state.super_admin_kubeconfig.exists():
        with contextlib.suppress(api_session.ApiError):
            return tuple(
                api_session.run(
                    state,
                    lambda api: dns_policies.find_warnings(api, inventory),
                    patience=api_session.Patience.BRIEF,
                )
            )
    return ()


@contextlib.contextmanager
def temporary_copy(state: states.ClusterState) -> Iterator[states.ClusterState]:
    """Yield a temporary copy of the state. The bundle is omitted, because it comes from the cache."""
    with tempfile.TemporaryDirectory(prefix="kubeforge-plan-") as name:
        state_copy = states.ClusterState(Path(name) / "state")
        state_copy.root.mkdir(mode=0o700)
        if state.exists():
            for entry in state.root.iterdir():
                if entry.name in _COPIED_DIRECTORIES:
                    shutil.copytree(entry, state_copy.root / entry.name)
                elif entry.is_file() and entry.name != "lock":
                    shutil.copy2(entry, state_copy.root / entry.name)
        try:
            yield state_copy
        except errors.MachineError as error:
            error.hint = error.hint.replace(str(state_copy.known_hosts), str(state.known_hosts))
            raise
        finally:
            ansible.drop_ssh_connections(state_copy)


class _Provided(msgspec.Struct, frozen=True, kw_only=True):
    """The provider's machines. The `missing` ones cannot be inspected."""

    existing: tuple[str, ...] = ()
    missing: frozenset[str] = frozenset()
    leaving: tuple[str, ...] = ()
    replaced: frozenset[str] = frozenset()
    recreated: tuple[losses.Departure, ...] = ()


def _plan_provider(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    context: pipeline.Context,
    items_by_machine: dict[str, list[model.Item]],
    cluster: list[model.Item],
) -> _Provided:
    is_cloud = clouds.is_cloud_provider(inventory.settings)
    if is_cloud:
        identity.ensure_cluster_identity(context.state, inventory.settings.name, context.now)
    # A stack in a remote backend needs the real state's persistent passphrase.
    provider = provisioning.provider(
        inventory, context.state if is_cloud and not inventory.settings.cloud.backend else state
    )
    try:
        if provider is None:
            return _Provided()
        if inventory.settings.provider == "local":
            return _plan_machines(inventory, provider, items_by_machine)
        return _plan_provider_resources(inventory, context, provider, items_by_machine, cluster)
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error


def _plan_machines(
    inventory: inventories.Inventory,
    provider: interface.Provider,
    items_by_machine: dict[str, list[model.Item]],
) -> _Provided:
    """Add the local machines to create or start to the plan."""
    existing = {machine.name: machine for machine in provider.describe()}
    missing = [
        item for item in inventory.machines if item.name not in existing or not existing[item.name].running
    ]
    for machine in missing:
        text = (
            f"create the machine ({machine.address}) and install everything for {', '.join(machine.groups)}"
        )
        text = f"start the machine ({machine.address})" if machine.name in existing else text
        items_by_machine[machine.name].append(model.Item(kind="machine", text=text))
    return _Provided(
        existing=tuple(existing),
        missing=frozenset(machine.name for machine in missing),
        leaving=tuple(name for name, machine in existing.items() if machine.leaving),
    )


def _plan_provider_resources(
    inventory: inventories.Inventory,
    context: pipeline.Context,
    provider: interface.Provider,
    items_by_machine: dict[str, list[model.Item]],
    cluster: list[model.Item],
) -> _Provided:
    """Add cloud or hypervisor changes to the plan."""
    specs = provisioning.machine_specs(inventory)
    changes, existing = provider.preview(specs, context.reporter.step), provider.describe()
    running_names = {machine.name for machine in existing if machine.running}
    missing_names = {spec.name for spec in specs} - running_names
    for change in changes:
        reason = f" ({change.why})" if change.why else ""
        item = model.Item(kind="machine", text=f"{change.action} {change.kind} {change.name}{reason}")
        items_by_machine.get(change.machine, cluster).append(item)
        if change.machine in items_by_machine and change.action in ("create", "replace"):
            missing_names.add(change.machine)
    return _Provided(
        existing=tuple(machine.name for machine in existing),
        missing=frozenset(missing_names),
        leaving=tuple(machine.name for machine in existing if machine.leaving),
        replaced=frozenset(change.machine for change in changes if change.action == "replace")
        & running_names,
        recreated=tuple(destruction.recreations(inventory, context.state, changes)),
    )


def _plan_pki(
    inventory: inventories.Inventory,
    state_copy: states.ClusterState,
    now: datetime.datetime,
    items_by_machine: dict[str, list[model.Item]],
) -> list[model.Item]:
    """Plan key and certificate changes, unless new cloud machines have no addresses yet."""
    if all(machine.address for machine in inventory.machines):
        if (state_copy.ansible_dir / "inventory.yml").exists():
            renewals.import_renewed_certificates(
                provisioning.with_connections(inventory, state_copy), state_copy, now
            )
        return _plan_certificates(pki.run(inventory, state_copy, now), items_by_machine)
    text = "issue the certificates that name the new machines, once their addresses are known"
    return [model.Item(kind="certificate", text=text)]


def _plan_certificates(keys: pki.Result, items_by_machine: dict[str, list[model.Item]]) -> list[model.Item]:
    cluster: list[model.Item] = []
    for change in keys.changes:
        subject = change.path or f"the keys of {change.machine}"
        item = model.Item(kind="certificate", text=f"{change.action} {subject} ({change.reason})")
        items_by_machine.get(change.machine, cluster).append(item)
    return cluster


def _plan_machine_changes(
    plan: model.Plan,
    context: pipeline.Context,
    outcome: pipeline.Outcome,
    state: states.ClusterState,
    items_by_machine: dict[str, list[model.Item]],
) -> model.Plan:
    """Add what the roles would change, and return the plan with the changed machines outside the limit."""
    inventory, state_copy, scope, progress = (
        outcome.inventory,
        context.state,
        context.scope,
        context.reporter.step,
    )
    kubelet_certificates.enable_verification(inventory, outcome.facts, state_copy, context.now)
    bundles = preparation.build_bundles(context, outcome).bundles
    generated_inventory = converge.write_ansible_inventory(inventory, state_copy, bundles)
    inputs = role_inputs.role_input_digests(generated_inventory, state_copy.root)
    skipped_machines = selection.outdated_machines_outside_limit(inventory, state_copy, inputs, scope)
    in_scope = [item for item in inventory.machines if scope.includes_machine(item.name)]
    with_python = frozenset(item.name for item in in_scope if outcome.facts[item.name].can_run_roles)
    for bare in (item for item in in_scope if item.name not in with_python):
        text = f"install everything for {', '.join(bare.groups)}; without Python, it has no preview"
        items_by_machine[bare.name].append(model.Item(kind="machine", text=text))
    scope = msgspec.structs.replace(scope, limit=with_python)
    if (
        selected_work := selection.select_machines_and_roles(inventory, state_copy, inputs, scope, progress)
    ).machines:
        for name, items in _plan_role_changes(inventory, state, state_copy, selected_work, progress).items():
            items_by_machine[name] += items
            machine = inventory.find_machine(name)
            if machine and any(item.text == firewall.CONFIGURATION_PATH for item in items):
                items_by_machine[name] += [
                    model.Item(kind="firewall", text=line)
                    for line in firewall.describe_firewall_rules(inventory, machine)
                ]
            if machine and any(
                item.text in (firewall.CONFIGURATION_PATH, firewall.PROGRAM_PATH) for item in items
            ):
                items_by_machine[name] += _firewall_risks(inventory, state_copy, machine)
    disruptions.add_role_changes(
        plan.disruption,
        {name: [item.diff or item.text for item in items] for name, items in items_by_machine.items()},
    )
    return msgspec.structs.replace(plan, left_out=tuple(skipped_machines))


def _firewall_risks(
    inventory: inventories.Inventory, state: states.ClusterState, machine: inventories.Machine
) -> list[model.Item]:
    try:
        warnings = firewall.lockout_warnings(inventory, state, machine)
    except ssh.Unreachable as error:
        warnings = [f"its own firewall rules could not be checked ({error})"]
    return [model.Item(kind="risk", text=text) for text in warnings]


def _plan_role_changes(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    state_copy: states.ClusterState,
    selected_work: selection.Selection,
    progress: Progress,
) -> dict[str, list[model.Item]]:
    """Run the selected roles in check mode."""
    playbook_events: list[events.Event] = []

    def on_event(event: events.Event) -> None:
        playbook_events.append(event)
        if event.event == "start":
            progress(event.host, events.step_name(event.task))

    result = ansible.run(
        converge.SITE_PLAYBOOK,
        state_copy,
        len(inventory.machines),
        on_event,
        arguments=("--check", "--diff", *selected_work.playbook_arguments()),
        log_name="plan",
        secrets=connection.password_environment(inventory),
        hosts=inventory.machines,
    )
    # Keep Ansible's log, because the copy is deleted.
    if state.exists():
        states.write_atomic(run_logs.rotate_log(state, "plan"), result.log.read_bytes())
    if result.failures:
        error = converge.error_from_playbook_result(result)
        error.log_path = str(state.logs_dir / "plan.log") if state.exists() else ""
        raise error
    return model.items_from_events(playbook_events)


def _plan_images(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    items_by_machine: dict[str, list[model.Item]],
) -> None:
    """Add missing images to the plan. Before the first `up`, there is no runtime to query."""
    has_images = inventory.preloads_images or images.has_pushed_images(inventory, state)
    if not has_images or not state.super_admin_kubeconfig.exists():
        return
    for name, missing_images in images.missing_images(
        provisioning.with_connections(inventory, state), state
    ).items():
        items_by_machine[name] += [
            model.Item(kind="image", text=f"import {image}") for image in missing_images
        ]


def _plan_builtin_objects(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    disruption: Disruption,
    *,
    is_new_cluster: bool,
) -> list[model.Item]:
    """Plan changes to the built-in objects. A new cluster gets all of them."""
    if not state.super_admin_kubeconfig.exists():
        return [
            model.Item(
                kind="object", text="create the cluster's built-in objects (roles, DNS Service, labels)"
            )
        ]
    if is_new_cluster:
        return [model.Item(kind="object", text="cannot be compared while no machine is running")]
    try:
        changes = builtin_objects.plan_changes(inventory, state)
    except errors.VerifyError as error:
        disruption.notes.append("the effect of changed objects, labels and taints is not known")
        return [model.Item(kind="object", text=f"cannot be compared now: {error.message}")]
    disruptions.add_builtin_objects(disruption, changes)
    return [
        model.Item(
            kind="add-on" if change.addon else "object",
            text=f"{f'{change.addon}: ' if change.addon else ''}{change.action} {change.name}",
            diff=_format_patch(change.patch),
        )
        for change in changes
    ]


def _plan_addons(
    inventory: inventories.Inventory,
    configured_addons: tuple[sources.Addon, ...],
    state: states.ClusterState,
    disruption: Disruption,
    *,
    is_new_cluster: bool,
) -> list[model.Item]:
    """Plan changes to the configured add-ons."""
    if is_new_cluster or not state.super_admin_kubeconfig.exists():
        return [model.Item(kind="add-on", text=f"install {addon.name}") for addon in configured_addons]
    try:
        changes = addons.plan(configured_addons, state, network_features.plugin_addons_in_use(inventory))
    except errors.VerifyError as error:
        # Without add-ons, it is enough that `_plan_builtin_objects` reports the error.
        return (
            [model.Item(kind="add-on", text=f"cannot be compared now: {error.message}")]
            if configured_addons
            else []
        )
    disruptions.add_addons(disruption, changes)
    return [
        model.Item(kind="add-on", text=f"{name}: {change.action} {change.key}", diff=change.diff)
        for name, change in changes
    ]


def _format_patch(patch: dict[str, Any]) -> str:
    """Format a merge patch as a diff, in which null is a removed key."""
    lines = json.dumps(patch, indent=2).splitlines() if patch else []
    return "\n".join(
        f"-{removed[1]}" if (removed := _REMOVED_KEY.fullmatch(line)) else f"+{line}" for line in lines
    )
