"""`kubeforge backup`: saves, verifies, lists and fetches backups of the cluster's data."""

import contextlib
import datetime
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from control_plane.lib.datastore_files import keys, retention
from control_plane.lib.s3 import bucket
from kubeforge import api_session, errors
from kubeforge.backups import (
    check,
    datastore,
    key_checks,
    keyless_backups,
    locations,
    record,
    restore_preparation,
)
from kubeforge.cli import common, output, signals, volume_actions
from kubeforge.inventory import model
from kubeforge.state import encryption, encryption_keys
from kubeforge.state import local as states
from kubeforge.volumes import copies


@contextlib.contextmanager
def open_backup_locally(name: str, inventory: common.InventoryOption) -> Iterator[Path]:
    """Yield the backup as a local file. The inventory is needed only if it must be fetched.

    Raises: errors.ConfigError, contents.InvalidBackup.
    """
    if Path(name).is_file():
        yield Path(name)
        return
    try:
        cluster_inventory, state = common.open_cluster(inventory)
    except errors.ConfigError as error:
        raise errors.ConfigError(
            [f"the file {name} does not exist", *error.problems], hint=error.hint
        ) from error
    with locations.open_local_backup(name, cluster_inventory, state) as file:
        yield file


def _cluster_keys(inventory: common.InventoryOption) -> keys.Keys | None:
    """Return the current and retired keys of the inventory's cluster. A local file needs neither."""
    try:
        content = encryption_keys.read_with_retired(common.open_cluster(inventory)[1])
    except errors.ConfigError:
        return None
    return restore_preparation.parse_keys(content) if content else None


def _verify_backup(name: str, inventory: common.InventoryOption) -> None:
    """Check a backup and print a summary of its contents.

    Raises: errors.ConfigError without a file; contents.InvalidBackup.
    """
    if not name:
        raise errors.ConfigError(["--verify needs a FILE"])
    with (
        open_backup_locally(name, inventory) as file,
        restore_preparation.open_backup(file, name) as opened_backup,
    ):
        for line in check.describe_backup(opened_backup, _cluster_keys(inventory)):
            common.console.print(f"{line}.", markup=False, soft_wrap=True)


def _list_backups(inventory: common.InventoryOption, form: output.Format) -> None:
    names, problems = locations.list_backups(*common.open_cluster(inventory))
    for problem in problems:
        common.stderr.print(f"warning: {problem}", markup=False, soft_wrap=True)
    if form is output.Format.JSON:
        output.print_json({"backups": names, "problems": problems})
    else:
        common.print_lines(names)


def fetch_scheduled_backups(loaded: model.Inventory, state: states.ClusterState) -> None:
    """Download new scheduled backups from the machines and print their names."""
    names, problems = locations.fetch_new_backups(loaded, state)
    for problem in problems:
        common.stderr.print(f"warning: {problem}", markup=False, soft_wrap=True)
    message = f"Fetched {', '.join(names)}" if names else "No new backups"
    common.console.print(f"{message}: {locations.local_directory(loaded)}", markup=False, soft_wrap=True)


def backup(
    file: Annotated[
        str,
        typer.Argument(
            metavar="FILE",
            help="The file to write. Default: NAME-DATE.tar in the current directory.",
            show_default=False,
        ),
    ] = "",
    inventory: common.InventoryOption = None,
    verify: Annotated[
        bool, typer.Option("--verify", help="Verify the backup FILE instead. A local file needs no cluster.")
    ] = False,
    show: Annotated[bool, typer.Option("--list", help="List the scheduled backups.")] = False,
    fetching: Annotated[
        bool, typer.Option("--fetch", help="Copy new scheduled backups to the directory of backup.target.")
    ] = False,
    volumes: Annotated[
        bool, typer.Option("--volumes", help="First copy the local volumes to backup.target.")
    ] = False,
    form: output.Option = output.Format.TEXT,
) -> None:
    """Back up all objects of the running cluster to a file. If KUBEFORGE_PASSPHRASE is set, the file also
    contains the encryption keys of Secrets."""
    if verify + show + fetching + volumes > 1:
        raise errors.UsageError("use only one of --verify, --list, --fetch and --volumes")
    if form is output.Format.JSON and not show:
        raise errors.UsageError("-o json needs --list")
    if file and (show or fetching):
        common.print_warnings([f"{file} is ignored, because --list and --fetch take no FILE"])
    if verify:
        _verify_backup(file, inventory)
        return
    if show:
        _list_backups(inventory, form)
        return
    if fetching:
        fetch_scheduled_backups(*common.open_cluster(inventory))
        return
    if file.startswith(bucket.SCHEME):
        raise errors.ConfigError(
            [f"{file} is not a local file"],
            hint="to back up to object storage, set backup.target",
        )
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_converged(cluster_inventory, state)
    now = datetime.datetime.now(datetime.UTC)
    target = Path(file or retention.backup_file_name(cluster_inventory.settings.name, now))
    if target.exists():
        raise errors.ConfigError([f"{target} exists"], hint="choose another name, or remove that file")
    if not target.absolute().parent.is_dir():
        raise errors.ConfigError(
            [f"the directory {target.absolute().parent} does not exist"], hint="create it first"
        )
    volume_failure = None
    if volumes:
        copies.require_enabled(cluster_inventory)
        try:
            volume_actions.take_copies(cluster_inventory, state)
        except (errors.ConvergeError, api_session.ApiError) as error:
            volume_failure = error  # The objects are worth saving all the more.
        now = datetime.datetime.now(datetime.UTC)
    with state.lock(), signals.interrupt_on_signals():
        view = common.create_reporter()
        view.stage_started("backup")
        try:
            source = datastore.save(cluster_inventory, state, target, view.step)
        finally:
            view.close()
    record.record_manual_backup(state, str(target.resolve()), now)
    size = target.stat().st_size / 2**20
    common.console.print(f"Saved {size:.1f} MiB of {source} to {target}.", soft_wrap=True)
    if datastore.omits_encryption_keys(state):
        keyless_backups.record_backup(state, target)
        key_files = " and ".join(map(str, encryption_keys.files(state)))
        common.console.print(
            (
                "It does not contain the encryption key of its Secrets. To restore it into a new "
                f"cluster, keep {key_files} too. To include the key instead, {encryption.HINT}, "
                "and back up again."
            ),
            soft_wrap=True,
        )
    custom_path = key_checks.custom_configuration_path(cluster_inventory)
    if custom_path and not encryption_keys.adopted_file(state, custom_path):
        common.print_lines([f"It does not contain the keys in {custom_path} on the machines; keep a copy."])
    if volume_failure:
        volume_failure.hint = "the objects were saved; correct that, and run: kubeforge volumes backup"
        raise volume_failure
