"""`kubeforge volumes`: lists, backs up, restores and moves the volumes on the nodes' disks."""

from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec
import typer
from rich import table

from control_plane.lib.volume_copies import records
from kubeforge import errors
from kubeforge.change.step import Action
from kubeforge.cli import common, execution, help, inventories, output, volume_actions
from kubeforge.commands import volume_recovery
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.images.push import format_size
from kubeforge.providers import provisioning
from kubeforge.state import encryption
from kubeforge.volumes import agents as agent_calls
from kubeforge.volumes import copies, listing, observation, planning, rebinding, selection, transfer, usage

app = typer.Typer(
    name="volumes",
    help="List, back up, restore or move the volumes on the nodes' disks.",
    no_args_is_help=True,
)
Names = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[PVC]...", help="PVCs as NAMESPACE/NAME, or PersistentVolumes.", show_default=False
    ),
]
To = Annotated[
    str,
    typer.Option(
        "--to",
        metavar="NODE",
        help="The new node. Default: the one with the most free space on which the pods fit.",
        show_default=False,
        autocompletion=common.complete_machine,
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show what would happen.")]
Force = Annotated[
    bool,
    typer.Option("--force", help=f"Ignore PodDisruptionBudgets. This implies {guard.FLAG}."),
]
AllowDowntime = Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)]


@inventories.with_inventory_options
def show(inventory: common.InventoryOption = None, form: output.Option = output.Format.TEXT) -> None:
    """List the local volumes with their node, size, usage, last copy and directory."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_state(cluster_inventory, state)
    objects = volume_actions.read_objects(cluster_inventory, state)
    found = listing.with_copies(cluster_inventory, state, objects, common.now())
    volumes = found.volumes
    common.print_warnings(found.warnings)
    connected = provisioning.with_connections(cluster_inventory, state)
    measured = usage.measure(connected, state, {volume.node for volume in volumes})
    used = {volume.name: measured.get(volume.node, {}).get(volume.handle) for volume in volumes}
    unused = volume_actions.find_unused_directories(
        cluster_inventory, state, [machine.name for machine in cluster_inventory.cluster]
    )
    if form is output.Format.JSON:
        directories = [{"node": node, "directory": path} for node, path in unused]
        described = [msgspec.to_builtins(volume) | {"used_bytes": used[volume.name]} for volume in volumes]
        output.print_json({"volumes": described, "unused_directories": directories})
        return
    rows = []
    for volume in volumes:
        absence = "off" if volume.backup == "off" else "none" if volume.problem else "none yet"
        last_copy = str(volume.last_copy or absence)
        size = used[volume.name]
        sizes = (volume.size, "unknown" if size is None else format_size(size))
        rows.append((volume.pvc or "-", volume.phase, volume.node, *sizes, last_copy, volume.directory))
    _print_table(
        ("PVC", "STATUS", "NODE", "SIZE", "USED", "LAST COPY", "DIRECTORY"),
        rows,
        "The cluster has no local volumes.",
    )
    common.print_lines(f"{node} keeps old data that no volume uses: {path}" for node, path in unused)
    common.print_warnings(
        f"the backup of {volume.title} {volume.problem}" for volume in volumes if volume.problem
    )


@inventories.with_inventory_options
def show_copies(
    names: Names = None, inventory: common.InventoryOption = None, form: output.Option = output.Format.TEXT
) -> None:
    """List the copies in the backup target, also those of deleted PVCs."""
    agents = _open(inventory)
    catalog = copies.read_catalog(agents)
    if catalog.has_foreign_keys and encryption.read_passphrase():
        with common.working(agents.inventory, agents.state, "volumes copies"):
            catalog = copies.read_catalog(agents, imports_keys=True)
    wanted = set(map(copies.qualified, names or ()))
    found = [copy for copy in catalog.copies if not wanted or wanted & {copy.volume, str(copy.claim)}]
    found.sort(key=lambda copy: str(copy.claim))
    common.print_warnings(catalog.warnings)
    common.print_warnings(
        f"some copies have another cluster's key, and {why}" for why in set(catalog.locked.values())
    )
    if form is output.Format.JSON:
        output.print_json({"copies": found})
        return
    rows = [
        (
            *(str(copy.claim), copy.id[:8], listing.format_time(copy.time)),
            f"yes, {copy.consistency}" if copy.is_crash_consistent else "no",
            *(format_size(copy.bytes), format_size(copy.added_bytes), copy.node, copy.volume),
        )
        for copy in found
    ]
    _print_table(
        ("PVC", "COPY", "TIME", "CRASH-CONSISTENT", "SIZE", "NEW", "NODE", "PV"), rows, "There are no copies."
    )


@inventories.with_inventory_options
def back_up(names: Names = None, inventory: common.InventoryOption = None) -> None:
    """Copy the volumes to the backup target now. Default: all that have not opted out."""
    agents = _open(inventory)
    volume_actions.take_copies(agents.inventory, agents.state, names or ())


@inventories.with_inventory_options
def restore(
    names: Names = None,
    node: Annotated[
        str,
        typer.Option(
            "--node",
            metavar="NODE",
            help="Restore all volumes of this lost node on other nodes, or those that its disk has lost.",
            show_default=False,
        ),
    ] = "",
    at: Annotated[
        str,
        typer.Option(
            "--at",
            metavar="TIME|COPY",
            help="Use this copy, or the last one until this time (UTC). Default: the newest "
            "crash-consistent one.",
            show_default=False,
        ),
    ] = "",
    into: Annotated[
        str,
        typer.Option("--into", metavar="PVC", help="Restore into this new PVC instead.", show_default=False),
    ] = "",
    to: To = "",
    yes: Yes = False,
    dry_run: DryRun = False,
    force: Force = False,
    allow_downtime: AllowDowntime = False,
    allow_data_loss: common.AllowDataLossOption = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Restore volumes from their copies: in place, into a new PVC, or on other nodes if theirs is lost."""
    wanted = list(dict.fromkeys(map(copies.qualified, names or ())))
    if bool(wanted) == bool(node):
        raise errors.UsageError("name either PVCs or --node")
    if into and len(wanted) != 1:
        raise errors.UsageError("--into needs exactly one PVC")
    agents = _open(inventory)
    with volume_actions.working(agents, "restore", dry_run=dry_run) as finished:
        if finished and wanted:
            wanted = [name for name in wanted if not selection.is_restored_by(finished, name, into, at, to)]
            if not wanted:
                return
        observed, catalog = observation.observe(agents), copies.read_catalog(agents, imports_keys=not dry_run)
        common.print_warnings(catalog.warnings)
        _require_known_nodes(observed, [node])
        new = [name for name in wanted if into or _is_deleted(observed, name)]
        volumes = [observed.find(name) for name in wanted if name not in new]
        volumes += selection.missing_volumes(observed, node) if node else ()
        observed = observation.measure(agents, observed, volumes)
        chosen = selection.restores(observed, catalog, volumes, at, to, allows_data_loss=allow_data_loss)
        chosen.problems.extend(selection.stranded_volumes(observed, node) if node else ())
        for name in new:
            chosen += selection.new_volume(observed, catalog, name, into, at, to)
        volume_actions.run_selection(
            agents, observed, chosen, Consent(downtime=allow_downtime, force=force), yes=yes, dry_run=dry_run
        )
    if not chosen.transfers:
        common.print_lines([f"{node} lacks no volume."])


