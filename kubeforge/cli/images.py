"""`kubeforge images`: lists the images that nodes have or need, and copies them without a registry."""

import contextlib
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer
from rich import table

from kubeforge import api_lists, api_session, errors, progress
from kubeforge.cli import common, help, inventories, machine_lookup, output
from kubeforge.images import (
    archives,
    cri,
    engines,
    listing,
    nodes,
    push,
    pushed,
    references,
    required_images,
    save,
)
from kubeforge.inventory import load, model
from kubeforge.paths import expand_home
from kubeforge.providers import provisioning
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


@inventories.with_inventory_options
def show(
    machine: Machines = None,
    inventory: common.InventoryOption = None,
    form: output.Option = output.Format.TEXT,
) -> None:
    """List the images on the nodes, with their sizes and the containers that use them."""
    cluster_inventory, state, selected_machines = _select_nodes(inventory, machine)
    if endpoint := cri.other_runtime_endpoint(cluster_inventory.settings):
        read = functools.partial(cri.read_contents, endpoint=endpoint)
        node_contents = nodes.run_on_machines(selected_machines, state, read)
    else:
        node_contents = nodes.run_on_machines(selected_machines, state, nodes.read_containerd_contents)
    rows = listing.image_rows(node_contents)
    totals = {name: listing.node_image_totals(contents) for name, contents in node_contents.items()}
    entries = sorted(pushed.Store(state).entries(), key=lambda entry: entry.image.name)
    if form is output.Format.JSON:
        kept = [
            {"name": item.image.name, "machines": item.machines, "excluded": item.excluded}
            for item in entries
        ]
        output.print_json({"images": rows, "nodes": totals, "pushed": kept})
        return
    output_table = _new_table("IMAGE", "SIZE", "CONTAINERS", "ON")
    for row in rows:
        is_on_all_nodes = len(row.machines) == len(node_contents) > 1
        location = f"all {len(node_contents)}" if is_on_all_nodes else ", ".join(row.machines)
        name = f"{row.name} (pinned)" if row.pinned else row.name
        output_table.add_row(name, push.format_size(row.size), str(row.containers or "-"), location)
    common.console.print(output_table, soft_wrap=True)
    common.console.print()
    output_table = _new_table("NODE", "IMAGES", "SIZE", "UNUSED")
    for name, total in totals.items():
        output_table.add_row(
            name, str(total.images), push.format_size(total.size), push.format_size(total.unused)
        )
    common.console.print(output_table, soft_wrap=True)
    if entries:
        common.console.print()
        output_table = _new_table("PUSHED AND KEPT FOR NEW NODES", "FOR")
        for entry in entries:
            exceptions = f" except {', '.join(entry.excluded)}" if entry.excluded else ""
            output_table.add_row(entry.image.name, ", ".join(entry.machines) or f"every node{exceptions}")
        common.console.print(output_table, soft_wrap=True)


@inventories.with_inventory_options
def show_required(inventory: common.InventoryOption = None, form: output.Option = output.Format.TEXT) -> None:
    """List the images that the CNI plugin, built-in objects and add-ons need. It needs no cluster."""
    cluster_inventory, _ = common.open_cluster(inventory)
    load.reject_invalid_values(cluster_inventory)
    requirements = required_images.find(cluster_inventory)
    notes = list(required_images.notes(cluster_inventory, requirements))
    if form is output.Format.JSON:
        images = [
            {
                "image": image,
                "used_by": list(dict.fromkeys(use.source for use in uses)),
                "inferred": all(use.mention.is_inferred for use in uses),
                "always_pulled": any(use.mention.always_pulls for use in uses),
            }
            for image, uses in requirements.uses_by_image.items()
        ]
        output.print_json({"images": images, "notes": notes, "problems": list(requirements.problems)})
    else:
        for image in requirements.uses_by_image:
            output.echo(image)
        for note in notes or ([] if requirements.uses else ["this inventory needs no image from a registry"]):
            output.echo(f"note: {note}", err=True)
    if requirements.problems:
        raise errors.ConfigError(
            requirements.problems, hint="the list lacks these charts' images; correct their names or values"
        )


