"""Reads what a plan is decided from. It changes no machine, no API object and no key.

In the state directory it only keeps caches, new host keys, and the cluster's identity if that is missing.
For OS updates, it refreshes apt's package lists on the machines.
"""

import datetime
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from kubeforge import api_session, consent, errors
from kubeforge.addons import sources, webhook_cleanup
from kubeforge.backups import datastore, lost_datastore
from kubeforge.backups.partial import lost_addons
from kubeforge.change.step import Step
from kubeforge.commands import limited_runs, node_defaults, pending_objects
from kubeforge.commands.pending_objects import PendingObjects
from kubeforge.config import network_plugins
from kubeforge.consent import NO_CONSENT, Consent
from kubeforge.converge import backups, firewall, selection
from kubeforge.effects import assessment
from kubeforge.health import last_failure, public_ports
from kubeforge.images import loading
from kubeforge.inventory import applied, clouds, members, model, validate_networks
from kubeforge.membership import lost_volumes, recognition, removal_plan
from kubeforge.migrations import interface, kinds, record, schedule
from kubeforge.pki import issuing
from kubeforge.preflight import checks, facts, inspection, ownership, runtime_paths, trust
from kubeforge.preflight.facts import Facts
from kubeforge.protections import survey
from kubeforge.protections.model import Findings
from kubeforge.rollout import feature_removal, gateway_ports, machine_updates, software, upgrade
from kubeforge.rollout.software import Changes
from kubeforge.software import selection as software_stage
from kubeforge.software.bundle import release
from kubeforge.state import identity, journal
from kubeforge.state import local as states
from kubeforge.workloads import drain

