"""`kubeforge graph`: the cluster's topology as a picture."""

from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.cli import common
from kubeforge.cli import output as printing
from kubeforge.inventory import clouds
lazy from kubeforge.commands import topology


def graph(
    inventory: common.InventoryOption = None,
    output: Annotated[
        Path | None,
        typer.Option("--output", "-o", metavar="FILE", help="The file to write. Default: standard output."),
    ] = None,
) -> None:
    """Draw the inventory's machines, zones and load balancers as SVG, without contacting the cluster."""
    cluster_inventory, state = common.open_cluster(inventory)
    common.warn_about_unused_variables(cluster_inventory)
    outputs = clouds.read_outputs(state)
    svg = topology.draw_topology_svg(cluster_inventory, outputs.machines if outputs else ())
    if output is None:
        printing.echo(svg, nl=False)
        return
    try:
        output.write_text(svg)
    except OSError as error:
        raise errors.ConfigError([f"{output} cannot be written: {error.strerror}"]) from error
    common.console.print(f"Wrote {output}.", soft_wrap=True)
