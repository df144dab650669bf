"""The entry point of the `kubeforge` program.

`dev` is loaded without the other commands, because developers start it often and the `kubeforge-dev`
distribution installs only its dependencies.
"""

from __future__ import annotations

import atexit
import gc
import os
import sys

import typer

from kubeforge import errors, paths
from kubeforge.cli import dev, error_reporting, help


def main() -> None:
    """Entry point of the program."""
    gc.set_threshold(20_000, 20, 100)  # most allocations are modules, which are never freed
    atexit.register(gc.freeze)  # skip garbage collection at exit
    os.environ["HOME"] = paths.home()  # Helm, Pulumi, git and others need it.
    arguments = sys.argv[1:]
    sys.exit(error_reporting.run(_load_app(arguments), arguments))


def _load_app(arguments: list[str]) -> typer.Typer:
    if arguments[:1] != ["dev"]:
        try:
            from kubeforge.cli import main as everything
        except ModuleNotFoundError as error:
            if error.name is None or error.name.partition(".")[0] in ("kubeforge", "control_plane"):
                raise
            return _missing_library_app(error.name)
        return everything.build_app(arguments)
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)
    app.callback()(lambda: None)
    app.command(cls=help.Command, context_settings=dev.CONTEXT)(dev.dev)
    return app


def _missing_library_app(library: str) -> typer.Typer:
    """Return an app that rejects every command and names the missing library."""
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)

    @app.command(context_settings={"ignore_unknown_options": True, "help_option_names": []})
    def refuse(arguments: list[str] | None = typer.Argument(None)) -> None:  # noqa: B008 - typer's way
        raise errors.ConfigError(
            [f"this installation has only `kubeforge dev`: the library {library} is missing"],
            hint="to manage real clusters, install all of KubeForge: run `pip install .` in its clone",
        )

    return app
