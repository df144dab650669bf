"""`kubeforge restore`: restores the cluster from a backup."""

import shlex
from pathlib import Path
from typing import Annotated

import typer

from control_plane.lib.datastore_files import keys as at_rest
from kubeforge import errors
from kubeforge.backups import datastore, restore_preparation
from kubeforge.cli import backup, common, execution, output
from kubeforge.commands import restoration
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
    file: Annotated[
        str,
        typer.Argument(
            metavar="FILE", help="A file from `kubeforge backup`, or a name from `backup --list`."
        ),
    ],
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
    """Restore the cluster from a backup. The API is unavailable for some seconds; pods keep running."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    custom_keys = _read_encryption_keys(keys)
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