@inventories.with_inventory_options
def move(
    names: Names = None,
    node: Annotated[
        str,
        typer.Option(
            "--node",
            metavar="NODE",
            help="Move all volumes of this node.",
            show_default=False,
            autocompletion=common.complete_machine,
        ),
    ] = "",
    to: To = "",
    yes: Yes = False,
    dry_run: DryRun = False,
    force: Force = False,
    allow_downtime: AllowDowntime = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Move volumes to another node. Their pods stop while the last changes are copied and compared."""
    if bool(names) == bool(node):
        raise errors.UsageError("name either PVCs or --node")
    agents = _open(inventory)
    with volume_actions.working(agents, "move", dry_run=dry_run) as finished:
        wanted = [
            name
            for name in map(copies.qualified, names or ())
            if to or not (finished and finished.is_move and _has(finished, name))
        ]
        observed = observation.observe(agents)
        _require_known_nodes(observed, [node])
        chosen = selection.moves(agents, observed, wanted, [node] if node else [], to)
        volume_actions.run_selection(
            agents, observed, chosen, Consent(downtime=allow_downtime, force=force), yes=yes, dry_run=dry_run
        )
    if not chosen.transfers:
        common.print_lines(["No volume has to move."])


@inventories.with_inventory_options
def resume(inventory: common.InventoryOption = None) -> None:
    """Finish an interrupted move or restore if it had begun to switch, and otherwise undo it.

    After an interrupted `kubeforge restore`, also restore the volumes that the cluster lacks.
    """
    agents = _open(inventory, needs_backups=False)
    with volume_actions.working(agents, "resume"), execution.context(agents.state) as context:
        unreachable = transfer.Runner(agents, context.reporter).release_leftovers()
        volume_recovery.resume(context, agents.inventory, common.now)
    exception = (
        f", except perhaps on {', '.join(unreachable)}, which cannot be inspected" if unreachable else ""
    )
    common.print_lines([f"No move or restore is unfinished{exception}."])


@inventories.with_inventory_options
def forget(
    names: Annotated[
        list[str], typer.Argument(metavar="PVC...", help="PVCs as NAMESPACE/NAME, or PersistentVolumes.")
    ],
    yes: Yes = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Delete all copies of volumes from the backup target. Those of deleted PVCs stay until you do."""
    agents = _open(inventory)
    with volume_actions.working(agents, "forget"):
        catalog = copies.read_catalog(agents)
        existing = {
            volume.name: volume.pvc for volume in volume_actions.read_volumes(agents.inventory, agents.state)
        }
        named = {name: selection.to_forget(catalog, copies.qualified(name), existing) for name in names}
        unknown = [f"{name} has no copies" for name in names if not named[name]]
        if not (volumes := sorted(set[str]().union(*named.values()))):
            raise errors.ConfigError(unknown, hint="see: kubeforge volumes copies")
        common.print_warnings(unknown)  # An interrupted run may have deleted them.
        for volume in volumes:
            owner = "".join(f" of PVC {copy.claim}" for copy in catalog.of(volume)[-1:])
            status = "still exists" if volume in existing else "was deleted"
            common.print_lines([f"delete {len(catalog.of(volume))} copies{owner} ({volume}, which {status})"])
        if not yes and not output.confirm("Delete them? This cannot be undone."):
            common.exit_declined("nothing was deleted")
        execution.perform(
            agents.inventory, agents.state, None, Action("volumes", lambda _: copies.delete(agents, volumes))
        )
    common.print_lines(["The copies were deleted."])


@inventories.with_inventory_options
def take_over(yes: Yes = False, inventory: common.InventoryOption = None) -> None:
    """Continue the volume backups of the lost cluster that this one was restored from."""
    agents = _open(inventory)
    with volume_actions.working(agents, "take-over"):
        catalog = copies.read_catalog(agents, imports_keys=True)
        if reasons := sorted(catalog.locked.values()):
            raise errors.StateError(
                f"some copies have another cluster's key, and {reasons[0]}",
                hint=f"{encryption.HINT}, as it was for that cluster",
            )
        common.print_lines(
            [
                f"This cluster will add to all copies in {agents.inventory.settings.backup.target}, and "
                "prune them. If the cluster that made them still runs, its volume backups will fail."
            ]
        )
        if not yes and not output.confirm("Is that cluster gone for good?"):
            common.exit_declined("nothing was changed")
        execution.perform(
            agents.inventory, agents.state, None, Action("volumes", lambda _: copies.take_over(agents))
        )
    common.print_lines(["The copies belong to this cluster. To add new ones, run: kubeforge volumes backup"])


def _open(sources: common.InventoryOption, *, needs_backups: bool = True) -> agent_calls.Agents:
    inventory, state = common.open_cluster(sources)
    if needs_backups:
        copies.require_enabled(inventory)
    common.require_state(inventory, state)
    return agent_calls.Agents(inventory, state)


def _has(finished: planning.Transfer, name: str) -> bool:
    return any(name in (item.volume, str(records.claim_of(item.pv))) for item in finished.items)


def _is_deleted(observed: observation.Observed, name: str) -> bool:
    if name in observed.pvcs:
        return rebinding.awaits_restore(observed.pvcs[name])
    return name not in observed.pvs


def _require_known_nodes(observed: observation.Observed, nodes: Iterable[str]) -> None:
    for node in filter(None, nodes):
        if node not in observed.nodes and not observed.local_volumes(node):
            raise errors.ConfigError(
                [f"there is no node {node}, and no volume names it"], hint="see: kubeforge volumes list"
            )


def _print_table(headings: Sequence[str], rows: Sequence[Sequence[str]], if_empty: str) -> None:
    view = table.Table(*headings, box=None, pad_edge=False)
    for row in rows:
        view.add_row(*row)
    # Directories and IDs are for copying, so they are never cut to the terminal's width.
    output.Console(width=1000).print(view if rows else if_empty)


app.command("list", cls=help.Command)(show)
app.command("copies", cls=help.Command)(show_copies)
app.command("backup", cls=help.Command)(back_up)
app.command("restore", cls=help.Command)(restore)
app.command("move", cls=help.Command)(move)
app.command("resume", cls=help.Command)(resume)
app.command("forget", cls=help.Command)(forget)
app.command("take-over", cls=help.Command)(take_over)
