"""Computes a plan by running the real stages on a copy of the state, with Ansible in check mode.

Neither the machines nor the real state change. New keys are created in the copy and discarded.
"""

from __future__ import annotations

import contextlib
import datetime
import json
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from kubeforge import api_session, errors
from kubeforge.config import network_plugins
from kubeforge.inventory import clouds, connection, members
from kubeforge.inventory import model as inventories
from kubeforge.inventory.features import network as network_features
from kubeforge.operations.backup import lost_datastore
from kubeforge.operations.effects import changes as disruptions
from kubeforge.operations.effects.model import Disruption
from kubeforge.operations.images import stage as images
from kubeforge.operations.membership import recognition
from kubeforge.operations.membership import removal_plan as changes
from kubeforge.operations.migration import kinds as migration_kinds
from kubeforge.operations.upgrade import kubernetes_version, software, upgrade
from kubeforge.ssh import client as ssh
from kubeforge.stages.addons import dns_policies, sources
from kubeforge.stages.addons import stage as addons
from kubeforge.stages.builtin_objects import stage as builtin_objects
from kubeforge.stages.bundle import python_dependencies, scheduler_plugins
from kubeforge.stages.bundle import stage as bundle
from kubeforge.stages.converge import ansible, events, firewall, role_inputs, selection
from kubeforge.stages.converge import stage as converge
from kubeforge.stages.pki import stage as pki
from kubeforge.stages.preflight import checks, immutable_settings, kubelet_certificates, ownership
from kubeforge.stages.preflight import stage as preflight
from kubeforge.stages.provision import interface
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import identity, run_logs
from kubeforge.state import local as states
from kubeforge.state.remote import renewals
from kubeforge.workflows import limited_runs
from kubeforge.workflows.plan import model

Progress = Callable[[str, str], None]
_COPIED_DIRECTORIES = ("pki", "files", "ansible", "machines")
_REMOVED_KEY = re.compile(r'(.*"): null,?')


def run(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    progress: Progress,
    *,
    after_adoption: bool = False,
    scope: selection.Scope | None = None,
) -> model.Plan:
    """Return the plan. With `after_adoption`, it is that of the `up` which ends an open adoption.

    Raises: errors.KubeforgeError if it cannot be computed.
    """
    if not after_adoption:
        state.require_no_open_adoption()
    scope = scope or selection.Scope()
    configured_addons = sources.read(inventory)
    images.archive_paths(inventory)
    items_by_machine: dict[str, list[model.Item]] = {machine.name: [] for machine in inventory.machines}
    cluster = plan_departures(inventory, state)
    disruption = Disruption(limit=scope.limit)
    departing = changes.find_removals(inventory, members.read(state)).all_members
    disruptions.add_removals(disruption, (member.name for member in departing))
    pending_upgrade: upgrade.Upgrade | None = None
    skipped_machines: list[str] = []
    with temporary_copy(state) as state_copy:
        state_copy.adoption_file.unlink(missing_ok=True)
        recognition.release_host_keys(inventory, state_copy)
        identity.ensure_cluster_identity(state_copy, inventory.settings.name, now)
        if clouds.is_cloud_provider(inventory.settings):
            # A stack in a remote backend needs the real state's persistent passphrase.
            provider_state = state if inventory.settings.cloud.backend else state_copy
            missing_names = _plan_provider_resources(
                inventory, provider_state, items_by_machine, cluster, progress, disruption
            )
        elif inventory.settings.provider == "libvirt":
            missing_names = _plan_provider_resources(
                inventory, state, items_by_machine, cluster, progress, disruption
            )
        else:
            missing_names = _plan_machines(inventory, state, items_by_machine)
        cluster += _plan_pki(inventory, state_copy, now, items_by_machine)
        available_machines = [machine for machine in inventory.machines if machine.name not in missing_names]
        if available_machines and not missing_names:
            connected_inventory = provisioning.with_connections(inventory, state)
            pending_upgrade, inventory, skipped_machines = _plan_machine_changes(
                connected_inventory,
                state,
                state_copy,
                now,
                items_by_machine,
                cluster,
                progress,
                scope,
                disruption,
            )
            _plan_images(limited_runs.machines_within_limit(inventory, scope), state, items_by_machine)
        elif available_machines:
            cluster.append(
                model.Item(
                    kind="other",
                    text="some machines do not exist yet, so the changes on the others are not known",
                )
            )
    is_new_cluster = len(missing_names) == len(inventory.machines)
    cluster += _plan_builtin_objects(inventory, state, disruption, is_new_cluster=is_new_cluster)
    cluster += _plan_addons(inventory, configured_addons, state, disruption, is_new_cluster=is_new_cluster)
    machines = tuple(
        model.MachinePlan(name=name, items=tuple(items))
        for name, items in items_by_machine.items()
        if scope.includes_machine(name)
    )
    return model.Plan(
        machines=machines,
        cluster=tuple(cluster),
        upgrade=pending_upgrade,
        left_out=tuple(skipped_machines),
        disruption=disruption,
        warnings=() if is_new_cluster else dns_warnings(inventory, state),
    )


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


