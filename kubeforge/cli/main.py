"""Assembles the commands into the `kubeforge` application.

Each command is a function in a module of the same name. Only the requested one is imported, because importing
all of them takes longer than most take to run. `error_reporting` handles errors.
"""

import importlib
import sys
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

import typer

from kubeforge.cli import error_reporting, help
lazy from kubeforge.cli import inventories, version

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
    "reboot",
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
    "dev": help.DEV_CONTEXT,
    # As with ssh, everything after the machine's name belongs to the remote command, including options.
    "ssh": {"allow_interspersed_args": False},
}
"""Argument parsing settings for commands that differ from the default."""
GROUPS = ("state", "images", "air-gap", "volumes")
"""Modules whose `app` has subcommands."""


class _CommandsByName(Mapping[str, Any]):
    """Imports a command's module when the command is first looked up."""

    def __init__(self) -> None:
        self._loaded: dict[str, Any] = {}

    def __iter__(self) -> Iterator[str]:
        return iter((*COMMANDS, *GROUPS))

    def __len__(self) -> int:
        return len(COMMANDS) + len(GROUPS)

    def __getitem__(self, name: str) -> Any:
        if name not in (*COMMANDS, *GROUPS):
            raise KeyError(name)
        if name not in self._loaded:
            application = _empty_app(help.Commands)
            _add_command(application, name)
            self._loaded[name] = typer.main.get_group(application).commands[name]
        return self._loaded[name]


class _Program(help.Commands):
    def __init__(self, **settings: Any) -> None:
        settings["commands"] = _CommandsByName()
        super().__init__(**settings)

    def list_commands(self, ctx: Any) -> list[str]:
        return list(self.commands)


def build_app() -> typer.Typer:
    """Build the application. It imports only the commands that it runs or describes."""
    return _empty_app(_Program)


def _empty_app(group_class: type[help.Commands]) -> typer.Typer:
    application = typer.Typer(
        name="kubeforge",
        cls=group_class,
        help="Provision machines and install a highly available Kubernetes cluster on them.",
        no_args_is_help=True,
        add_completion=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    application.callback()(_root_callback)
    return application


def _add_command(application: typer.Typer, name: str) -> None:
    identifier = name.replace("-", "_")
    module = importlib.import_module(f"kubeforge.cli.{identifier}")
    if name in GROUPS:
        application.add_typer(module.app)
    else:
        command = inventories.with_inventory_options(getattr(module, identifier))
        application.command(cls=help.Command, context_settings=_CONTEXTS.get(name))(command)


def _show_version(value: bool) -> None:
    if value:
        version.version()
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
    return error_reporting.run(build_app(), arguments)


if __name__ == "__main__":
    main()
