"""`kubeforge version`."""

import json
import sys
from typing import Annotated, Literal

import typer

import control_plane
from kubeforge import terminal


def version_text() -> str:
    minor_version = control_plane.KUBERNETES_VERSION.removeprefix("v").rpartition(".")[0]
    return f"kubeforge {control_plane.__version__} (Kubernetes {minor_version})"


def version(
    form: Annotated[
        Literal["text", "json"], typer.Option("--output", "-o", help="With json, print one JSON document.")
    ] = "text",
) -> None:
    """Print the version."""
    document = {
        "kubeforge_version": control_plane.__version__,
        "kubernetes_version": control_plane.KUBERNETES_VERSION,
    }
    text = json.dumps(document, indent=2) if form == "json" else version_text()
    sys.stdout.write(f"{terminal.escape(text)}\n")  # `output` is slow to import.
