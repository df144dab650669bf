"""`kubeforge images`: lists, pushes and saves the nodes' container images without a registry."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer
from rich import table

from control_plane.api import errors as api_errors
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import errors, progress
from kubeforge.cli import common, inventories, machine_lookup
from kubeforge.inventory import model
from kubeforge.operations.images import archives, engines, listing, nodes, push, references, save
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states

app = typer.Typer(
    name="images",
    help="List, push or save container images on the nodes, without a registry.",
    no_args_is_help=True,
)
Machines = Annotated[
    list[str] | None,
    typer.Option(
        "--machine",
        "-m",
        metavar="NAME",
        help="Only this machine. Repeatable.",
        autocompletion=common.complete_machine,
    ),
]
Plain = Annotated[bool, typer.Option("--plain", help="Print plain lines even on a terminal.")]


@inventories.reads_inventory
def show(machine: Machines = None, inventory: common.InventoryOption = None) -> None:
    """List the images on the nodes, with their sizes and the containers that use them."""
    _, state, chosen = _select_nodes(inventory, machine)
    looked = nodes.each(chosen, state, nodes.read_contents)
    rows = listing.rows(looked)
    view = _table("IMAGE", "SIZE", "CONTAINERS", "ON")
    for row in rows:
        everywhere = len(row.machines) == len(looked) > 1
        where = f"all {len(looked)}" if everywhere else ", ".join(row.machines)
        name = f"{row.name} (pinned)" if row.pinned else row.name
        view.add_row(name, push.size(row.size), str(row.containers or "-"), where)
    common.console.print(view, soft_wrap=True)
    common.console.print()
    view = _table("NODE", "IMAGES", "SIZE", "UNUSED")
    for name, contents in looked.items():
        total = listing.total(contents)
        view.add_row(name, str(total.images), push.size(total.size), push.size(total.unused))
    common.console.print(view, soft_wrap=True)


@inventories.reads_inventory
def send(
    images: Annotated[
        list[str],
        typer.Argument(
            metavar="FILE|IMAGE...", help="Image archives, or images in this computer's podman or Docker."
        ),
    ],
    machine: Machines = None,
    name: Annotated[str, typer.Option("--name", help="The name for an archive's unnamed image.")] = "",
    pin: Annotated[
        bool, typer.Option("--pin", help="Protect the images from the kubelet's garbage collection.")
    ] = False,
    plain: Plain = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Send images to the nodes that lack them: `kubeforge images push app.tar team/app:1`."""
    _, state, chosen = _select_nodes(inventory, machine)
    if name and len(images) > 1:
        raise errors.ConfigError(["--name applies to a single image"], hint="push the images one at a time")
    _qualified_names([name] if name else [])
    with contextlib.ExitStack() as stack:
        sources: list[push.Source] = []
        for one in images:
            path = Path(one).expanduser()
            if not path.exists():
                _qualified_names([one])
                path = stack.enter_context(engines.saved(one))
            archive = stack.enter_context(archives.opened(path, name))
            sources += [(archive, image) for image in archive.images]
        with _progress("push", plain) as view:
            sent = push.run(sources, chosen, state, view.step, pin=pin)
    for node in sent:
        got = f"{push.size(node.size)} for {', '.join(node.images)}" if node.images else "up to date"
        common.console.print(f"{node.machine}: {got}", markup=False, soft_wrap=True)
    if old := [node.machine for node in sent if node.ignores_pins]:
        common.console.print(
            (
                f"note: containerd on {', '.join(old)} is older than 1.7.3 and cannot pin images, so "
                "the kubelet may delete unused ones when the disk fills up"
            ),
            markup=False,
            soft_wrap=True,
        )
    if latest := sorted({image.name for _, image in sources if image.name.endswith(":latest")}):
        common.console.print(
            (
                f"note: pods still contact a registry for {latest[0]}, unless they set imagePullPolicy: "
                "IfNotPresent"
            ),
            markup=False,
            soft_wrap=True,
        )


@inventories.reads_inventory
def fetch(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="The archive to write.")],
    images: Annotated[
        list[str] | None,
        typer.Argument(metavar="[IMAGE]...", help="The images to save. Default: all that pods use."),
    ] = None,
    plain: Plain = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Save the images that the cluster's pods use to an archive, for `push` at another site."""
    loaded, state, chosen = _select_nodes(inventory, None)
    if file.is_dir() or not file.absolute().parent.is_dir():
        raise errors.ConfigError([f"{file} cannot be written: it must be a file in an existing directory"])
    if images:
        names = _qualified_names(images)
    else:
        common.require_state(loaded, state)
        own = (loaded.settings.images.pause, loaded.settings.images.test)
        names = tuple(
            dict.fromkeys([*_running(state), *(references.full_if_valid(one) for one in own if one)])
        )
    looked = nodes.each(chosen, state, nodes.read_contents)
    wanted, missing = save.choose(names, looked)
    if missing and images:
        raise errors.MachineError(
            [f"no node has {one}" for one in missing], hint="list the images with: kubeforge images list"
        )
    with _progress("save", plain) as view:
        size = save.run(file, wanted, chosen, state, view.step)
    for one in missing:
        common.console.print(
            f"note: a pod refers to {one}, but no node has that image", markup=False, soft_wrap=True
        )
    count = len({one.name for one in wanted})
    common.console.print(
        f"{file}: {count} {'image' if count == 1 else 'images'}, {push.size(size)}",
        markup=False,
        soft_wrap=True,
    )


def _select_nodes(
    given: common.InventoryOption, names: list[str] | None
) -> tuple[model.Inventory, states.ClusterState, tuple[model.Machine, ...]]:
    """Return the nodes that were named, or all."""
    loaded, state = common.open_cluster(given)
    reached = provisioning.with_connections(loaded, state)
    chosen = tuple(dict.fromkeys(machine_lookup.machine(reached, name).name for name in names or ()))
    if others := [name for name in chosen if name not in {one.name for one in reached.cluster}]:
        raise errors.ConfigError([f"{name} is not a node, so it has no container images" for name in others])
    return loaded, state, tuple(one for one in reached.cluster if not chosen or one.name in chosen)


def _qualified_names(names: list[str]) -> tuple[str, ...]:
    """Return the fully qualified image references, without duplicates.

    Raises: errors.ConfigError for an invalid reference.
    """
    try:
        return tuple(dict.fromkeys(references.full(one) for one in names))
    except ValueError as error:
        raise errors.ConfigError(
            [str(error)], hint="use the name that pods use, such as registry/team/app:1"
        ) from error


def _running(state: states.ClusterState) -> tuple[str, ...]:
    async def ask() -> tuple[str, ...]:
        async with admin_client.client(state) as api:
            return save.of_pods((await api.list(PODS)).items)

    try:
        return asyncio.run(ask())
    except (rest.Unavailable, api_errors.StatusError) as error:
        raise errors.VerifyError(
            f"cannot ask the API server which images pods use: {admin_client.reason(error)}",
            hint="name the images, or see: kubeforge status",
        ) from error


@contextlib.contextmanager
def _progress(what: str, plain: bool) -> Iterator[progress.Reporter]:
    view, began = common.reporter(plain=plain), time.monotonic()
    view.stage_started(what)
    try:
        yield view
    except BaseException:
        view.stage_failed(what, time.monotonic() - began)
        raise
    else:
        view.stage_ended(what, time.monotonic() - began, "")
    finally:
        view.close()


def _table(*headings: str) -> table.Table:
    view = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in headings:
        view.add_column(heading, no_wrap=True)
    return view


app.command("list")(show)
app.command("push")(send)
app.command("save")(fetch)