_OPTIONAL_LOOK_SECONDS = 10.0


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What a command wants decided. It cannot turn a check off.

    `steps` are those that it can run, in order. Only a command that `may_migrate` changes an address, a CIDR
    or the CNI plugin. `leaving` are the provider's machines that the inventory no longer has.
    `kept_packages` are those that a rollback finds on machines. A command that `previews` the steps also
    looks for drift, and plans around the `absent` machines, which it does not create.
    """

    now: datetime.datetime
    steps: tuple[Step[Observed, Any], ...]
    scope: selection.Scope = selection.Scope()
    consent: Consent = NO_CONSENT
    packages: machine_updates.Selection = ""
    may_migrate: bool = False
    addons: tuple[sources.Addon, ...] = ()
    leaving: tuple[str, ...] = ()
    kept_packages: software_stage.PackagesByMachine = {}
    previews: bool = False
    absent: frozenset[str] = frozenset()

    @property
    def names(self) -> list[str]:
        return [step.name for step in self.steps]

    def addons_of(self, inventory: model.Inventory) -> list[sources.Addon]:
        """Return the add-ons that `inventory` applies. That of a new CNI plugin waits for its migration."""
        names = {addon.name for addon in inventory.settings.addons}
        return [addon for addon in self.addons if addon.name in names]


class Observed(msgspec.Struct, kw_only=True):
    """The cluster as it is. `facts` is empty if the machines were not inspected, or have failed a check.

    `inventory` is what can be applied next: with the old values of a `migration` that has not started, or
    with those of its current step, and with what only the machines know. `loss` says why the datastore is
    gone. `outdated` are the cloud's control-plane machines that need replacing, with the reasons. `nodes` is
    empty unless a machine leaves. The cluster `is_settled` if the last `up` has finished with this release
    and inventory, apart from the add-ons, and nothing has failed since.
    """

    request: Request
    inventory: model.Inventory
    recorded: dict[str, members.Member]
    fingerprint: identity.Fingerprint = identity.EMPTY_FINGERPRINT
    outdated: dict[str, str] = {}
    facts: dict[str, Facts] = {}
    recognized: recognition.Recognition = recognition.Recognition()
    loss: str = ""
    interrupted_wave: tuple[str, ...] = ()
    unfinished: record.Record | None = None
    migration: list[schedule.ScheduledStep] = []
    migration_risks: list[str] = []
    software: Changes = Changes()
    os_updates: dict[str, machine_updates.Report] = {}
    nodes: frozenset[str] = frozenset()
    is_settled: bool = False
    objects: PendingObjects = msgspec.field(default_factory=PendingObjects)
    addon_losses: list[lost_addons.Loss] = []
    webhooks: tuple[webhook_cleanup.Webhook, ...] = ()
    has_pushed_images: bool = False
    starts_encrypting: bool = False
    has_unencrypted_secrets: bool = False
    protections: Findings = msgspec.field(default_factory=Findings)
    warnings: list[str] = []
    migration_refusals: list[consent.Refusal] = []
    machine_refusals: list[consent.Refusal] = []
    software_refusals: list[consent.Refusal] = []
    node_refusals: list[consent.Refusal] = []
    removal_refusals: list[consent.Refusal] = []

    @property
    def remaining_members(self) -> dict[str, members.Member]:
        return {name: member for name, member in self.recorded.items() if name not in self.recognized.lost}

    @property
    def final_inventory(self) -> model.Inventory:
        """The inventory that the last rollout applies."""
        machines = tuple(
            msgspec.structs.replace(item, leaving_features=()) for item in self.inventory.machines
        )
        return msgspec.structs.replace(self.inventory, machines=machines).without_previous_ports()

    @property
    def new_names(self) -> list[str]:
        """The machines on which the cluster is not installed. An absent member is not among them."""
        stopped = self.request.absent.intersection(self.recorded)
        return [
            name
            for name, found in self.facts.items()
            if name not in stopped and not ownership.belongs_to_cluster(found, self.fingerprint)
        ]


def observe_records(
    wanted: model.Inventory,
    state: states.ClusterState,
    request: Request,
    existing: Collection[str] | None = None,
) -> Observed:
    """Observe what is known before the machines run. `existing` are the provider's machines.

    Raises: errors.KubeforgeError if the inventory does not fit an unfinished migration.
    """
    observed = _read_records(wanted, state, request)
    if existing is not None and wanted.settings.provider == "local":
        observed.loss = lost_datastore.detect_loss_from_machines(wanted, state, existing)
    if not observed.loss:
        _observe_departures(observed, state)
    return observed


def can_observe(wanted: model.Inventory, state: states.ClusterState, absent: Collection[str]) -> bool:
    """Return whether the machines that run can speak for the cluster."""
    running = members.read(state).keys() - absent
    return not absent or all(
        any(machine.name in running for machine in group)
        for group in (wanted.control_plane, datastore.datastore_machines(wanted))
    )


def observe(
    wanted: model.Inventory, state: states.ClusterState, request: Request, progress: inspection.Progress
) -> Observed:
    """Observe the records, the machines and the API. `wanted` says how to reach the machines.

    Raises: as `observe_records`.
    """
    observed = _read_records(wanted, state, request)
    if not wanted.derived.is_held_back:  # A restore or a rollback must not wait for this.
        with consent.collecting(observed.software_refusals):
            backups.require_usable_storage(wanted, state)
    with consent.collecting(observed.machine_refusals):
        _observe_machines(observed, state, request, progress)
    if observed.facts:
        with consent.collecting(observed.software_refusals):
            observed.software = software.prepare_software_changes(
                observed.inventory,
                observed.facts,
                state,
                lambda text: progress("", text),
                limit=request.scope.limit,
                kept_packages=request.kept_packages,
                updates_packages=bool(request.packages),
            )
        if request.packages:
            _observe_os_updates(observed, state, progress)
    if not observed.loss and not _has_failing_control_plane(observed):
        _observe_departures(observed, state)
        _observe_objects(observed, state, request)
        _observe_node_defaults(observed, state, request)
    return observed


def _observe_os_updates(
    observed: Observed, state: states.ClusterState, progress: inspection.Progress
) -> None:
    inventory, request = observed.inventory, observed.request
    machines = [
        machine
        for machine in inventory.machines
        if request.scope.includes_machine(machine.name)
        and machine.name not in (*request.absent, *observed.new_names)
        and machine_updates.uses_apt(inventory, observed.facts[machine.name])
    ]
    progress("", "looking for OS updates")
    observed.os_updates = machine_updates.read(inventory, machines, state, request.packages, refreshes=True)


def _read_records(wanted: model.Inventory, state: states.ClusterState, request: Request) -> Observed:
    observed = Observed(
        request=request,
        inventory=wanted,
        recorded=members.read(state),
        fingerprint=identity.cluster_fingerprint(state),
        outdated=clouds.machines_to_replace(wanted, state),
        interrupted_wave=upgrade.interrupted_wave(state),
        has_pushed_images=loading.has_pushed_images(wanted, state),
    )
    if state.command != "restore":  # That has decided whether it can wait.
        with consent.collecting(observed.removal_refusals):
            journal.require_allowed(state, journal.MACHINE_REMOVAL)
    if not wanted.derived.migration and (unfinished := record.read(state)):
        observed.unfinished, observed.migration = unfinished, schedule.remaining_steps(unfinished, wanted)
        observed.inventory = observed.migration[0].inventory(wanted)
    observed.inventory = limited_runs.without_moves_outside_limit(
        observed.inventory, observed.recorded, request.scope
    )
    return observed


def _observe_machines(
    observed: Observed, state: states.ClusterState, request: Request, progress: inspection.Progress
) -> None:
    """Raises: errors.KubeforgeError if a machine fails a check."""
    facts_by_name = inspection.run(
        observed.inventory,
        state.known_hosts,
        progress,
        observed.fingerprint,
        inspection.cached_facts_outside_limit(observed.inventory, state, request.scope.limit),
        lambda found: _observe_migration(observed, found, state, request),
        observed.recorded,
        request.absent,
    )
    inventory = observed.inventory
    addressed = tuple(machine for machine in inventory.machines if machine.address)
    observed.warnings += checks.warnings(
        msgspec.structs.replace(inventory, machines=addressed), facts_by_name, observed.fingerprint
    )
    facts_by_name |= _assumed_facts(observed, state, facts_by_name)
    reported = (found.identity for found in trust.of_control_plane(inventory, facts_by_name).values())
    cluster = next((machine.cluster for machine in reported if machine), None)
    identity.ensure_cluster_identity(state, inventory.settings.name, request.now, cluster)
    observed.recognized = recognized = recognition.recognize(inventory, state, facts_by_name)
    observed.facts = facts_by_name
    loss = "" if state.uninitialized_marker.exists() else recognized.loss
    observed.loss = loss or lost_datastore.detect_loss_from_facts(inventory, state, facts_by_name)
    inventory = checks.with_second_addresses(inventory, facts_by_name, observed.remaining_members)
    inventory = feature_removal.with_leaving_features(inventory, facts_by_name)
    inventory = runtime_paths.with_detected_runtimes(inventory, facts_by_name)
    machines = tuple(
        msgspec.structs.replace(machine, previous_tunnel_port=facts_by_name[machine.name].tunnel_port or 0)
        if changes_tunnel(inventory, facts_by_name[machine.name])
        else machine
        for machine in inventory.machines
    )
    observed.inventory = inventory = msgspec.structs.replace(inventory, machines=machines)
    observed.starts_encrypting = issuing.starts_encrypting(inventory, state)
    observed.has_unencrypted_secrets = issuing.has_unencrypted_secrets(inventory, state)
    if not observed.loss:
        observed.warnings += lost_volumes.lost_volume_warnings(
            inventory, state, [name for name in observed.new_names if name not in request.absent]
        )
    # Name the rules that keep clients out of the machines that are installed or upgraded.
    releases = upgrade.machine_releases(facts_by_name, observed.fingerprint)
    changing = [
        machine
        for machine in inventory.machines
        if releases.get(machine.name) != release.release_name()
        and request.scope.includes_machine(machine.name)
        and machine.name not in request.absent
    ]
    observed.is_settled = (
        applied.is_applied(state, inventory)
        and all(releases.get(machine.name) == release.release_name() for machine in inventory.machines)
        and not (journal.read(state) or any(last_failure.problems(state)))
    )
    observed.warnings += firewall.grouped_lockout_warnings(inventory, state, changing)


def _assumed_facts(
    observed: Observed, state: states.ClusterState, inspected: Mapping[str, facts.Facts]
) -> dict[str, facts.Facts]:
    """Take an absent member to be as it last was, and any other absent machine to be empty.

    Facts are cached before a run changes the machines. If the running ones have changed since, then so have
    the absent ones, of which only the hardware is still known.
    """
    if not (absent := observed.request.absent):
        return {}
    cached, empty = inspection.read_cached_facts(state), facts.Facts(arch=next(iter(inspected.values())).arch)
    if any(
        _installation(cached[name]) != _installation(inspected[name])
        for name in cached.keys() & inspected.keys()
    ):
        cached = {name: _hardware(found) for name, found in cached.items()}
    return {name: cached.get(name, empty) if name in observed.recorded else empty for name in sorted(absent)}


def _installation(found: Facts) -> tuple[object, ...]:
    return found.identity, found.programs, found.flags, found.own_units, found.provides.base_tree


def _hardware(found: Facts) -> Facts:
    return Facts(
        arch=found.arch, cpus=found.cpus, memory=found.memory, has_nvidia_runtime=found.has_nvidia_runtime
    )


def changes_tunnel(inventory: model.Inventory, found: facts.Facts) -> bool:
    """Return whether a machine's built-in pod network gets another mode or port."""
    network = inventory.settings.network
    if found.tunnel_port is None or network_plugins.is_third_party(inventory.settings):
        return False
    flags = inventory.settings.component_flags.get("kube-network", {})
    is_vxlan = flags.get("mode", network.mode) == "vxlan"
    return found.tunnel_port != (network.vxlan_port if is_vxlan else 0)


