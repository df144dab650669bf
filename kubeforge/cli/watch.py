"""`kubeforge watch`: reconciles the cluster continuously."""

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors, progress
from kubeforge.change.step import Context
from kubeforge.cli import common, host_trust, inventories, output, signals
from kubeforge.consent import Consent
from kubeforge.inventory import load, model
from kubeforge.state import local as states
from kubeforge.watch import loop, unit


def watch(
    inventory: common.InventoryOption = None,
    report: Annotated[
        bool, typer.Option("--report", help="Only report what would be done, and change nothing.")
    ] = False,
    install: Annotated[
        bool, typer.Option("--install", help="Write a systemd unit that runs this command, and exit.")
    ] = False,
) -> None:
    """Reconcile the cluster continuously: apply inventory changes, replace failed machines and scale
    pools."""
    sources = inventories.sources_or_default(inventory)
    if install:
        _install_systemd_unit(sources, report=report)
        return
    watcher = loop.Watch(lambda: _load_and_trust(sources), _pipeline_context, _print_line, report=report)
    with signals.interrupt_on_signals():
        try:
            watcher.run()
        except KeyboardInterrupt:
            hint = "; the next start, or kubeforge up, finishes any interrupted action"
            _print_line(f"stopped{'' if report else hint}")
        finally:
            watcher.close()


def _load_and_trust(sources: model.Sources) -> model.Inventory:
    inventory = load.load(sources)
    host_trust.apply(inventory.settings)
    return inventory


def _print_line(text: str) -> None:
    """Print a line and flush it, so that it also appears promptly in a pipe."""
    output.echo(text)


@contextlib.contextmanager
def _pipeline_context(inventory: model.Inventory, state: states.ClusterState) -> Iterator[Context]:
    common.offer_pulumi_install(inventory)
    with common.working(inventory, state, "watch") as active_session:
        yield Context(
            state=state,
            reporter=progress.PlainReporter(sys.stdout),
            now=common.now(),
            held=active_session,
            consent=Consent(removals=True),  # `removal_guard` refuses too many.
        )


def _install_systemd_unit(sources: model.Sources, *, report: bool) -> None:
    if sources.become_password:
        raise errors.UsageError(
            "a systemd unit cannot prompt for the sudo password",
            hint="leave out -K, and set ansible_become_password in a vault file",
        )
    cluster_inventory = load.load(sources)
    command = [sys.executable, "-m", "kubeforge", "watch", *(["--report"] if report else [])]
    for option, paths in (("-i", sources.paths), ("--vault-password-file", sources.vault_password_files)):
        for path in paths:
            command += [option, str(Path(path).absolute()) if Path(path).exists() else path]
    environment = {name: os.environ[name] for name in ("HOME", "PATH") if name in os.environ}
    unit_path = unit.write(cluster_inventory.settings.name, command, environment)
    common.console.print(f"Wrote {unit_path}. Start it now and at every boot with:", soft_wrap=True)
    common.console.print(f"\n    systemctl enable --now {unit_path.name}\n", soft_wrap=True)
