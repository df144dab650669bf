"""What verbs share: the inventory option, opening a cluster, the right progress view, the end of a run.

`kubeforge.state.remote` is loaded where it is needed: its SSH library takes longer than verbs that do without run.
"""

from __future__ import annotations

import contextlib
import datetime
import os
import signal
import sys
from collections.abc import Iterable, Iterator, Sequence
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

import typer

from kubeforge import errors, progress
from kubeforge.cli import inventories, live
from kubeforge.cli.outcome import console as console
from kubeforge.cli.outcome import stderr as stderr
from kubeforge.inventory import clouds, load, model
from kubeforge.state import local as states

if TYPE_CHECKING:
    from kubeforge.ssh import client as ssh
    from kubeforge.state.remote import session

InventoryOption = model.Sources | None
"""What a verb gets; `inventories` gives it the options."""


def open_cluster(given: InventoryOption) -> tuple[model.Inventory, states.ClusterState]:
    """Load the inventory and its state.

    Raises: errors.ConfigError.
    """
    inventory = load.load(inventories.found(given))
    return inventory, states.ClusterState.beside(inventory.path, inventory.settings.name)


def warn_unread(inventory: model.Inventory) -> None:
    """Warn about variables that the inventory sets and KubeForge does not read."""
    lines = [f"{name}: {advice}" for name, advice in inventory.unread.items() if advice]
    if others := sorted(name for name, advice in inventory.unread.items() if not advice):
        lines.append(", ".join(others))
    if lines:
        title = "warning: the inventory sets variables that KubeForge does not read:"
        stderr.print("\n  ".join([title, *lines]), markup=False, highlight=False, soft_wrap=True)


def complete_machine(context: typer.Context, incomplete: str) -> list[str]:
    """Names of the inventory's machines, for the shell; none when the inventory cannot be read."""
    try:
        given = inventories.named(
            context.params.get("inventory"), context.params.get("vault_password_file"), ask=False
        )
        inventory = load.load(inventories.found(given))
    except errors.KubeforgeError:
        return []
    return [machine.name for machine in inventory.machines if machine.name.startswith(incomplete)]


def require_state(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Have the cluster's state here, fetched from its control plane where there is none.

    Raises: errors.StateError when there is no cluster, or it cannot be reached.
    """
    if state.super_kubeconfig.exists():
        return
    from kubeforge.state.remote import stage

    problems = stage.refresh(inventory, state, now())
    if state.super_kubeconfig.exists():
        return
    if problems:
        raise silent(inventory, state, problems)
    raise errors.StateError(
        f"there is no cluster yet: neither {state.root} nor a control-plane machine has its keys",
        hint="create it with: kubeforge up",
    )


def silent(
    inventory: model.Inventory, state: states.ClusterState, problems: Sequence[ssh.Unreachable]
) -> errors.StateError:
    """There may be a cluster: who could tell does not answer."""
    unknown = (
        f"cannot tell whether cluster {inventory.settings.name} exists: its keys are not in "
        f"{state.root}, and its control plane is unreachable"
    )
    return errors.StateError("\n".join([unknown, *map(str, problems)]), hint=problems[0].hint)


def refresh(inventory: model.Inventory, state: states.ClusterState) -> tuple[ssh.Unreachable, ...]:
    """Fetch the state when the cluster has a newer one; return why machines do not answer.

    Raises: errors.StateError when the one here and the cluster's went apart.
    """
    from kubeforge.state.remote import stage

    return stage.refresh(inventory, state, now())


def require_converged(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Raises: errors.StateError when no `up` has reached the machines."""
    require_state(inventory, state)
    if not (state.ansible / "inventory.yml").exists():
        raise errors.StateError("the machines have not been set up yet", hint="run: kubeforge up")


def offer_engine(inventory: model.Inventory) -> None:
    """Where the provider needs Pulumi's engine and there is none, offer to install it.

    Raises: errors.ProvisionFailed when there is nobody to ask, or the answer is no.
    """
    if not clouds.is_cloud(inventory.settings):
        return
    from kubeforge.stages.provision.stacks import automation

    try:
        automation.find_engine()
    except automation.EngineMissing as error:
        if not sys.stdin.isatty():
            raise
        console.print(f"{error}.", soft_wrap=True)
        if not typer.confirm(f"Install Pulumi {error.version} into ~/.pulumi with its official installer?"):
            raise
        automation.install_engine()


def show(lines: Iterable[str]) -> None:
    """Print lines as they are, without markup or wrapping."""
    for line in lines:
        console.print(line, markup=False, soft_wrap=True)


def declined(what: str) -> NoReturn:
    """End a verb whose question was answered with no; the exit code is that of Ctrl-C there."""
    console.print(f"Cancelled: {what}.")
    raise typer.Exit(130)


def confirm(risks: errors.Unconfirmed) -> None:
    """Ask the user to accept the risks. Without a terminal, they are raised as the error."""
    if not sys.stdin.isatty():
        raise risks
    show(risks.problems)
    if not typer.confirm("Continue?"):
        declined("nothing was changed")


def reporter(*, plain: bool = False) -> progress.Reporter:
    """Return the live view on a terminal, plain lines otherwise."""
    if plain or not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        return progress.Plain(sys.stdout)
    return live.Live(console)


def now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


@contextlib.contextmanager
def working(
    inventory: model.Inventory, state: states.ClusterState, what: str, *, fetch: bool = True
) -> Iterator[session.Session]:
    """Work on the cluster as the only one, with its newest state; `stoppable`.

    Raises: errors.StateError naming who works on it already.
    """
    from kubeforge.state.remote import session, stage

    with state.lock(), stoppable(), session.Session(state, what, now()) as held:
        held.join(stage.control_plane(inventory, state))
        if fetch:
            held.fetched = stage.update(inventory, state, held.connections(), now())
        if what.split()[0] not in ("adopt", "backup", "state"):
            state.refuse_open_adoption()
        yield held


@contextlib.contextmanager
def stoppable() -> Iterator[None]:
    """Have SIGTERM and a closed terminal end the run as Ctrl-C does: children stop, files stay whole."""
    terminals = [stream for stream in (0, 1, 2) if os.isatty(stream)]

    def stop(number: int, frame: FrameType | None) -> None:
        if number == signal.SIGHUP:
            _leave(terminals)
        raise KeyboardInterrupt

    # `nohup` has it ignored.
    numbers = [signal.SIGTERM] + [signal.SIGHUP] * (signal.getsignal(signal.SIGHUP) != signal.SIG_IGN)
    before = {number: signal.signal(number, stop) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _leave(terminals: list[int]) -> None:
    """What we still say on the way out would fail there, and keep files from being put right."""
    nowhere = os.open(os.devnull, os.O_RDWR)
    for stream in terminals:
        os.dup2(nowhere, stream)
    os.close(nowhere)