def plan_departures(inventory: inventories.Inventory, state: states.ClusterState) -> list[model.Item]:
    """Return which machines would leave the cluster.

    Raises: errors.ConfigError if removing them is invalid.
    """
    current_members = members.read(state)
    if problems := changes.removal_problems(inventory, current_members):
        raise errors.ConfigError(problems)
    leaving_members = changes.find_removals(inventory, current_members).all_members
    return [
        model.Item(kind="machine", text=f"{member.name} {changes.describe_removal(member, inventory)}")
        for member in leaving_members
    ]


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


def _plan_machines(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    items_by_machine: dict[str, list[model.Item]],
) -> set[str]:
    """Add the machines to create or start to the plan, and return those that cannot be inspected."""
    provider = provisioning.provider(inventory, state)
    if provider is None:
        return set()
    try:
        existing_machines = {machine.name: machine for machine in provider.describe()}
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error
    if reason := lost_datastore.detect_loss_from_machines(inventory, state, existing_machines):
        raise lost_datastore.lost_datastore_error(inventory, reason)
    missing_names: set[str] = set()
    for machine in inventory.machines:
        current_machine = existing_machines.get(machine.name)
        if current_machine is not None and current_machine.running:
            continue
        missing_names.add(machine.name)
        if current_machine is None:
            text = (
                f"create the machine ({machine.address}) and install everything for "
                f"{', '.join(machine.groups)}"
            )
        else:
            text = f"start the machine ({machine.address})"
        items_by_machine[machine.name].append(model.Item(kind="machine", text=text))
    return missing_names