@inventories.with_inventory_options
def send(
    images: Annotated[
        list[str],
        typer.Argument(
            metavar="FILE|IMAGE...", help="Image archives, or images in this computer's podman or Docker."
        ),
    ],
    machine: Machines = None,
    name: Annotated[
        str, typer.Option("--name", metavar="NAME", help="The name for an archive's unnamed image.")
    ] = "",
    pin: Annotated[
        bool, typer.Option("--pin", help="Protect the images from the kubelet's garbage collection.")
    ] = False,
    no_keep: Annotated[
        bool, typer.Option("--no-keep", help="Keep no copy on this computer for nodes that join later.")
    ] = False,
    plain: Plain = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Send images to the nodes that lack them: `kubeforge images push app.tar team/app:1`."""
    cluster_inventory, state, selected_machines = _select_nodes(inventory, machine)
    cri.require_containerd(cluster_inventory.settings, "push")
    if name and len(images) > 1:
        raise errors.ConfigError(["--name applies to a single image"], hint="push the images one at a time")
    _qualified_names([name] if name else [])
    with _progress_stage("push", plain) as view, contextlib.ExitStack() as stack:
        sources: list[push.Source] = []
        for image_arg in images:
            path = expand_home(image_arg)
            if not path.exists():
                _qualified_names([image_arg])
                view.step("", f"exporting {image_arg} from this computer's podman or Docker")
                path = stack.enter_context(engines.export_image(image_arg))
            view.step("", f"reading {image_arg}")
            archive = stack.enter_context(archives.open_archive(path, name))
            sources += [(archive, image) for image in archive.images]
        push_results = push.run(sources, selected_machines, state, view.step, pin=pin)
        machine_names = [node.name for node in selected_machines] if machine else []
        if no_keep:  # An earlier copy would bring back the old image.
            pushed.Store(state).forget({image.name for _, image in sources}, machine_names)
        else:
            view.step("", "keeping a copy for new nodes")
            pushed.Store(state).keep(sources, machine_names, pin=pin)
    for node in push_results:
        summary = (
            f"{push.format_size(node.size)} for {', '.join(node.images)}" if node.images else "up to date"
        )
        common.console.print(f"{node.machine}: {summary}", markup=False, soft_wrap=True)
    if outdated_machines := [node.machine for node in push_results if node.ignores_pins]:
        common.console.print(
            (
                f"note: containerd on {', '.join(outdated_machines)} "
                "is older than 1.7.3 and cannot pin images, so "
                "the kubelet may delete unused ones when the disk fills up"
            ),
            markup=False,
            soft_wrap=True,
        )
    if latest_refs := sorted({image.name for _, image in sources if image.name.endswith(":latest")}):
        common.console.print(
            (
                f"note: pods still contact a registry for {latest_refs[0]}, unless they set imagePullPolicy: "
                "IfNotPresent"
            ),
            markup=False,
            soft_wrap=True,
        )


@inventories.with_inventory_options
def forget(
    images: Annotated[
        list[str] | None, typer.Argument(metavar="[IMAGE]...", help="The pushed images to forget.")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Forget all pushed images.")] = False,
    inventory: common.InventoryOption = None,
) -> None:
    """Delete the kept copies of pushed images, so that `up` no longer sends them. Nodes keep theirs."""
    if bool(images) == everything:
        raise errors.UsageError(
            "name the images to forget, or use --all", hint="see them with: kubeforge images list"
        )
    store = pushed.Store(common.open_cluster(inventory)[1])
    kept_names = dict.fromkeys(entry.image.name for entry in store.entries())
    names = _qualified_names(images) if images else tuple(kept_names)
    if unknown_names := [name for name in names if name not in kept_names]:
        raise errors.ConfigError(
            [f"this computer has no copy of {name}" for name in unknown_names],
            hint="see the pushed images with: kubeforge images list",
        )
    store.forget(names)
    common.print_lines([f"forgot {name}" for name in names] or ["this computer has no pushed images"])


@inventories.with_inventory_options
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
    cluster_inventory, state, selected_machines = _select_nodes(inventory, None)
    cri.require_containerd(cluster_inventory.settings, "save")
    if file.is_dir() or not file.absolute().parent.is_dir():
        raise errors.ConfigError([f"{file} cannot be written: it must be a file in an existing directory"])
    if images:
        names = _qualified_names(images)
    else:
        common.require_state(cluster_inventory, state)
        system_images = (cluster_inventory.settings.images.pause, cluster_inventory.settings.images.test)
        names = tuple(
            dict.fromkeys(
                [
                    *_images_in_use(state),
                    *(references.qualify_image_name_if_valid(image) for image in system_images if image),
                ]
            )
        )
    contents = nodes.run_on_machines(selected_machines, state, nodes.read_containerd_contents)
    to_save, missing_images = save.choose_image_sources(names, contents)
    if missing_images and images:
        raise errors.MachineError(
            [f"no node has {image}" for image in missing_images],
            hint="list the images with: kubeforge images list",
        )
    with _progress_stage("save", plain) as view:
        size = save.run(file, to_save, selected_machines, state, view.step)
    for image in missing_images:
        common.console.print(
            f"note: a pod refers to {image}, but no node has that image", markup=False, soft_wrap=True
        )
    count = len({image.name for image in to_save})
    common.console.print(
        f"{file}: {count} {'image' if count == 1 else 'images'}, {push.format_size(size)}",
        markup=False,
        soft_wrap=True,
    )


def _select_nodes(
    sources: common.InventoryOption, names: list[str] | None
) -> tuple[model.Inventory, states.ClusterState, tuple[model.Machine, ...]]:
    """Return the nodes that were named, or all."""
    cluster_inventory, state = common.open_cluster(sources)
    connected_inventory = provisioning.with_connections(cluster_inventory, state)
    selected_machines = tuple(
        dict.fromkeys(machine_lookup.find_machine(connected_inventory, name).name for name in names or ())
    )
    if non_nodes := [
        name
        for name in selected_machines
        if name not in {machine.name for machine in connected_inventory.cluster}
    ]:
        raise errors.ConfigError(
            [f"{name} is not a node, so it has no container images" for name in non_nodes]
        )
    return (
        cluster_inventory,
        state,
        tuple(
            machine
            for machine in connected_inventory.cluster
            if not selected_machines or machine.name in selected_machines
        ),
    )


def _qualified_names(names: list[str]) -> tuple[str, ...]:
    """Return the fully qualified image references, without duplicates.

    Raises: errors.ConfigError for an invalid reference.
    """
    try:
        return tuple(dict.fromkeys(references.fully_qualify_image_name(name) for name in names))
    except ValueError as error:
        raise errors.ConfigError(
            [str(error)], hint="use the name that pods use, such as registry/team/app:1"
        ) from error


def _images_in_use(state: states.ClusterState) -> tuple[str, ...]:
    pods = api_session.run(
        state,
        api_lists.pods,
        doing="cannot ask the API server which images pods use",
        hint="name the images, or see: kubeforge status",
    )
    return save.pod_images(pods)


@contextlib.contextmanager
def _progress_stage(description: str, plain: bool) -> Iterator[progress.Reporter]:
    with contextlib.closing(common.create_reporter(plain=plain)) as view, progress.stage(view, description):
        yield view


def _new_table(*headings: str) -> table.Table:
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in headings:
        output_table.add_column(heading, no_wrap=True)
    return output_table


app.command("list", cls=help.Command)(show)
app.command("required", cls=help.Command)(show_required)
app.command("push", cls=help.Command)(send)
app.command("forget", cls=help.Command)(forget)
app.command("save", cls=help.Command)(fetch)
