"""Assembles the commands into the `kubeforge` application.

Each command is a function in a module of the same name. Only the requested one is imported, because importing
all of them takes longer than most take to run. `error_reporting` handles errors.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from kubeforge.cli import dev, error_reporting, help, inventories, output

COMMANDS = (
    "up",
    "plan",
    "adopt",
    "status",
    "dashboard",
    "backup",
    "restore",
    "recover-etcd",
    "remove",
    "rotate",
    "rollback",
    "stop",
    "start",
    "down",
    "doctor",
    "graph",
    "init",
    "schema",
    "kubeconfig",
    "logs",
    "support-bundle",
    "watch",
    "version",
    "dev",
    "ssh",
)
_CONTEXTS: dict[str, dict[str, Any]] = {
    "dev": dev.CONTEXT,
    # As with ssh, everything after the machine's name belongs to the remote command, including options.
    "ssh": {"allow_interspersed_args": False},
}
"""Argument parsing settings for commands that differ from the default."""
GROUPS = ("state", "images")
"""Modules whose `app` has subcommands."""


def build_app(arguments: Sequence[str] = ()) -> typer.Typer:
    """Build the application with the command that `arguments` names, or with all commands."""
    application = typer.Typer(
        name="kubeforge",
        cls=help.Commands,
        help="Provision machines and install a highly available Kubernetes cluster on them.",
        no_args_is_help=True,
        add_completion=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    application.callback()(_root_callback)
    to_load = [name for name in (*COMMANDS, *GROUPS) if name in arguments[:1]] or (*COMMANDS, *GROUPS)
    for name in to_load:
        identifier = name.replace("-", "_")
        module = importlib.import_module(f"kubeforge.cli.{identifier}")
        if name in GROUPS:
            application.add_typer(module.app)
        else:
            command = inventories.with_inventory_options(getattr(module, identifier))
            application.command(cls=help.Command, context_settings=_CONTEXTS.get(name))(command)
    return application


def _show_version(value: bool) -> None:
    if value:
        from kubeforge.cli import version

        output.echo(version.version_text())
        raise typer.Exit


def _root_callback(
    show: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Print the version.")
    ] = False,
) -> None:
    pass


def main() -> None:
    """Entry point of the program."""
    sys.exit(run(sys.argv[1:]))


def run(arguments: list[str]) -> int:
    """Run the command line and return its exit code; nothing is raised."""
    return error_reporting.run(build_app(arguments), arguments)


if __name__ == "__main__":
    main()
