"""Runs external programs for the local provider, and includes their output in errors."""

import subprocess
from collections.abc import Sequence

from kubeforge.providers import interface

COMMAND_TIMEOUT = 120.0
"""The default timeout of a command, in seconds."""


def run(
    arguments: Sequence[str],
    *,
    stdin: bytes | None = None,
    timeout: float = COMMAND_TIMEOUT,
    machine: str = "",
    hint: str = "",
) -> str:
    """Run a program and return its standard output.

    Raises: interface.ProvisionError when it is missing, fails or takes too long.
    """
    try:
        result = subprocess.run(arguments, input=stdin, capture_output=True, timeout=timeout, check=False)
    except FileNotFoundError as error:
        raise interface.ProvisionError(
            f"{arguments[0]} is not installed", machine=machine, hint=hint
        ) from error
    except subprocess.TimeoutExpired as error:
        raise interface.ProvisionError(
            f"{arguments[0]} did not finish within {timeout:.0f} s", machine=machine, hint=hint
        ) from error
    if result.returncode:
        output = result.stderr.decode(errors="replace").strip()
        last_line = output.splitlines()[-1] if output else f"exit code {result.returncode}"
        raise interface.ProvisionError(
            f"{command_label(arguments)}: {last_line}", machine=machine, hint=hint, output=output
        )
    return result.stdout.decode(errors="replace")


def succeeds(arguments: Sequence[str], *, timeout: float = COMMAND_TIMEOUT) -> bool:
    """Return whether a program exits with 0. Its output is discarded."""
    try:
        result = subprocess.run(arguments, capture_output=True, timeout=timeout, check=False)
    except FileNotFoundError, subprocess.TimeoutExpired:
        return False
    return result.returncode == 0


def command_label(arguments: Sequence[str]) -> str:
    """Return the program and its subcommand, for messages: options would hide it."""
    words = [argument for argument in arguments if not argument.startswith("-")]
    return " ".join(words[:2])