def _observe_migration(
    observed: Observed, found: Mapping[str, facts.Facts], state: states.ClusterState, request: Request
) -> model.Inventory:
    """Find the changes that take several steps, and return the inventory without them."""
    wanted = observed.inventory
    resizes_nodes = request.may_migrate and request.consent.pod_restarts
    due, installed = kinds.find_changes(wanted, found, state, resizes_nodes=resizes_nodes)
    if not due:
        return wanted
    observed.inventory, observed.migration = (
        schedule.with_old_values(wanted, due),
        schedule.all_steps(due, wanted),
    )
    if request.may_migrate and not request.absent:  # Only running machines show whether it is possible.
        # An admin host that has only just fetched the state has kubeconfigs for the API's future address.
        issuing.issue_admin_kubeconfigs(observed.inventory, state, request.now)
        with consent.collecting(observed.migration_refusals):
            require_possible(due, installed, wanted, state, request.consent)
            observed.migration_risks += (
                risk for change in due for risk in kinds.KINDS[change.kind].risks(change, wanted, state)
            )
    return observed.inventory


def require_possible(
    due: tuple[interface.Change, ...],
    installed: Mapping[str, facts.Facts],
    wanted: model.Inventory,
    state: states.ClusterState,
    given: Consent = NO_CONSENT,
) -> None:
    """Raise errors.MachineError if one of a migration's changes cannot start."""
    problems: list[str] = []
    for index, change in enumerate(due):
        problems += kinds.KINDS[change.kind].problems(change, wanted, state, installed, given)
        # Such as a new pod CIDR in the old Service CIDR.
        between = schedule.with_old_values(wanted, due[index + 1 :])
        problems += [
            f"after the change of {change.kind} alone, {keys[-1]} would be invalid: {text}"
            for keys, text in validate_networks.validate_network_settings(between)
        ]
    if problems:
        restarts_pods = any(item.step.restarts_pods for item in schedule.all_steps(due, wanted))
        command = "kubeforge up --allow-pod-restarts" if restarts_pods else "kubeforge up"
        raise errors.MachineError(
            problems, hint=f"nothing was changed; correct that and run {command}, or put the old values back"
        )


