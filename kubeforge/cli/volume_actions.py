"""The work on local volumes that `volumes`, `backup` and `remove` share, with its prompts and progress."""

import contextlib
from collections.abc import Iterator, Sequence

from control_plane.api import resources
from control_plane.client import rest
from kubeforge import api_session, consent, errors
from kubeforge.change import executor
from kubeforge.change.step import Context
from kubeforge.cli import common, execution, output
from kubeforge.commands import transfers as transferring
from kubeforge.consent import Consent
from kubeforge.inventory import model
from kubeforge.objects import volume_losses
from kubeforge.state import local as states
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import (
    copies,
    disruption,
    holdings,
    listing,
    observation,
    planning,
    rebinding,
    selection,
    transfer,
)
from kubeforge.workloads import cordons

_MAX_ROUNDS = 3


def read_volumes(inventory: model.Inventory, state: states.ClusterState) -> list[listing.Volume]:
    """Return the volumes without asking the target for their copies."""
    objects, unknown = read_objects(inventory, state), holdings.Holdings(is_unknown=True)
    return listing.describe(objects.pvs, objects.pvcs, inventory.settings, common.now(), unknown)


def read_objects(inventory: model.Inventory, state: states.ClusterState) -> listing.Objects:
    return api_session.run(
        state, lambda api: listing.read_objects(api, inventory.settings), doing="listing the volumes"
    )


def take_copies(inventory: model.Inventory, state: states.ClusterState, names: Sequence[str] = ()) -> None:
    """Raises: errors.ConvergeError after all volumes were tried, if any was not copied."""
    volumes, wanted = read_volumes(inventory, state), set(map(copies.qualified, names))
    if unknown := wanted - {name for volume in volumes for name in (volume.pvc, volume.name)}:
        raise errors.ConfigError(
            [f"{name} has no local volume" for name in sorted(unknown)], hint="see: kubeforge volumes list"
        )
    volumes = [
        volume
        for volume in volumes
        if wanted & {volume.pvc, volume.name} or (not wanted and volume.backup != "off")
    ]
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("volumes")
        taken = copies.take(agent_calls.Agents(inventory, state), volumes, view.step)
    common.print_lines(taken.copied if volumes else ["There are no volumes to copy."])
    common.print_warnings(taken.warnings)
    if taken.failures:
        raise errors.ConvergeError(
            "\n".join(taken.failures), hint="earlier copies are unchanged; correct that, and try again"
        )


def find_unused_directories(
    inventory: model.Inventory, state: states.ClusterState, nodes: Sequence[str]
) -> list[tuple[str, str]]:
    """Return the node and the path of the data that restores have left. A node that fails is skipped."""
    if not inventory.settings.backup.volumes:
        return []
    disks = agent_calls.Agents(inventory, state).inspect(nodes, skips_failures=True)
    common.print_warnings(
        f"{node} cannot list its volumes' directories; see: kubeforge status"
        for node in nodes
        if node not in disks
    )
    node_by_volume = {volume.handle: volume.node for volume in read_volumes(inventory, state)}
    return list(selection.unused_directories(disks, node_by_volume, inventory.settings.node_storage.path))


def vacate(
    inventory: model.Inventory,
    state: states.ClusterState,
    nodes: Sequence[str],
    given: Consent,
    *,
    yes: bool,
) -> None:
    """Move all volumes off machines that are about to be removed, or restore them if a machine is lost."""
    copies.require_enabled(inventory)
    agents = agent_calls.Agents(inventory, state)
    with working(agents, "move"):
        _evacuate(agents, nodes, given, yes=yes)


def vacate_again(inventory: model.Inventory, nodes: Sequence[str], context: Context) -> None:
    """Move the volumes that were created since `vacate`. The caller holds the lock, and has the consent."""

    async def cordon(api: rest.Client) -> None:
        for name in nodes:
            if node := await rebinding.get_or_none(api, resources.NODES, name):
                await cordons.cordon(api, node)

    api_session.run(context.state, cordon, repeatable=True)  # With --force, no drain has done that.
    _evacuate(agent_calls.Agents(inventory, context.state), nodes, context.consent, yes=True, within=context)


def _evacuate(
    agents: agent_calls.Agents,
    nodes: Sequence[str],
    given: Consent,
    *,
    yes: bool,
    within: Context | None = None,
) -> None:
    """Return only once the nodes have no volume, also none that was created during the transfers."""
    for rounds_left in reversed(range(_MAX_ROUNDS + 1)):
        # A machine that an interrupted removal has reset could not be inspected.
        with contextlib.suppress(volume_losses.VolumeListError):
            if not volume_losses.find(agents.state, nodes):
                return
        observed = observation.observe(agents)
        chosen = selection.evacuation(agents, observed, nodes, imports_keys=True)
        if chosen.problems:
            raise errors.ConvergeError(
                "\n".join(chosen.problems),
                hint="the removal was stopped; to save the other volumes, run kubeforge volumes move "
                "--node NODE, or volumes restore --node NODE if it is lost",
            )
        if not chosen.transfers:
            return
        if rounds_left:
            _confirm_and_run(agents, observed, chosen.transfers, given, yes=yes, within=within)
    raise errors.ConvergeError(
        f"new volumes keep appearing on {', '.join(nodes)}", hint="cordon it, and run the command again"
    )


@contextlib.contextmanager
def working(
    agents: agent_calls.Agents, command: str, *, dry_run: bool = False
) -> Iterator[planning.Transfer | None]:
    """Lock the cluster, and deal with an interrupted transfer. Yield it if it has now been finished."""
    if dry_run:
        yield None
        return
    with common.working(agents.inventory, agents.state, f"volumes {command}"):
        with contextlib.closing(common.create_reporter()) as view:
            finished = transfer.Runner(agents, view).settle()
        yield finished


def _confirm_and_run(
    agents: agent_calls.Agents,
    observed: observation.Observed,
    transfers: Sequence[planning.Transfer],
    given: Consent,
    *,
    yes: bool,
    dry_run: bool = False,
    within: Context | None = None,
) -> None:
    """`within` is the context of the caller's step, if that is showing progress already."""
    harm = disruption.assess(agents.state, observed, transfers)
    plan = transferring.plan(agents, transferring.Chosen(transfers, harm))
    refused = [refusal.error for refusal in plan.refusals if not given.lifts(refusal)]
    warnings = [*harm.warnings, *(harm.problems if dry_run or not refused else ())]
    for line in (
        *planning.describe(transfers, observed, common.now()),
        *(f"warning: {it}" for it in warnings),
    ):
        if within:
            within.reporter.note(line)
        else:
            common.print_lines([line])
    if dry_run:
        common.print_lines(f"This would be refused: {error.hint}" for error in refused[-1:])
        return
    consent.require(plan.refusals, given)
    if not yes and not output.confirm("Continue?"):
        common.exit_declined("nothing was changed")
    if within:
        executor.run(within, plan)
    else:
        execution.run(agents.state, None, given, plan)


def run_selection(
    agents: agent_calls.Agents,
    observed: observation.Observed,
    chosen: planning.Selection,
    given: Consent,
    *,
    yes: bool,
    dry_run: bool,
) -> None:
    """Run the transfers, and then raise errors.ConvergeError for the volumes that have none."""
    if chosen.transfers:
        common.print_warnings(chosen.problems)
        _confirm_and_run(agents, observed, chosen.transfers, given, yes=yes, dry_run=dry_run)
    if chosen.problems:
        raise errors.ConvergeError(
            "\n".join(chosen.problems), hint="these volumes are unchanged; see: kubeforge volumes list"
        )
