"""`kubeforge dashboard`: serves a web dashboard on the admin host."""

import asyncio
import logging
import os
import signal
import sys
import webbrowser
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import api_session, errors
from kubeforge.cli import common, inventories, output, signals
from kubeforge.dashboard import cluster, server
from kubeforge.inventory import load


def dashboard(
    port: Annotated[
        int,
        typer.Option(
            "--port",
            metavar="PORT",
            min=0,
            max=65535,
            help="The local port to listen on. 0 picks a free one.",
        ),
    ] = 0,
    browser: Annotated[
        bool,
        typer.Option(
            "--browser/--no-browser", help="Open the dashboard in a browser, or only print its URL."
        ),
    ] = True,
    inventory: common.InventoryOption = None,
    kubeconfig: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Show the cluster of this kubeconfig, such as that of `kubeforge dev`.",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Serve a read-only web dashboard on this computer, with nodes, pods, load and problems."""
    if kubeconfig is not None and inventory is not None and inventory.paths:
        raise typer.BadParameter("--kubeconfig cannot be combined with --inventory")
    if kubeconfig is not None:
        cluster_view = cluster.Cluster(kubeconfig=kubeconfig)
    else:
        cluster_inventory, state = common.open_cluster(inventory)
        common.require_state(cluster_inventory, state)
        try:
            common.refresh_state(cluster_inventory, state)  # It has other admin hosts' unfinished work.
        except errors.StateError as error:
            common.print_warnings([f"{error.message} ({error.hint})"])
        cluster_view = cluster.Cluster(
            cluster_inventory,
            state,
            reload_inventory=lambda: load.load(inventories.sources_or_default(inventory), strict=False),
        )
    # The page reports a watch that fails. The informer would repeat that here at every attempt.
    logging.getLogger("control_plane.client.informer").setLevel(logging.ERROR)
    with signals.interrupt_on_signals():
        try:
            api_session.run_coroutine(
                _serve_dashboard(cluster_view, port, browser=browser and _has_display())
            )
        except KeyboardInterrupt:
            return


async def _serve_dashboard(cluster_view: cluster.Cluster, port: int, *, browser: bool) -> None:
    dashboard = server.Dashboard(cluster_view)
    try:
        url = await dashboard.start(port)
    except OSError as error:
        raise errors.ConfigError(
            [f"cannot listen on local port {port}: {error.strerror}"], hint="omit --port to pick a free one"
        ) from error
    output.echo_exactly(
        f"{cluster_view.name}: {url}\nAnybody on this computer who has this URL can view the cluster."
    )
    output.echo("Press Ctrl-C to stop.")
    if browser:
        await asyncio.to_thread(webbrowser.open, url)
    loop, stop_signals = asyncio.get_running_loop(), (signal.SIGINT, signal.SIGTERM)
    try:
        async with cluster.run_updates(cluster_view) as update_task:
            # An exception from a signal handler would fail the request that is being served.
            for number in stop_signals:
                loop.add_signal_handler(number, update_task.cancel)
            await asyncio.wait([update_task])
    finally:
        for number in stop_signals:  # Another signal must interrupt the wait for checks that still run.
            loop.remove_signal_handler(number)
        await dashboard.stop()


def _has_display() -> bool:
    """Return whether there is a display. Without one, `webbrowser` would start a text browser."""
    if sys.platform != "linux":
        return True
    return bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY") or os.environ.get("BROWSER"))