def _has_failing_control_plane(observed: Observed) -> bool:
    """Requests to the API would then only delay the error."""
    prefixes = tuple(f"{machine.name}:" for machine in observed.inventory.control_plane)
    lines = (line for refusal in observed.machine_refusals for line in refusal.error.message.splitlines())
    return any(line.startswith(prefixes) for line in lines)


def _observe_departures(observed: Observed, state: states.ClusterState) -> None:
    replaced = observed.recognized.replaced - observed.recognized.lost
    removals = removal_plan.find_removals(observed.inventory, observed.remaining_members, replaced)
    observed.nodes = frozenset(drain.list_node_members(state) if removals.gone else ())


def _observe_node_defaults(observed: Observed, state: states.ClusterState, request: Request) -> None:
    try:
        if assessment.is_installed(state):
            observed.node_refusals = node_defaults.find_refusals(
                observed.inventory, state, observed.facts, request.scope.limit
            )
    except api_session.ApiError as error:  # This run may be the API's repair.
        observed.warnings.append(f"the effect of the nodes' defaults was not checked: {error.message}")


def _observe_protections(observed: Observed, state: states.ClusterState) -> None:
    inventory = observed.inventory
    if inventory.derived.migration or inventory.derived.is_held_back:
        return
    # After a request has failed, this run may be the API's repair.
    is_optional = bool(observed.objects.api_failure)
    failures: list[consent.Refusal] = []
    with consent.collecting(failures if is_optional else observed.software_refusals):
        observed.protections = api_session.run(
            state,
            lambda api: survey.run(api, inventory.settings),
            doing="checking Services and routes",
            patience=api_session.Patience.BRIEF if is_optional else api_session.Patience.NORMAL,
            timeout=_OPTIONAL_LOOK_SECONDS if is_optional else None,
        )
    observed.warnings += [
        f"the effect of any new protections on Services and routes was not checked: {failure.error.message}"
        for failure in failures
    ]


