"""`kubeforge version`."""

from __future__ import annotations

import typer

import control_plane


def version_text() -> str:
    minor_version = control_plane.KUBERNETES_VERSION.removeprefix("v").rpartition(".")[0]
    return f"kubeforge {control_plane.__version__} (Kubernetes {minor_version})"


def version() -> None:
    """Print the version."""
    typer.echo(version_text())  # The text needs no escaping, and `output` is slow to import.
