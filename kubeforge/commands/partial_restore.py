"""The steps that restore a namespace: its configuration and PVCs, the volumes' data, and its workloads."""

import datetime
from collections.abc import Callable, Iterator

import msgspec

from control_plane.api import resources
from control_plane.lib.datastore_files import keys as at_rest
from control_plane.lib.volume_copies import records
from kubeforge import api_session, errors
from kubeforge.addons import objects, server_side_apply
from kubeforge.backups.partial import (
    decision,
    describing,
    finding,
    model,
    observing,
    omissions,
    record,
    storage,
    writing,
)
from kubeforge.change import plan as plans
from kubeforge.change.step import Change, Context, Step, pluralize
from kubeforge.commands import transfers
from kubeforge.commands.steps import addons
from kubeforge.consent import Consent, Refusal
from kubeforge.effects import report
from kubeforge.inventory.model import Inventory
from kubeforge.state.local import ClusterState
from kubeforge.volumes import copies, disruption, observation, planning, rebinding
from kubeforge.volumes.agents import Agents


class Observed(msgspec.Struct, frozen=True, kw_only=True):
    """A decided restore. `entry` is its record in the journal, and `selection` has its transfers."""

    request: model.Request
    saved: model.Saved
    live: model.Live
    decided: decision.Decision
    entry: record.Record
    volumes: decision.Volumes
    selection: planning.Selection
    harm: disruption.Harm


class Objects(Change, frozen=True, kw_only=True):
    observed: Observed


def _write(observed: Observed, context: Context, *, is_early: bool) -> str:
    writes, target = observed.decided.writes, observed.request.target
    api_session.run(
        context.state,
        lambda api: writing.Writer(api, writes, target, context.report, context.warn).write(
            is_early=is_early
        ),
        doing=f"restoring the namespace {target}",
        hint=f"continue with: {observed.entry.command}",
        repeatable=True,
    )
    return pluralize(sum(write.is_early == is_early for write in writes), "object")


class RestoreConfiguration(Step[Observed, Objects]):
    """Writes what starts no pod. Its change has the refusals of the whole restore."""

    name = "objects"

    def plan(self, wanted: Inventory, observed: Observed) -> Objects:
        updates = [
            server_side_apply.describe_update(
                objects.object_key(write.body), observed.live.objects[write.key], write.body
            )
            for write in observed.decided.writes
            if write.action == "replace" and write.key.group == "apps"
        ]
        return Objects(
            observed=observed,
            refusals=tuple(_refusals(observed)),
            disruption=addons.disruption_of(("the restore", update) for update in updates),
        )

    def run(self, change: Objects, context: Context) -> str:
        context.warn(*record.write(context.state, change.observed.entry))
        return _write(change.observed, context, is_early=True)


class RestoreWorkloads(Step[Observed, Objects]):
    name = "workloads"

    def plan(self, wanted: Inventory, observed: Observed) -> Objects:
        return Objects(observed=observed)

    def run(self, change: Objects, context: Context) -> str:
        observed = change.observed
        if overwritten := observed.decided.overwritten:  # Their pods are writing again.
            filled = (*observed.entry.filled, *overwritten)
            context.warn(*record.write(context.state, msgspec.structs.replace(observed.entry, filled=filled)))
        summary = _write(observed, context, is_early=False)
        context.warn(*record.write(context.state, None))
        return summary


def _refusals(observed: Observed) -> Iterator[Refusal]:
    decided = observed.decided
    if problems := [*decided.problems, *observed.selection.problems]:
        yield Refusal(errors.ConfigError(_bounded(problems), hint="nothing was changed"))
    if missing := [f"the cluster lacks {key}" for key in decided.missing if decision.is_essential(key)]:
        hint = "create it, restore it with --cluster-objects, or leave out what needs it with --exclude KIND"
        yield Refusal(errors.ConfigError(_bounded(missing), hint=hint))
    replaced = [f"{write.key} exists and differs" for write in decided.writes if write.action == "replace"]
    replaced += (f"PVC {name} exists, and its data would be replaced" for name in decided.overwritten)
    if replaced:
        error = errors.UnconfirmedChange(_bounded(replaced), hint="add --replace, or --keep-existing")
        yield Refusal(error, "replacement", frozenset(replaced))
    sources = decided.sources.items()
    if lost := [
        f"PVC {name} would start empty, because {it.text}" for name, it in sources if it.how == "lost"
    ]:
        error = errors.UnconfirmedChange(_bounded(lost), hint="to do without that data, add --start-empty")
        yield Refusal(error, "empty_datastore", frozenset(lost))


def _bounded(lines: list[str]) -> list[str]:
    return report.bounded([*map(report.clip, lines)])