def _observe_objects(observed: Observed, state: states.ClusterState, request: Request) -> None:
    if not assessment.is_installed(state):
        return
    if observed.inventory.derived.migration and not request.previews:  # Its steps were checked together.
        observed.objects = PendingObjects(is_installed=True, may_have_addons=True)
    else:
        observed.objects = pending_objects.read(
            observed.final_inventory,
            state,
            request.addons,
            request.scope.limit,
            compares_builtin=request.previews or not observed.is_settled,
            finds_drift=request.previews,
        )
    # Otherwise, `up` would wait minutes for the API before it names a firewall.
    observed.warnings += public_ports.explain_unreachable_api(
        observed.inventory, state, observed.objects.api_failure
    )
    _observe_protections(observed, state)
    names = [addon.name for addon in request.addons]
    if names and not (observed.objects.api_failure or observed.inventory.derived.migration):
        with consent.collecting(observed.software_refusals):
            gaps = api_session.run(
                state, lambda api: lost_addons.find_gaps(api, names), doing="checking add-ons"
            )
            observed.addon_losses = lost_addons.find_losses(observed.inventory, state, gaps)
    ports = gateway_ports.read_previous(observed.inventory, state)
    observed.inventory = observed.inventory.derive(previous_gateway_ports=ports)
    observed.webhooks = webhook_cleanup.find_stale_webhooks(request.addons, state)
