"""`kubeforge plan`: shows what `up` would change, without changing anything."""

from __future__ import annotations

import datetime
import sys
from typing import Annotated, Any

import typer
from rich import text

from kubeforge import __version__, progress
from kubeforge.cli import common, output, signals, version
from kubeforge.stages.plan import model, stage
from kubeforge.stages.provision import stage as provisioning

SOMETHING = 2
"""Exit code when there is something to do."""
_STYLES = {"+": "green", "-": "red", "@": "cyan"}


def plan(
    inventory: common.InventoryOption = None,
    diffs: Annotated[
        bool, typer.Option("--diff/--no-diff", help="Show diffs of the files that would change.")
    ] = True,
    form: output.Option = output.Format.TEXT,
) -> None:
    """Show what `up` would change on each machine. Exits with 0 if there is nothing to do, otherwise with
    2."""
    loaded, state = common.open_cluster(inventory)
    common.warn_unread(loaded)
    common.offer_engine(loaded)
    common.refresh(loaded, state)
    view = progress.Plain(sys.stderr) if form is output.Format.JSON else common.reporter()
    view.stage_started("plan")
    with signals.stoppable():
        try:
            found = stage.run(loaded, state, datetime.datetime.now(datetime.UTC), view.step)
        finally:
            view.close()
    if form is output.Format.JSON:
        output.print_json(_document(loaded.settings.name, found, diffs))
        raise typer.Exit(0 if found.empty else SOMETHING)
    common.show([version.text()])
    if loaded.others:
        names = ", ".join(loaded.others)
        common.console.print(
            f"Ignored, because they are in none of the cluster's groups: {names}",
            markup=False,
            soft_wrap=True,
        )
    for machine in found.machines:
        _show(machine.name, machine.items, diffs)
    _show(f"cluster {loaded.settings.name}", found.cluster, diffs)
    if found.upgrade:
        title = f"upgrade from {found.upgrade.origins} to {found.upgrade.to}"
        common.console.print(
            f"\n[bold]{title}[/], after a backup of the datastore, in this order:", soft_wrap=True
        )
        for line in found.order:
            common.console.print(f"  {line}", markup=False, soft_wrap=True)
    if found.empty:
        common.console.print("Nothing to do: every machine matches the inventory.")
        return
    made = any(item.kind == "machine" for machine in found.machines for item in machine.items)
    if made and (cost := provisioning.cost(loaded, state)):
        common.console.print(f"\n{cost}", soft_wrap=True)
    touched = sum(1 for machine in found.machines if machine.items)
    items = sum(len(machine.items) for machine in found.machines) + len(found.cluster)
    common.console.print(
        f"\n{items} changes on {touched} of {len(found.machines)} machines. Apply them with: kubeforge up"
    )
    raise typer.Exit(SOMETHING)


def _document(cluster: str, found: model.Plan, diffs: bool) -> dict[str, Any]:
    places = [*((machine.name, machine.items) for machine in found.machines), (None, found.cluster)]
    changes = [
        {"machine": machine, "kind": item.kind, "text": item.text} | ({"diff": item.diff} if diffs else {})
        for machine, items in places
        for item in items
    ]
    upgrade = found.upgrade and {"from": found.upgrade.origins, "to": found.upgrade.to, "order": found.order}
    return {"cluster": cluster, "kubeforge_version": __version__, "changes": changes, "upgrade": upgrade}


def _show(title: str, items: tuple[model.Item, ...], diffs: bool) -> None:
    if not items:
        return
    common.console.print(f"\n[bold]{title}[/]")
    for kind in model.KINDS:
        for item in items:
            if item.kind != kind:
                continue
            common.console.print(f"  {kind:<12}{item.text}", markup=False, soft_wrap=True)
            for line in item.diff.splitlines() if diffs else ():
                shown = text.Text(f"      {line}", style=_STYLES.get(line[:1], "dim"))
                common.console.print(shown, soft_wrap=True)
