"""Helpers that commands share: opening and locking a cluster, prompts and progress.

`kubeforge.remote_state` is imported lazily, because loading its SSH library takes longer than the commands
that do not need it take to run.
"""

import atexit
import contextlib
import datetime
import functools
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, NoReturn

import typer

from kubeforge import data_loss, errors, progress
from kubeforge.cli import error_reporting, host_trust, inventories, live, output, sudo_user
from kubeforge.cli.error_reporting import console as console
from kubeforge.cli.error_reporting import stderr as stderr
from kubeforge.cli.signals import interrupt_on_signals
from kubeforge.inventory import clouds, load, model, setting_warnings
from kubeforge.state import journal
from kubeforge.state import local as states
lazy from kubeforge.membership import recognition
lazy from kubeforge.providers.stacks import automation
lazy from kubeforge.remote_state import fetching, session
lazy from kubeforge.ssh import client as ssh

InventoryOption = model.Sources | None
"""The type of a command's `inventory` argument. `inventories` adds the options that fill it."""
AllowDataLossOption = Annotated[bool, typer.Option(data_loss.FLAG, help=data_loss.FLAG_HELP)]


def open_cluster(given: InventoryOption) -> tuple[model.Inventory, states.ClusterState]:
    """Load the inventory and its state.

    Values that an earlier release accepted do not lock users out of their cluster. A command that applies the
    inventory must therefore also call `load.reject_invalid_values`.

    Raises: errors.ConfigError, errors.StateError.
    """
    inventory = load.load(inventories.sources_or_default(given), strict=False)
    host_trust.apply(inventory.settings)
    state = states.ClusterState.for_inventory(inventory.path, inventory.settings.name)
    try:  # A state that cannot be read must not be taken for a missing one.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            os.listdir(state.root)
    except PermissionError as error:
        raise error_reporting.access_error(error) from error
    if "SUDO_UID" in os.environ:
        _return_state_at_exit(state.root.parent)
    return inventory, state


@functools.cache
def _return_state_at_exit(directory: Path) -> None:
    atexit.register(sudo_user.return_state, directory)


def print_warnings(warnings: Iterable[str]) -> None:
    """Print each warning on standard error."""
    for warning in warnings:
        stderr.print(f"warning: {warning}", markup=False, highlight=False, soft_wrap=True)


def warn_about_unused_variables(inventory: model.Inventory) -> None:
    """Warn about variables that the inventory sets and KubeForge does not read, and about risky settings."""
    print_warnings(setting_warnings.inventory_warnings(inventory))


def complete_machine(context: typer.Context, incomplete: str) -> list[str]:
    """Return machine names for shell completion, or none if the inventory cannot be read."""
    try:
        sources = inventories.sources_from_options(
            context.params.get("inventory"), context.params.get("vault_password_file"), ask=False
        )
        inventory = load.load(inventories.sources_or_default(sources), strict=False)
    except errors.KubeforgeError:
        return []
    return [machine.name for machine in inventory.machines if machine.name.startswith(incomplete)]


def require_state(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Fetch the cluster's state from the control plane if there is no local copy.

    Raises: errors.StateError when there is no cluster, or it cannot be reached.
    """
    if state.super_admin_kubeconfig.exists():
        return
    problems = fetching.refresh_local_state(inventory, state, now())
    if state.super_admin_kubeconfig.exists():
        return
    if problems:
        raise unreachable_error(inventory, state, problems)
    raise errors.StateError(
        f"there is no cluster yet: neither {state.root} nor a control-plane machine has its keys",
        hint="create it with: kubeforge up",
    )


def unreachable_error(
    inventory: model.Inventory, state: states.ClusterState, problems: Sequence[ssh.Unreachable]
) -> errors.StateError:
    """Build the error for a cluster that has no local state and an unreachable control plane."""
    unknown_message = (
        f"cannot tell whether cluster {inventory.settings.name} exists: its keys are not in "
        f"{state.root}, and its control plane is unreachable"
    )
    return errors.StateError("\n".join([unknown_message, *map(str, problems)]), hint=problems[0].hint)


def refresh_state(inventory: model.Inventory, state: states.ClusterState) -> tuple[ssh.Unreachable, ...]:
    """Fetch the state if the cluster's is newer, and return the errors of unreachable machines.

    Raises: errors.StateError if the local and remote states have diverged.
    """
    return fetching.refresh_local_state(inventory, state, now())


def require_converged(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Check that `up` has set up the machines.

    Raises: errors.StateError when no `up` has reached the machines.
    """
    require_state(inventory, state)
    if not (state.ansible_dir / "inventory.yml").exists():
        raise errors.StateError("the machines have not been set up yet", hint="run: kubeforge up")


def offer_pulumi_install(inventory: model.Inventory) -> None:
    """Offer to install the Pulumi engine if the provider needs it and it is missing.

    Raises: errors.ProvisionFailed if there is no terminal or the user declines.
    """
    if not clouds.is_cloud_provider(inventory.settings):
        return
    try:
        automation.find_engine()
    except automation.EngineMissing as error:
        if not sys.stdin.isatty():
            raise
        console.print(f"{error}.", soft_wrap=True)
        if not output.confirm(f"Install Pulumi {error.version} into ~/.pulumi with its official installer?"):
            raise
        automation.install_engine()


def print_lines(lines: Iterable[str]) -> None:
    """Print lines as they are, without markup or wrapping."""
    for line in lines:
        console.print(line, markup=False, soft_wrap=True)


def exit_declined(what: str) -> NoReturn:
    """Exit with the code of Ctrl-C after the user has declined a prompt."""
    console.print(f"Cancelled: {what}.")
    raise typer.Exit(error_reporting.Answer.DECLINED)


def confirm(risks: errors.UnconfirmedChange, question: str = "Continue?") -> None:
    """Ask the user to accept the risks. Without a terminal, they are raised as the error."""
    if not sys.stdin.isatty():
        raise risks
    print_lines(risks.problems)
    if not output.confirm(question):
        exit_declined("nothing was changed")


def create_reporter(*, plain: bool = False, verbose: bool = True) -> progress.Reporter:
    """Return the live view on a terminal, plain lines otherwise."""
    if plain or not sys.stdout.isatty() or os.environ.get("TERM") == "dumb":
        return progress.PlainReporter(sys.stdout, verbose=verbose, silence=progress.LONGEST_SILENCE_SECONDS)
    return live.LiveReporter(console)


def now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


@contextlib.contextmanager
def working(
    inventory: model.Inventory, state: states.ClusterState, what: str, *, fetch: bool = True
) -> Iterator[session.Session]:
    """Lock the cluster, update the local state and handle signals as `stoppable` does.

    Raises: errors.StateError naming the current lock holder, or the unfinished work that has to come first.
    """
    with state.lock(), interrupt_on_signals(), session.Session(state, what, now()) as active_session:
        recognition.release_host_keys(inventory, state)
        active_session.acquire_locks(fetching.control_plane_machines(inventory, state))
        if fetch:
            active_session.fetched_newer_state = fetching.update_local_state(
                inventory, state, active_session.connections(), now()
            )
        state.command = what.split()[0]
        journal.require_allowed(state, state.command)
        state.publish = functools.partial(active_session.publish, inventory.settings.name, new=False)
        yield active_session
