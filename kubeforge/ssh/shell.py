"""Builds shell commands for machines from t-strings, so that every value is quoted.

    t"ls {directory} 2>/dev/null || true"

Do not put a value between quotes, because it brings its own. A constant script with many braces is easier to
read as `Template(r"...")`, which needs no doubled braces.
"""

import shlex
from collections.abc import Collection, Iterable
from pathlib import PurePath
from string.templatelib import Interpolation, Template, convert

from kubeforge import resources
lazy from kubeforge.inventory import model

type Script = Template | list[str]
"""Shell code, or a program and its arguments. A `str` is neither, so mypy rejects an f-string."""

_END_OF_PASSWORD = "kubeforge-end-of-password"
# sudo reads the password only if it needs one. Otherwise the command would get it as input.
_SKIP_PASSWORD = t'while read -r line; do [ "$line" = {_END_OF_PASSWORD} ] && exec "$@"; done; exit 1'


def render(script: Script) -> str:
    """Return the text for `sh -c`. A nested Template is code, a collection is words, and a value is one word.

    Raises: TypeError for a `str` as the script, and for a value such as None or bytes.
    """
    if isinstance(script, str):
        raise TypeError(f"a shell command must be a t-string or a list of arguments, not {script!r}")
    return _render(script)


def _render(value: object) -> str:
    match value:
        case Template():
            return "".join(part if isinstance(part, str) else _render(part) for part in value)
        case Interpolation(inner, _, None, ""):
            return _render(inner)
        case Interpolation(inner, _, conversion, format_spec):
            return shlex.quote(format(convert(inner, conversion), format_spec))
        case str() | int() | float() | PurePath():
            return shlex.quote(str(value))
        case Collection() if not isinstance(value, bytes):
            return " ".join(map(_render, value))
    raise TypeError(f"a {type(value).__name__} cannot be part of a shell command")


def lines(scripts: Iterable[Template]) -> Template:
    """Return one script with each of `scripts` on its own line."""
    return Template(*(part for script in scripts for part in t"{script}\n"))


def with_path(script: Script) -> list[str]:
    """Return the command that runs a script with the machine's programs on the PATH."""
    return ["sh", "-c", resources.collection_module("protocol").with_path(render(script))]


def wrap_as_root(machine: model.Machine, command: list[str]) -> tuple[list[str], str]:
    """Return the command wrapped to run as root, and the text to send before its own input."""
    if machine.ssh_user == "root":
        return command, ""
    password = machine.variables.get("ansible_become_password")
    if password is None:
        return ["sudo", "-n", *command], ""
    sudo = ["sudo", "-S", "-p", "", "sh", "-c", render(_SKIP_PASSWORD), "sh"]
    return [*sudo, *command], f"{password}\n{_END_OF_PASSWORD}\n"


def python_as_root(machine: model.Machine, arguments: list[str]) -> tuple[list[str], str]:
    """Like `wrap_as_root`, for the machine's Python."""
    configured = machine.variables.get("ansible_python_interpreter")
    script = resources.collection_module("protocol").python_script(render(arguments), configured)
    return wrap_as_root(machine, ["sh", "-c", script])
