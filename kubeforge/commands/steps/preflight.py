"""Observes the cluster, decides on all later steps, and refuses the run before anything is changed."""

from collections.abc import Callable, Iterator

import msgspec

from control_plane.api.meta import Object
from kubeforge import consent, data_loss
from kubeforge.air_gap import check as air_gap_check
from kubeforge.change import executor
from kubeforge.change.plan import Plan
from kubeforge.change.step import Change, Context, Item, Step, pluralize
from kubeforge.commands import decision, new_machines, observation, refusals
from kubeforge.commands.observation import Observed
from kubeforge.commands.pending_objects import PendingObjects
from kubeforge.commands.results import Machines, Original, Provided, inventory_of, request_of
from kubeforge.commands.steps import addons
from kubeforge.destruction import losses
from kubeforge.effects import assessment
from kubeforge.effects.model import Disruption, Replacement
from kubeforge.inventory import example_addresses
from kubeforge.inventory.model import Inventory
from kubeforge.migrations import interface, kinds, network_plugin, pod_cidr, pod_cidr_checks, pod_cidr_ranges
from kubeforge.migrations.schedule import ScheduledStep
from kubeforge.preflight import inspection, kubelet_certificates
from kubeforge.providers import provisioning
from kubeforge.software.bundle import air_gap, cpython
from kubeforge.state import identity

_SHOWN_INSTEAD = consent.Consent(
    removals=True, risks=True, pod_restarts=True, continuation=True, downtime=True
)
"""A preview shows what these permissions allow, and refuses the rest."""


class Findings(Change, frozen=True, kw_only=True):
    """What concerns the run as a whole. If it `resumes` a `migration`, no other step comes before that."""

    migration: tuple[ScheduledStep, ...] = ()
    resumes: bool = False


class Postponed(msgspec.Struct, frozen=True):
    """A confirmed plan with a migration. The run ends here, because `commands.migration` executes it."""

    plan: Plan


class Preflight(Step[Observed, Findings]):
    name = "preflight"

    def plan(self, wanted: Inventory, observed: Observed) -> Findings:
        membership = decision.membership_of(observed)
        replacing = {item.change.kind: item.change for item in observed.migration if item.step.restarts_pods}
        disruption = Disruption.of_removals(membership.replaced)
        disruption.limit, disruption.resumes = observed.request.scope.limit, observed.unfinished is not None
        disruption.notes = list(observed.objects.notes)
        disruption.capacities = {
            name: {"cpu": str(found.cpus), "memory": str(found.memory)}
            for name, found in observed.facts.items()
            if found.cpus > 0 and found.memory > 0
        }
        disruption.replacements = [
            Replacement(f"{kind} changes", replaced_pods(change, wanted))
            for kind, change in replacing.items()
        ]
        risks = [*observed.software.switch.risks, *observed.protections.risks]
        risks += [line for refusal in observed.node_refusals for line in refusal.error.message.splitlines()]
        gone = [decision.describe_removal(member, observed.inventory) for member in membership.already_left]
        # Later runs of the same command delete these.
        outdated = observed.outdated if "remove_replaced" in observed.request.names else ()
        return Findings(
            items=(
                *_migration_items(wanted, observed),
                *addons.describe(observed, is_migrated=True),
                *(Item("machine", text) for text in gone),
                *(Item("risk", text) for text in risks),
            ),
            disruption=disruption,
            departures=(
                *(losses.Departure(name, "replaced") for name in sorted(membership.replaced)),
                *(losses.Departure(name, "deleted") for name in outdated),
            ),
            refusals=tuple(refusals.find(observed, membership)),
            warnings=tuple(_warnings(observed)),
            migration=tuple(observed.migration),
            resumes=disruption.resumes,
        )

    def preview(self, change: Findings, context: Context) -> Change:
        wanted, state, provided = inventory_of(context), context.state, context.results[Provided]
        request = msgspec.structs.replace(request_of(context), absent=provided.absent)
        if observation.can_observe(wanted, state, provided.absent):
            wanted = provisioning.with_connections(wanted, context.results[Original].state)
            observed = observation.observe(wanted, state, request, context.reporter.step)
            air_gap_check.require_machines(wanted, observed.facts)
        else:
            observed = observation.observe_records(wanted, state, request, provided.existing)
            reason = "no control-plane machine is running"
            if assessment.is_installed(state):
                observed.objects = PendingObjects(
                    is_installed=True, builtin_failure=reason, addon_failure=reason
                )
        plan = decision.decide(wanted, observed)
        consent.require(plan.refusals, _SHOWN_INSTEAD)
        state.adoption_file.unlink(missing_ok=True)
        identity.ensure_cluster_identity(state, wanted.settings.name, context.now)
        context.results.add(plan, Machines(observed.final_inventory, observed.facts))
        return self.plan(wanted, observed)

    def run(self, change: Findings, context: Context) -> str:
        """Only after the consent does this give up the machines that are gone."""
        observed, plan = observe_and_confirm(context)
        inventory, state = plan.inventory, context.state
        if "bundle" in plan.steps:  # A damaged download must stop the run before any machine is changed.
            mirror, store = inventory.settings.software.conda_mirror, air_gap.store_for(inventory)
            for python in observed.software.pythons.values():
                cpython.fetch(python, mirror, store, context.report)
        inspection.cache_facts(state, observed.facts)
        if blocking := kubelet_certificates.enable_verification(
            inventory, observed.facts, state, context.now
        ):
            context.warn(
                f"the API servers cannot verify the kubelet certificates of {', '.join(blocking)} yet, so "
                "verification stays off; run kubeforge up once more"
            )
        new_machines.forget_recreated(context)
        new_machines.accept_losses(context, observed)
        new_machines.forget_nodeless(context, observed)
        context.results.add(Machines(inventory, observed.facts), observed.software)
        context.results.add(Postponed(plan) if observed.migration else plan)
        return f"{pluralize(len(observed.facts), 'machine')} passed"