def observe(
    agents: Agents,
    request: model.Request,
    command: str,
    given: Consent,
    warn: Callable[[str], None],
    *,
    keys: at_rest.Keys | None = None,
    holds_lock: bool = True,
) -> Observed:
    """Read the backup and the cluster, and decide. `command` starts this restore again.

    Raises: errors.KubeforgeError.
    """
    state, earlier = agents.state, _read_unfinished(agents.state, request)
    saved = finding.find(agents.inventory, state, request, request.file or earlier.file, keys, warn)
    if unknown := [name for name in request.excluded if not saved.matching(name)]:
        raise errors.UsageError(f"--exclude: the backup's namespace has no {', '.join(unknown)}")
    live = api_session.run(
        state, lambda api: observing.read(api, saved, request), doing="reading the cluster"
    )
    selected = omissions.select(saved, request, live.objects.keys() - earlier.created)
    volumes = _observe_volumes(agents, saved, selected, warn, imports_keys=holds_lock)
    decided = decision.decide(saved, request, live, volumes, earlier.created, earlier.filled)
    if any(write.action == "replace" for write in decided.writes):
        api_session.run(state, lambda api: observing.try_replacements(api, decided, live), doing="comparing")
    selection, harm = planning.Selection([]), disruption.Harm()
    if volumes.observed:
        selection = _place(agents, saved, request, live, decided, volumes.observed, given)
        harm = disruption.assess(state, volumes.observed, selection.transfers)
    created = {*earlier.created, *(write.key for write in decided.writes if write.action == "create")}
    entry = msgspec.structs.replace(earlier, file=saved.file, command=command, created=tuple(sorted(created)))
    return Observed(
        request=request,
        saved=saved,
        live=live,
        decided=decided,
        entry=entry,
        volumes=volumes,
        selection=selection,
        harm=harm,
    )


def _read_unfinished(state: ClusterState, request: model.Request) -> record.Record:
    """Return the record to continue. Deleting its namespace gives an unfinished restore up."""
    new = record.Record(
        namespace=request.namespace, target=request.target, names=tuple(sorted(request.names))
    )
    earlier = record.read(state) or new
    if (earlier.namespace, earlier.target, earlier.names) == (new.namespace, new.target, new.names):
        return earlier
    if api_session.run(state, lambda api: rebinding.get_or_none(api, resources.NAMESPACES, earlier.target)):
        raise errors.StateError(
            f"the restore of the namespace {earlier.target} is not finished",
            hint=f"finish it with: {earlier.command}",
        )
    return new


def _observe_volumes(
    agents: Agents,
    saved: model.Saved,
    selected: list[objects.Key],
    warn: Callable[[str], None],
    *,
    imports_keys: bool,
) -> decision.Volumes:
    """Ask the machines only if a local volume is concerned."""
    claims = (saved.objects[key] for key in selected if model.kind_of(key) == model.PVC)
    has_local = any((pv := saved.pv_of(pvc)) and records.node_of(pv) for pvc in claims)
    if not (has_local and agents.inventory.settings.backup.volumes):
        return decision.Volumes()
    catalog = copies.read_catalog(agents, imports_keys=imports_keys)
    for warning in catalog.warnings:
        warn(warning)
    return decision.Volumes(catalog, observation.observe(agents))


def _place(
    agents: Agents,
    saved: model.Saved,
    request: model.Request,
    live: model.Live,
    decided: decision.Decision,
    observed: observation.Observed,
    given: Consent,
) -> planning.Selection:
    new = [
        (write.body, source)
        for write in decided.writes
        if model.kind_of(write.key) == model.PVC
        and (source := decided.sources.get(write.key.name))
        and source.copy
    ]
    replaced = {
        live.objects[model.key_for(model.PVC, name)]["spec"]["volumeName"]: source
        for name, source in decided.overwritten.items()
    }
    observed = observation.measure(agents, observed, replaced)
    return storage.place(new, replaced, saved, request.target, observed, allows_data_loss=given.data_loss)


def describe(observed: Observed, now: datetime.datetime) -> Iterator[str]:
    yield from describing.lines(observed.saved, observed.request, observed.decided, now)
    if observed.volumes.observed:
        yield from planning.describe(observed.selection.transfers, observed.volumes.observed, now)
    warnings = [*observed.decided.warnings, *observed.harm.warnings]
    yield from (f"warning: {line}" for line in _bounded(warnings))


def plan(agents: Agents, observed: Observed) -> plans.Plan:
    inventory, chosen = agents.inventory, transfers.Chosen(observed.selection.transfers, observed.harm)
    changes = (
        *plans.changes_of([RestoreConfiguration()], inventory, observed),
        *(transfers.plan(agents, chosen).changes if chosen.transfers else ()),
        *plans.changes_of([RestoreWorkloads()], inventory, observed),
    )
    return plans.Plan(inventory=inventory, changes=changes, command=observed.entry.command)
