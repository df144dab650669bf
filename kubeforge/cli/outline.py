"""Stand-ins for the commands, so that `--help`, `--version` and shell completion import none of them.

`outline.json` has each command's summary and option names. `make docs` writes it from the commands, and a
test keeps it current. A command is imported when it runs, or when one of its values is completed.
"""

import functools
import inspect
import json
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
import typer.core

PATH = Path(__file__).with_suffix(".json")
#: The type of an option's stand-in. Only the way that it is parsed matters.
_TYPES: dict[str, Any] = {"flag": bool, "value": str, "values": list[str]}


class ValueCompletionError(Exception):
    """The shell asks for a value, such as a machine's name, which only the real command can complete."""


def describe(command: Any) -> dict[str, Any]:
    """Return the outline of a real command, and of its subcommands."""
    options = [param for param in command.params if param.param_type_name == "option"]
    return {
        "summary": command.get_short_help_str(),
        "hidden": command.hidden,
        "interspersed": command.context_settings.get("allow_interspersed_args", True),
        "arguments": len(options) < len(command.params),
        "options": [
            {
                "names": [*option.opts, *(f" /{name}" for name in option.secondary_opts)],
                "type": "flag" if option.is_flag else "values" if option.multiple else "value",
                "help": option.help,
                "hidden": option.hidden,
            }
            for option in options
        ],
        "commands": {name: describe(child) for name, child in getattr(command, "commands", {}).items()},
    }


@functools.cache
def read() -> dict[str, dict[str, Any]]:
    """Return the outline of each command."""
    outlines: dict[str, dict[str, Any]] = json.loads(PATH.read_bytes())
    return outlines


def summaries() -> dict[str, Any]:
    """Return stand-ins without options, which are enough to list and suggest the commands."""
    return {
        name: typer.core.TyperCommand(name, short_help=outline["summary"], hidden=outline["hidden"])
        for name, outline in read().items()
    }


def add_stand_in(app: typer.Typer, name: str, outline: dict[str, Any]) -> None:
    """Add a command that completes the names of its options and subcommands, and does nothing else."""
    settings = {"short_help": outline["summary"], "hidden": outline["hidden"]}
    if not outline["commands"]:
        context = {"allow_interspersed_args": outline["interspersed"]}
        app.command(name, context_settings=context, **settings)(_function(outline))
        return
    group = typer.Typer(callback=_function(outline))
    for child_name, child in outline["commands"].items():
        add_stand_in(group, child_name, child)
    app.add_typer(group, name=name, **settings)


def skip_conversion(command: Any, context: Any) -> None:
    """Leave the parameters' values as they are, because Typer imports Pydantic to convert them."""
    for param in command.get_params(context):
        param.process_value = lambda _, value: value
    for child in getattr(command, "commands", {}).values():
        skip_conversion(child, context)


def _function(outline: dict[str, Any]) -> Callable[..., None]:
    """Return a function from whose signature Typer derives the outline's parameters."""
    annotations = [
        Annotated[
            _TYPES[option["type"]],
            typer.Option(
                *option["names"], help=option["help"], hidden=option["hidden"], autocompletion=_complete_value
            ),
        ]
        for option in outline["options"]
    ]
    if outline["arguments"]:
        annotations.append(Annotated[list[str], typer.Argument(autocompletion=_complete_value)])

    def stand_in(**_: object) -> None:
        raise AssertionError("shell completion runs no command")

    stand_in.__signature__ = inspect.Signature(  # type: ignore[attr-defined]
        [
            inspect.Parameter(
                f"p{index}", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=annotation
            )
            for index, annotation in enumerate(annotations)
        ]
    )
    return stand_in


def _complete_value() -> NoReturn:
    raise ValueCompletionError
