"""The options that `up` and `plan` share: which machines to change, and how much to run and print."""

from typing import Annotated, Literal

import typer

from kubeforge.converge import selection
from kubeforge.inventory import host_patterns, model

Limit = Annotated[
    str | None,
    typer.Option(
        "--limit",
        "-l",
        metavar="PATTERN",
        help="Change only the machines that match this Ansible host pattern, such as workers:!w1.",
        show_default=False,
    ),
]
Full = Annotated[bool, typer.Option("--full", help="Run all roles, also on machines that are unchanged.")]
Packages = Annotated[
    Literal["cluster", "security", "all"] | None,
    typer.Option(
        "--packages",
        metavar="[cluster|security|all]",
        help="Include the distribution's updates, and the reboots that they need. `cluster`, the default, "
        "means etcd, containerd, runc, HAProxy, keepalived and the kernel.",
        show_default=False,
    ),
]
Verbose = Annotated[
    bool, typer.Option("--verbose", "-v", help="Without a terminal, print every step of every machine.")
]


def scope_from_options(inventory: model.Inventory, limit: str | None, *, full: bool) -> selection.Scope:
    """Raises: errors.UsageError for a pattern that matches nothing."""
    return selection.Scope(
        full=full, limit=None if limit is None else host_patterns.resolve_host_pattern(inventory, limit)
    )
