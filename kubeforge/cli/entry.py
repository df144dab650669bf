"""The entry point of the `kubeforge` program.

The `kubeforge-dev` distribution installs only the libraries that `dev` and `version` need.
"""

import atexit
import gc
import importlib.util
import os
import sys

import typer
from typer import _completion_classes

from kubeforge import errors, paths
from kubeforge.cli import lazy_imports
lazy from kubeforge.cli import dev, error_reporting, help
lazy from kubeforge.cli import main as everything


def main() -> None:
    """Entry point of the program."""
    gc.set_threshold(20_000, 20, 100)  # most allocations are modules, which are never freed
    atexit.register(gc.freeze)  # skip garbage collection at exit
    os.environ["HOME"] = paths.home()  # Helm, Pulumi, git and others need it.
    # Typer would load Rich and Pygments to remove markup, which our help texts do not have.
    _completion_classes._sanitize_help_text = lambda text: text
    arguments = sys.argv[1:]
    # These run for days, and must not load parts of a release that was installed in the meantime.
    if arguments[:1] not in (["watch"], ["dashboard"]):
        lazy_imports.enable()
    sys.exit(error_reporting.run(_load_app(arguments), arguments))


def _load_app(arguments: list[str]) -> typer.Typer:
    if arguments[:1] != ["dev"]:
        if arguments[:1] in (["version"], ["--version"]) or importlib.util.find_spec("ansible"):
            return everything.build_app()
        return _missing_library_app("ansible")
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