def observe_and_confirm(context: Context) -> tuple[Observed, Plan]:
    """Raises: errors.KubeforgeError with all refusals."""
    wanted = inventory_of(context)
    example_addresses.reject_example_addresses(wanted)  # before locking would connect to them
    if context.held:
        context.held.acquire_locks(wanted.control_plane)  # includes newly created machines
    observed = observation.observe(wanted, context.state, request_of(context), context.reporter.step)
    air_gap_check.require_machines(wanted, observed.facts)
    try:
        return observed, executor.confirm(context, decision.decide(wanted, observed))
    except data_loss.Refused:  # The credentials of machines that are gone do not wait for that consent.
        new_machines.forget_recreated(context)
        new_machines.forget_nodeless(context, observed)
        raise


def replaced_pods(change: interface.Change, inventory: Inventory) -> Callable[[Object, Object], bool]:
    """Return what selects the pods that a migration replaces, given each pod and its Node."""
    if change.kind == pod_cidr.PodCidr.name:
        old, new = (
            pod_cidr_ranges.Target.of(values, inventory.settings) for values in (change.old, change.new)
        )
        return lambda pod, node: (
            pod_cidr_checks.is_in_old_cidr_only(pod, old, new)
            or bool(new.resizes and pod_cidr_ranges.pod_addresses(pod) and new.is_due(node))
        )
    if change.kind == network_plugin.NetworkPlugin.name:
        return lambda pod, node: not pod["spec"].get("hostNetwork")
    return lambda pod, node: True


def _migration_items(wanted: Inventory, observed: Observed) -> Iterator[Item]:
    if observed.migration and not observed.unfinished:
        yield Item("migration", "apply the other changes, and back up the datastore")
    for name, change in {item.change.kind: item.change for item in observed.migration}.items():
        texts = [
            f"change {change}",
            *(str(item) for item in observed.migration if item.change == change),
            *(f"afterwards: {line}" for line in kinds.KINDS[name].follow_ups(change, wanted)),
        ]
        yield from (Item("migration", text) for text in texts)
    yield from (Item("risk", text) for text in observed.migration_risks)


def _warnings(observed: Observed) -> Iterator[str]:
    yield from observed.warnings
    for name in sorted(observed.recognized.still_running):
        yield (
            f"the previous machine {name} still runs at {observed.recorded[name].address}. "
            "Replacing it does not uninstall it, so erase its disk, which has keys and data of this cluster"
        )