def _plan_provider_resources(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    items_by_machine: dict[str, list[model.Item]],
    cluster: list[model.Item],
    progress: Progress,
    disruption: Disruption,
) -> set[str]:
    """Add cloud or hypervisor changes to the plan, and return machines that cannot be inspected."""
    provider = provisioning.provider(inventory, state)
    if provider is None:
        return set()
    try:
        changes = provider.preview(provisioning.machine_specs(inventory), progress)
        existing_machines = provider.describe()
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error
    existing_names = {machine.name for machine in existing_machines if machine.running}
    disruptions.add_removals(disruption, (machine.name for machine in existing_machines if machine.leaving))
    replaced_names = {change.machine for change in changes if change.action == "replace"} & existing_names
    disruptions.add_removals(disruption, replaced_names)
    missing_names = {spec.name for spec in provisioning.machine_specs(inventory)} - existing_names
    for change in changes:
        reason = f" ({change.why})" if change.why else ""
        item = model.Item(kind="machine", text=f"{change.action} {change.kind} {change.name}{reason}")
        items_by_machine.get(change.machine, cluster).append(item)
        if change.machine and change.action in ("create", "replace"):
            missing_names |= {change.machine} & set(items_by_machine)
    return missing_names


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
    inventory: inventories.Inventory,
    state: states.ClusterState,
    state_copy: states.ClusterState,
    now: datetime.datetime,
    items_by_machine: dict[str, list[model.Item]],
    cluster: list[model.Item],
    progress: Progress,
    scope: selection.Scope,
    disruption: Disruption,
) -> tuple[upgrade.Upgrade | None, inventories.Inventory, list[str]]:
    """Add machine changes to the plan.

    Return any upgrade, the inventory with discovered addresses, and the changed machines outside the limit.
    """
    fingerprint = identity.cluster_fingerprint(state)
    facts_by_name = preflight.run(
        inventory,
        state_copy.known_hosts,
        progress,
        fingerprint,
        preflight.cached_facts_outside_limit(inventory, state, scope.limit),
        lambda found: migration_kinds.require_no_changes(inventory, found, state),
        members.read(state),
    )
    recognized = recognition.recognize(inventory, state_copy, facts_by_name)
    if reason := recognized.loss or lost_datastore.detect_loss_from_facts(inventory, state, facts_by_name):
        raise lost_datastore.lost_datastore_error(inventory, reason)
    moving_names = _plan_addresses(inventory, state, recognized.replaced, cluster)
    disruptions.add_removals(disruption, recognized.replaced)
    inventory = checks.with_second_addresses(inventory, facts_by_name, members.read(state))
    kubelet_certificates.enable_verification(inventory, facts_by_name, state_copy, now)
    for name, machine_facts in facts_by_name.items():
        if immutable_settings.migrates_to_etcd(inventory, machine_facts):
            text = "move the data from SQLite into etcd; the API is unavailable for a few seconds"
            items_by_machine[name].append(model.Item(kind="other", text=text))
    pending_changes = software.prepare_software_changes(
        inventory, facts_by_name, state_copy, lambda text: progress("", text), limit=scope.limit
    )
    new_names = [
        name
        for name, machine_facts in facts_by_name.items()
        if not ownership.belongs_to_cluster(machine_facts, fingerprint)
    ]
    leaving_names = [
        member.name for member in changes.find_removals(inventory, members.read(state)).all_members
    ]
    limited_runs.check(
        inventory,
        scope,
        new=new_names,
        moving=moving_names,
        leaving=[*leaving_names, *recognized.replaced],
        upgrades_etcd=bool(pending_changes.etcd_steps),
    )
    for name, text in pending_changes.switch.changes:
        items_by_machine[name].append(model.Item(kind="service", text=text))
    cluster += [model.Item(kind="risk", text=text) for text in pending_changes.switch.risks]
    cluster += [
        model.Item(kind="other", text=text)
        for text in kubernetes_version.describe_steps(inventory, pending_changes.switch)
    ]
    if versions := ", then ".join(step.version for step in pending_changes.etcd_steps):
        text = f"back up etcd, and upgrade one member at a time to {versions}; this cannot be rolled back"
        cluster.append(model.Item(kind="other", text=text))
    targets = {
        machine.name: python_dependencies.Target(
            facts_by_name[machine.name].python_version, facts_by_name[machine.name].arch
        )
        for machine in inventory.cluster
    }
    bundles_by_target = bundle.run(
        list(targets.values()),
        inventory.settings.images,
        state_copy,
        lambda text: progress("", text),
        extras=inventory.node_extras,
    )
    settings, inventory_dir = inventory.settings.scheduler, inventory.path.parent
    scheduler_plugins.run(settings, inventory_dir, state_copy, lambda text: progress("", text))
    generated_inventory = converge.write_ansible_inventory(
        inventory, state_copy, {name: bundles_by_target[target] for name, target in targets.items()}
    )
    inputs = role_inputs.role_input_digests(generated_inventory, state_copy.root)
    skipped_machines = selection.outdated_machines_outside_limit(inventory, state_copy, inputs, scope)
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
    pending_upgrade = limited_runs.upgrade_within_limit(
        inventory, scope, upgrade.plan_upgrade(inventory, facts_by_name, fingerprint)
    )
    disruptions.add_machines(disruption, facts_by_name)
    disruptions.add_upgrades(disruption, inventory, pending_upgrade, pending_changes.switch)
    disruptions.add_role_changes(
        disruption,
        {name: [item.diff or item.text for item in items] for name, items in items_by_machine.items()},
    )
    return pending_upgrade, inventory, skipped_machines


def _plan_addresses(
    inventory: inventories.Inventory,
    state: states.ClusterState,
    replaced: frozenset[str],
    cluster: list[model.Item],
) -> list[str]:
    """Add the members that move or are `replaced` to the plan, and return those that move.

    Raises: errors.ConfigError if that cannot be done in one run.
    """
    recorded = members.read(state)
    if problems := changes.removal_problems(inventory, recorded, replaced):
        raise errors.ConfigError(problems)
    moves = changes.find_moves(inventory, recorded, replaced)
    lines = [f"{name} {changes.describe_removal(recorded[name], inventory)}" for name in sorted(replaced)]
    lines += [f"{member.name} {changes.describe_move(member, inventory)}" for member in moves]
    cluster += [model.Item(kind="machine", text=line) for line in lines]
    if moving_count := sum("etcd" in member.roles for member in moves):
        text = "update etcd's peer URLs"
        if 2 * moving_count >= len(inventory.etcd) > 1:
            text += (
                "; if no quorum forms, the member with the newest data starts alone, and the others rejoin it"
            )
        cluster.append(model.Item(kind="other", text=text))
    return [member.name for member in moves]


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
    if not inventory.settings.images.archives or not state.super_admin_kubeconfig.exists():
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
