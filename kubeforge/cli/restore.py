"""`kubeforge restore`: restores the cluster, or one namespace, from a backup."""

import shlex
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from control_plane.lib.datastore_files import keys as at_rest
from kubeforge import errors
from kubeforge.backups import datastore, restore_preparation
from kubeforge.backups.partial.model import Request
from kubeforge.cli import backup, common, execution, output, restore_namespace
from kubeforge.commands import restoration
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.volumes import transfer


def _read_encryption_keys(file: Path | None) -> at_rest.Keys | None:
    """Read the encryption configuration given with --keys.

    Raises: errors.ConfigError.
    """
    try:
        return at_rest.Keys(file.read_text()) if file else None
    except (OSError, ValueError) as error:
        raise errors.ConfigError([f"{file} is not an encryption configuration: {error}"]) from error


def restore(
    arguments: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FILE] [KIND/NAME]...",
            help="A file from `kubeforge backup`, or a name from `backup --list`. With --namespace, the "
            "default is the newest backup that has it, and KIND/NAME restores only that object.",
            show_default=False,
        ),
    ] = None,
    namespace: Annotated[
        str,
        typer.Option(
            "--namespace",
            "-n",
            metavar="NAME",
            help="Restore only this namespace, with its volumes.",
            show_default=False,
        ),
    ] = "",
    into: Annotated[
        str,
        typer.Option(metavar="NAME", help="Restore the namespace under another name.", show_default=False),
    ] = "",
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            metavar="KIND[/NAME]", help="Leave these objects of the namespace out.", show_default=False
        ),
    ] = None,
    at: Annotated[
        str,
        typer.Option(
            metavar="TIME", help="Use the volumes' last copies from before this time.", show_default=False
        ),
    ] = "",
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Replace the namespace's objects that differ, and its volumes' data."),
    ] = False,
    keep_existing: Annotated[
        bool, typer.Option("--keep-existing", help="Restore only what the namespace lacks.")
    ] = False,
    cluster_objects: Annotated[
        bool,
        typer.Option(
            "--cluster-objects", help="Also restore the missing CRDs, classes and ClusterRoles that it uses."
        ),
    ] = False,
    start_empty: Annotated[
        bool, typer.Option("--start-empty", help="Create the namespace's PVCs even if their data is gone.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the plan for the namespace.")] = False,
    allow_downtime: Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)] = False,
    force: Annotated[
        bool, typer.Option("--force", help=f"Ignore PodDisruptionBudgets. This implies {guard.FLAG}.")
    ] = False,
    allow_data_loss: common.AllowDataLossOption = False,
    inventory: common.InventoryOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    keys: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="The old cluster's pki/encryption.yaml, for a backup that does not contain its keys.",
            show_default=False,
        ),
    ] = None,
    without_unreadable: Annotated[
        bool, typer.Option("--without-unreadable", help="Omit the encrypted objects that no key can decrypt.")
    ] = False,
) -> None:
    """Restore the cluster, or one namespace, from a backup.

    For the whole cluster, the API is unavailable for some seconds, and pods keep running. For a namespace,
    the API stays up, and nothing else changes.
    """
    given = Consent(
        replacement=replace,
        empty_datastore=start_empty,
        downtime=allow_downtime,
        force=force,
        data_loss=allow_data_loss,
    )
    file, objects = restore_namespace.split_arguments(arguments or ()) if namespace else ("", ())
    request = Request(
        namespace=namespace,
        target=into or namespace,
        file=file,
        names=objects,
        excluded=tuple(exclude or ()),
        at=at,
        keeps_existing=keep_existing,
        cluster_objects=cluster_objects,
    )
    if not namespace and (request != Request(namespace="", target="") or given != Consent() or dry_run):
        raise errors.UsageError("only --keys, --without-unreadable and --yes work without --namespace")
    if not namespace and len(arguments or ()) != 1:
        raise errors.UsageError("name one backup FILE, or a --namespace", hint="see: kubeforge backup --list")
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    custom_keys = _read_encryption_keys(keys)
    if namespace:
        request = msgspec.structs.replace(request, without_unreadable=without_unreadable)
        restore_namespace.run(
            cluster_inventory,
            state,
            request,
            given,
            keys=custom_keys,
            key_file=keys,
            yes=yes,
            dry_run=dry_run,
        )
        return
    file = "".join(arguments or ())
    name = cluster_inventory.settings.name
    with (
        backup.open_backup_locally(file, inventory) as local_file,
        restore_preparation.open_backup(local_file, file) as saved_backup,
    ):
        options = [*(("--keys", str(keys)) if keys else ()), *(["--without-unreadable"] * without_unreadable)]
        with common.working(cluster_inventory, state, "restore") as active_session:
            transfer.require_finished_unless_api_is_down(state)
            shown: list[str] = []
            if not yes:
                shown = restoration.preview(
                    cluster_inventory,
                    state,
                    saved_backup,
                    keys=custom_keys,
                    without_unreadable=without_unreadable,
                )
                common.print_lines(shown)
                if not output.confirm(f"Replace all objects of cluster {name} with those in {file}?"):
                    common.exit_declined("nothing was replaced")
            with execution.context(state, active_session) as context:
                cluster_inventory = restoration.run(
                    context,
                    cluster_inventory,
                    saved_backup,
                    shlex.join(["kubeforge", "restore", file, *options]),
                    keys=custom_keys,
                    without_unreadable=without_unreadable,
                    shown=shown,
                )
    common.console.print(f"Cluster {name} was restored from {file}.", soft_wrap=True)
    data, _ = datastore.DATA_DIRECTORIES[cluster_inventory.settings.datastore]
    names = ", ".join(machine.name for machine in datastore.datastore_machines(cluster_inventory))
    common.console.print(
        (
            f"The previous data is kept on {names} "
            f"as *.before-restore-* next to the data in {data}. Delete it when you no longer need it."
        ),
        soft_wrap=True,
    )
