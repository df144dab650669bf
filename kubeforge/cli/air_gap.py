"""`kubeforge air-gap`: saves and checks the one file that a site without a network needs."""

import contextlib
import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors, progress
from kubeforge.air_gap import check, save
from kubeforge.cli import common, help, inventories, signals
from kubeforge.config import software
from kubeforge.images import push, references
from kubeforge.inventory import load, model
from kubeforge.paths import expand_home
from kubeforge.software.bundle import air_gap, air_gap_file, installer

app = typer.Typer(
    name="air-gap", help="Save or check the file for a site without a network.", no_args_is_help=True
)
_KERNEL_NAMES = {name: kernel for kernel, short in software.ARCHITECTURES.items() for name in (short, kernel)}


@inventories.with_inventory_options
def save_file(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The file to write.")],
    arch: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="The machines' CPU: amd64 (the default) or arm64. Repeatable."),
    ] = None,
    image: Annotated[
        list[str] | None, typer.Option(metavar="NAME", help="Also save this image. Repeatable.")
    ] = None,
    skip_image: Annotated[
        list[str] | None,
        typer.Option(metavar="PATTERN", help="Leave out images such as 'docker.io/*'. Repeatable."),
    ] = None,
    admin_host: Annotated[
        str,
        typer.Option(
            metavar="PLATFORM",
            help=f"The site's admin host: {', '.join(installer.PLATFORMS)}. Default: like this one.",
            show_default=False,
        ),
    ] = "",
    helm: Annotated[
        Path | None,
        typer.Option(metavar="PROGRAM", help="Helm for that admin host. Default: the one on the PATH."),
    ] = None,
    running_etcd: Annotated[
        str,
        typer.Option(
            metavar="VERSION",
            help="The cluster's etcd, such as 3.5. Saves the releases through which its upgrade passes.",
            show_default=False,
        ),
    ] = "",
    plain: Annotated[bool, typer.Option("--plain", help="Print plain lines even on a terminal.")] = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Save everything that the inventory needs into one file. It does not connect to the machines."""
    architectures = _choices("--arch", arch or ["amd64"], _KERNEL_NAMES)
    if running_etcd and not re.fullmatch(r"v?3\.[0-9]+(\.[0-9]+)?", running_etcd):
        raise errors.UsageError(f"--running-etcd {running_etcd} is not a version such as 3.5")
    try:
        images = tuple(references.fully_qualify_image_name(name) for name in image or ())
    except ValueError as error:
        raise errors.UsageError(f"--image: {error}", hint="use the name that pods use") from error
    request = save.Request(
        architectures=tuple(sorted({_KERNEL_NAMES[name] for name in architectures})),
        admin_host=_choices("--admin-host", [admin_host or installer.this_platform()], installer.PLATFORMS)[
            0
        ],
        images=images,
        skipped_images=tuple(skip_image or ()),
        helm=helm,
        running_etcd=running_etcd,
    )
    if (file.exists() and not file.is_file()) or not file.absolute().parent.is_dir():
        raise errors.UsageError(f"{file} cannot be written: it must be a file in an existing directory")
    if not air_gap_file.is_replaceable(file):
        raise errors.UsageError(
            f"{file} exists, and is not an air gap file",
            hint="choose another name, or remove it. The inventory is named with -i",
        )
    cluster_inventory = _open_inventory(inventory, file)
    if images and cluster_inventory.settings.container_runtime.endpoint:
        raise errors.UsageError("--image needs KubeForge's containerd, and container_runtime.endpoint is set")
    with (
        signals.interrupt_on_signals(),
        contextlib.closing(common.create_reporter(plain=plain)) as view,
        progress.stage(view, "save"),
    ):
        result = save.run(cluster_inventory, file, request, lambda text: view.step("", text))
    common.print_warnings(result.notes)
    common.print_lines(
        [
            f"Saved {file}: {push.format_size(file.stat().st_size)}, SHA-256 {result.sha256}",
            *_describe(result.contents),
            *(f"  image       {name}" for name in result.images),
            f"At the site, set software.air_gap: {file.name} in the inventory, and run:",
            f"  sha256sum {file.name}    # It must be the one above.",
            f"  tar -xf {file.name} install.sh && ./install.sh --air-gap {file.name}",
            "  kubeforge up",
        ]
    )


@inventories.with_inventory_options
def check_file(
    file: Annotated[
        Path | None, typer.Argument(metavar="[FILE]", help="Default: the file of software.air_gap.")
    ] = None,
    inventory: common.InventoryOption = None,
) -> None:
    """Verify a file, and check that it has what the inventory needs. It does not connect to the machines."""
    cluster_inventory = _open_inventory(inventory, file)
    if not (name := cluster_inventory.settings.software.air_gap):
        raise errors.UsageError("the inventory has no software.air_gap", hint="name the file to check")
    with signals.interrupt_on_signals():
        store = air_gap.open_file(cluster_inventory.path.parent / expand_home(name), verify=True)
        check.require_complete(cluster_inventory)
    common.print_lines(
        [f"{store.path} is intact, and has what the inventory needs.", *_describe(store.contents)]
    )


def _open_inventory(sources: common.InventoryOption, file: Path | None) -> model.Inventory:
    """Load the inventory, and validate it as if it named `file`."""
    cluster_inventory, _ = common.open_cluster(sources)
    load.reject_invalid_values(cluster_inventory)
    if file is None:
        return cluster_inventory
    cluster_inventory = save.with_file(cluster_inventory, str(file.absolute()))
    settings = cluster_inventory.settings
    if problems := list(software.validate_air_gap(settings.software, settings.provider)):
        raise errors.ConfigError([f"{cluster_inventory.path}: software.air_gap: {text}" for text in problems])
    return cluster_inventory


def _choices(option: str, values: Sequence[str], valid: Collection[str]) -> tuple[str, ...]:
    if invalid := [value for value in values if value not in valid]:
        raise errors.UsageError(f"{option} cannot be {invalid[0]}", hint=f"choose from: {', '.join(valid)}")
    return tuple(dict.fromkeys(values))


def _describe(contents: air_gap_file.Contents) -> list[str]:
    machines = ", ".join(software.ARCHITECTURES[name] for name in contents.architectures)
    return [
        f"  KubeForge   {contents.version}",
        f"  admin host  {contents.admin_host}",
        f"  machines    {machines}",
        *(f"  archive     {name}" for name in contents.image_archives),
    ]


app.command("save", cls=help.Command)(save_file)
app.command("check", cls=help.Command)(check_file)
