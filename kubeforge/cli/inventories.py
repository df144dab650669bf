"""The inventory and password options, shared by every command that reads an inventory."""

import functools
import getpass
import inspect
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import typer
lazy import msgspec

from kubeforge import errors
lazy from kubeforge.inventory import model

DEFAULTS = ("inventory.yml", "inventory.yaml", "inventories/local.yml")
VaultPasswordFileOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--vault-password-file",
        "--vault-pass-file",
        metavar="FILE",
        help="A file that contains the Ansible vault password, or a program that prints it.",
        show_default=False,
    ),
]
AskVaultPassOption = Annotated[
    bool,
    typer.Option(
        "--ask-vault-pass", "--ask-vault-password", "-J", help="Prompt for the Ansible vault password."
    ),
]
_OPTIONS: dict[str, tuple[Any, Any]] = {
    "inventory": (
        Annotated[
            list[Path] | None,
            typer.Option(
                "--inventory",
                "-i",
                metavar="FILE",
                envvar="KUBEFORGE_INVENTORY",
                help=(
                    "The inventory, in any format that Ansible reads. Repeatable. Default: "
                    "inventory.yml, or else inventories/local.yml."
                ),
                show_default=False,
            ),
        ],
        None,
    ),
    "vault_password_file": (VaultPasswordFileOption, None),
    "ask_vault_pass": (AskVaultPassOption, False),
    "ask_become_pass": (
        Annotated[
            bool,
            typer.Option("--ask-become-pass", "-K", help="Prompt for the sudo password of the machines."),
        ],
        False,
    ),
}


def with_inventory_options(verb: Callable[..., None]) -> Callable[..., None]:
    """Add the options to a command that has an `inventory` argument, and pass them as `model.Sources`."""
    signature = inspect.signature(verb, eval_str=True)
    if "inventory" not in signature.parameters:
        return verb

    @functools.wraps(verb)
    def run_with_sources(**kwargs: Any) -> None:
        sources = sources_from_options(
            kwargs.pop("inventory"), kwargs.pop("vault_password_file"), kwargs.pop("ask_vault_pass") or None
        )
        if kwargs.pop("ask_become_pass"):
            sources = msgspec.structs.replace(sources, become_password=_ask_become_password())
        verb(**kwargs, inventory=sources)

    options = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)
        for name, (annotation, default) in _OPTIONS.items()
    ]
    parameters = [
        parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY)
        for parameter in signature.parameters.values()
        if parameter.name != "inventory"
    ]
    parameters += options
    run_with_sources.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
    # Typer prefers these to the signature's.
    run_with_sources.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run_with_sources


def _ask_become_password() -> str:
    """Prompt on the terminal, or else read a line from the standard input."""
    password = getpass.getpass("sudo password: ") if sys.stdin.isatty() else sys.stdin.readline().rstrip("\n")
    if not password:
        raise errors.UsageError(
            "-K got no password", hint="type it, pipe it in, or set ansible_become_password in the inventory"
        )
    return password


def sources_from_options(
    paths: list[Path] | None, vault_password_files: list[Path] | None = None, ask: bool | None = None
) -> model.Sources:
    """Build `model.Sources` from the option values. That class explains `ask`."""
    return model.Sources(
        paths=tuple(str(path) for path in paths or ()),
        vault_password_files=tuple(str(path) for path in vault_password_files or ()),
        ask_vault_password=ask,
    )


def sources_or_default(given: model.Sources | None) -> model.Sources:
    """Return the given inventories, or the default one in the current directory.

    Raises: errors.ConfigError if there is neither.
    """
    if given is not None and given.paths:
        return given
    for name in DEFAULTS:
        if Path(name).is_file():
            return msgspec.structs.replace(given or model.Sources(paths=()), paths=(name,))
    raise errors.ConfigError(
        [f"no inventory found: none of {', '.join(DEFAULTS)} exists"],
        hint="name one with -i, or create one with: kubeforge init",
    )
