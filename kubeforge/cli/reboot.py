"""`kubeforge reboot`: reboots machines in turn, while the cluster keeps running."""

import shlex
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.change.step import Action
from kubeforge.cli import common, execution
from kubeforge.commands import reboot as rebooting
from kubeforge.config import decode
from kubeforge.consent import Consent
from kubeforge.effects import guard
from kubeforge.inventory import applied, host_patterns
from kubeforge.providers import provisioning
from kubeforge.rollout import reboots


def reboot(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[MACHINE]...",
            help="Machines, groups or Ansible host patterns. The default is all machines.",
            autocompletion=common.complete_machine,
            show_default=False,
        ),
    ] = None,
    inventory: common.InventoryOption = None,
    needed: Annotated[
        bool, typer.Option("--needed", help="Reboot only the machines that need it after updates.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="TIME", help="How long to wait for a machine to come back.")
    ] = "15m",
    allow_downtime: Annotated[bool, typer.Option(guard.FLAG, help=guard.FLAG_HELP)] = False,
    cancel: Annotated[
        bool, typer.Option("--cancel", help="Give up an unfinished reboot, and uncordon its nodes.")
    ] = False,
) -> None:
    """Drain and reboot machines in turn, and stop at the first one that does not come back. If it is
    interrupted, the same command continues."""
    try:
        seconds = decode.parse_duration(timeout).total_seconds()
    except (ValueError, OverflowError) as error:
        raise typer.BadParameter(str(error), param_hint="--timeout") from error
    if not seconds:
        raise typer.BadParameter("no machine comes back at once; write it like 15m", param_hint="--timeout")
    if cancel and (names or needed):
        raise errors.UsageError("--cancel cannot be combined with machines or --needed")
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_state(cluster_inventory, state)
    with common.working(cluster_inventory, state, "reboot") as held:
        if cancel:
            had_reboot = reboots.unfinished(state)
            execution.perform(cluster_inventory, state, held, Action("cancel", rebooting.cancel))
            common.print_lines(["The reboot is cancelled." if had_reboot else "No reboot is unfinished."])
            return
        running = provisioning.with_connections(applied.as_applied(cluster_inventory, state), state)
        request = rebooting.Request(
            command=shlex.join(["kubeforge", "reboot", *(names or ()), *(["--needed"] if needed else [])]),
            selected=host_patterns.resolve_host_pattern(running, ",".join(names or ["all"]), "reboot"),
            named=names or (),
            only_needed=needed,
            timeout=seconds,
        )
        given = Consent(downtime=allow_downtime)
        plan = execution.confirm(
            state, given, rebooting.plan(running, rebooting.observe(running, state, request))
        )
        lines = [f"{item.machine}: {item.text}" for item in plan.items]
        if lines and not yes:
            common.confirm(errors.UnconfirmedChange(lines, hint="confirm with --yes"))
        if lines or reboots.unfinished(state):
            execution.run(state, held, given, plan)
        else:
            common.print_lines(
                ["No machine was rebooted." if plan.warnings else "No machine needs a reboot."]
            )
