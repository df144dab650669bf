"""The option `-o json` of the commands that report on a cluster."""

from __future__ import annotations

import enum
import sys
from typing import Annotated

import msgspec
import typer


class Format(enum.StrEnum):
    """The output formats of a report."""

    TEXT = "text"
    JSON = "json"


Option = Annotated[Format, typer.Option("--output", "-o", help="With json, print one JSON document.")]


def encode(document: object) -> str:
    return msgspec.json.format(msgspec.json.encode(document), indent=2).decode() + "\n"


def print_json(document: object) -> None:
    sys.stdout.write(encode(document))
