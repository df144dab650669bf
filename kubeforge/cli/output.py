"""Prints everything that commands show, escaped by `kubeforge.terminal`, and defines the option `-o json`."""

import contextlib
import enum
import sys
from collections.abc import Iterable
from typing import Annotated, Any

import msgspec
import typer
from rich import console as consoles
from rich.segment import Segment
from rich.text import Text

from kubeforge import terminal, vault_values


class Console(consoles.Console):
    """A console that prints text literally. Styles come from `style` and `Text`, never from markup."""

    def __init__(self, **options: Any) -> None:
        # Emoji codes are off because IPv6 addresses can contain `:b:`.
        super().__init__(markup=False, highlight=False, emoji=False, **options)

    def render_str(self, text: str, **options: Any) -> Text:
        """Escape strings before they are measured, so that tables stay aligned."""
        return super().render_str(terminal.escape(text), **options)

    def render(
        self, renderable: consoles.RenderableType, options: consoles.ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        if isinstance(renderable, Text):  # Wrapping could split a value.
            renderable = renderable.copy()
            renderable.plain = vault_values.hide(renderable.plain)
        for segment in super().render(renderable, options):
            text = segment.text if segment.control else terminal.escape_controls(segment.text)
            yield Segment(text, segment.style, segment.control)


# Tables are not truncated in a pipe or file.
console = Console(width=None if sys.stdout.isatty() else 240)
stderr = Console(stderr=True)


def echo(message: object, *, nl: bool = True, err: bool = False) -> None:
    """Print without wrapping or styles, and flush."""
    typer.echo(terminal.escape(str(message)), nl=nl, err=err)


def echo_exactly(message: object, *, nl: bool = True) -> None:
    """Print a kubeconfig or a path, which would not work if a name or address from a vault were hidden."""
    typer.echo(terminal.escape_controls(str(message)), nl=nl)


def confirm(question: str) -> bool:
    """Ask a yes-or-no question. The end of the input, as in a script, means no."""
    try:
        return typer.confirm(terminal.escape(question))
    except typer.Abort as error:
        if not isinstance(error.__context__, EOFError):
            raise
        echo("\nhint: the input ended without an answer; confirm with --yes", err=True)
        return False


class Format(enum.StrEnum):
    """The output formats of a report."""

    TEXT = "text"
    JSON = "json"


Option = Annotated[Format, typer.Option("--output", "-o", help="With json, print one JSON document.")]


def text_aside(form: Format) -> contextlib.AbstractContextManager[object]:
    """Send progress and questions to standard error, if standard output is for a JSON document."""
    return contextlib.redirect_stdout(sys.stderr if form is Format.JSON else sys.stdout)


def encode(document: object) -> str:
    shown = vault_values.hide_in_data(msgspec.to_builtins(document))
    return msgspec.json.format(msgspec.json.encode(shown), indent=2).decode() + "\n"


def print_json(document: object) -> None:
    sys.stdout.write(terminal.escape_controls(encode(document)))
