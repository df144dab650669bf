"""Assembles the commands into the `kubeforge` application.

Each command is a function in a module of the same name. Only the requested one is imported, because importing
all of them takes longer than most take to run. Even Rich is slow to import, so this module imports whatever
prints only when it is needed. `error_reporting` handles errors.
"""

import importlib
import sys
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from kubeforge.cli import help, outline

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
    "dev": help.DEV_CONTEXT,
    # As with ssh, everything after the machine's name belongs to the remote command, including options.
    "ssh": {"allow_interspersed_args": False},
}
"""Argument parsing settings for commands that differ from the default."""
GROUPS = ("state", "images", "air-gap", "volumes")
"""Modules whose `app` has subcommands."""


class _LazyCommands(help.Commands):
    """Has stand-ins for the commands, and replaces the one that the command line names."""

    def __init__(self, **settings: Any) -> None:
        settings["commands"] = outline.summaries()
        super().__init__(**settings)
        self._is_completing_value = False

    def main(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().main(*args, **kwargs)
        except outline.ValueCompletionError:
            self._is_completing_value = True
            return super().main(*args, **kwargs)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if self._is_completing_name(ctx):
            outline.skip_conversion(self, ctx)
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        name = args[0]
        if name in self.commands:
            application = _empty_app(help.Commands)
            if self._is_completing_name(ctx):
                outline.add_stand_in(application, name, outline.read()[name])
            else:
                _add_command(application, name)
            self.commands[name] = typer.main.get_group(application).commands[name]
            if self._is_completing_name(ctx):
                outline.skip_conversion(self.commands[name], ctx)
        return super().resolve_command(ctx, args)

    def _is_completing_name(self, ctx: Any) -> bool:
        return ctx.resilient_parsing and not self._is_completing_value


def build_app(arguments: Sequence[str] = ()) -> typer.Typer:
    """Build the application with the command that `arguments` names, or with all commands."""
    application = _empty_app(help.Commands)
    for name in [name for name in (*COMMANDS, *GROUPS) if name in arguments[:1]] or (*COMMANDS, *GROUPS):
        _add_command(application, name)
    return application


def build_lazy_app() -> typer.Typer:
    """Build the application so that it imports a command only if it needs it."""
    return _empty_app(_LazyCommands)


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
    from kubeforge.cli import inventories

    identifier = name.replace("-", "_")
    module = importlib.import_module(f"kubeforge.cli.{identifier}")
    if name in GROUPS:
        application.add_typer(module.app)
    else:
        command = inventories.with_inventory_options(getattr(module, identifier))
        application.command(cls=help.Command, context_settings=_CONTEXTS.get(name))(command)


def _show_version(value: bool) -> None:
    if value:
        from kubeforge.cli import version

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
    from kubeforge.cli import error_reporting

    return error_reporting.run(build_app(arguments), arguments)


if __name__ == "__main__":
    main()
