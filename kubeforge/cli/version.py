"""`kubeforge version`."""

from __future__ import annotations

import kubeforge
from kubeforge.cli import output
from kubeforge.inventory import validate


def version_text() -> str:
    return f"kubeforge {kubeforge.__version__} (Kubernetes {validate.SUPPORTED_VERSION})"


def version() -> None:
    """Print the version."""
    output.echo(version_text())
