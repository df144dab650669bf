"""`kubeforge support-bundle`: one archive for a bug report."""

import io
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from control_plane.lib.files import atomic_write
from kubeforge import errors, fan_out
from kubeforge.cli import common, logs, output
from kubeforge.inventory import model
from kubeforge.providers import provisioning
from kubeforge.state import local as states
from kubeforge.status import cluster_status, diagnosis
from kubeforge.support import redaction, sources

_CONNECTIONS = 16


def support_bundle(
    file: Annotated[
        str, typer.Argument(metavar="FILE", help="Default: NAME-support-DATE.tar.gz.", show_default=False)
    ] = "",
    inventory: common.InventoryOption = None,
    lines: Annotated[
        int,
        typer.Option(
            "--lines", "-n", metavar="N", min=1, help="How many journal lines to collect for each unit."
        ),
    ] = 2000,
) -> None:
    """Collect versions, status, logs and configuration into one archive, without secrets."""
    cluster_inventory, state = common.open_cluster(inventory)
    now = common.now()
    top_directory = f"{cluster_inventory.settings.name}-support-{now:%Y%m%d-%H%M%S}"
    target = Path(file or f"{top_directory}.tar.gz")
    if target.exists():
        raise errors.ConfigError([f"{target} exists"], hint="choose another name, or remove that file")
    scrubber = redaction.Scrubber(sources.known_secrets(cluster_inventory, state))
    try:
        with (
            atomic_write.open_for_writing(target) as stream,
            tarfile.open(fileobj=stream, mode="w:gz") as archive,
        ):
            for name, text in _collect_bundle_files(cluster_inventory, state, lines):
                content = scrubber(text).encode()
                entry = tarfile.TarInfo(f"{top_directory}/{name}")
                entry.size, entry.mode, entry.mtime = len(content), 0o600, int(now.timestamp())
                archive.addfile(entry, io.BytesIO(content))
    except OSError as error:
        raise errors.ConfigError([f"{error.filename or target}: {error.strerror}"]) from error
    advice = "Settings show only values that are known to be safe. Look through the logs before you share it."
    common.print_lines([f"Saved {target}. {advice}"])


def _collect_bundle_files(
    inventory: model.Inventory, state: states.ClusterState, lines: int
) -> Iterator[sources.File]:
    yield from sources.collect_admin_host_files(inventory, state)
    try:
        connected_inventory = provisioning.with_connections(inventory, state)
    except errors.KubeforgeError as error:
        yield "machines/unavailable.txt", f"{error.message}\n"
        return
    if state.super_admin_kubeconfig.exists():
        common.print_lines(["Collecting the cluster's status"])
        now = common.now()
        status = cluster_status.collect_status(inventory, state, now)
        found = diagnosis.find_problems(status.api.objects, now, status)
        yield "problems.txt", "".join(f"{problem.severity}: {problem}\n" for problem in found)
        yield "status.json", output.encode(cluster_status.status_document(status, now))
        yield from sources.collect_cluster_files(state)

    def collect(machine: model.Machine) -> list[sources.File]:
        files = sources.collect_machine_files(machine, state, logs.UNITS, lines)
        common.print_lines([f"Collected {machine.name}"])
        return files

    for files in fan_out.run(collect, connected_inventory.machines, limit=_CONNECTIONS):
        yield from files
