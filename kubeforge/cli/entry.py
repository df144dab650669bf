"""The entry point of the `kubeforge` program.

`dev` is loaded without the other commands, because developers start it often and the `kubeforge-dev`
distribution installs only its dependencies. `--help`, `--version` and shell completion load no command.
"""

import atexit
import gc
import importlib.util
import os
import sys

import typer

from kubeforge import errors, paths
from kubeforge.cli import help
from kubeforge.cli import main as everything


def main() -> None:
    """Entry point of the program."""
    gc.set_threshold(20_000, 20, 100)  # most allocations are modules, which are never freed
    atexit.register(gc.freeze)  # skip garbage collection at exit
    os.environ["HOME"] = paths.home()  # Helm, Pulumi, git and others need it.
    arguments = sys.argv[1:]
    names_command = any(name in arguments[:1] for name in (*everything.COMMANDS, *everything.GROUPS))
    # `kubeforge-dev` lacks Ansible, and must not list commands that it cannot run.
    if not names_command and importlib.util.find_spec("ansible"):
        sys.exit(_run_lazily(arguments))
    from kubeforge.cli import error_reporting

    sys.exit(error_reporting.run(_load_app(arguments), arguments))


def _run_lazily(arguments: list[str]) -> int:
    """Run a command line that starts with no command. Only an error loads Rich."""
    from typer import _completion_classes

    # Typer would load Rich and Pygments to remove markup, which our help texts do not have.
    _completion_classes._sanitize_help_text = lambda text: text
    outcome: object
    try:
        outcome = everything.build_lazy_app()(args=arguments, prog_name="kubeforge", standalone_mode=False)
    except (Exception, KeyboardInterrupt) as error:
        outcome = error
    if not outcome:
        return 0
    from kubeforge.cli import error_reporting

    def replay() -> object:
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    return error_reporting.report_outcome(replay)


def _load_app(arguments: list[str]) -> typer.Typer:
    if arguments[:1] != ["dev"]:
        try:
            return everything.build_app(arguments)
        except ModuleNotFoundError as error:
            if error.name is None or error.name.partition(".")[0] in ("kubeforge", "control_plane"):
                raise
            return _missing_library_app(error.name)
    from kubeforge.cli import dev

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
