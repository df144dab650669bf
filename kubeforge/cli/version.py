"""`kubeforge version`."""

import sys

import control_plane
from kubeforge import terminal


def version_text() -> str:
    minor_version = control_plane.KUBERNETES_VERSION.removeprefix("v").rpartition(".")[0]
    return f"kubeforge {control_plane.__version__} (Kubernetes {minor_version})"


def version() -> None:
    """Print the version."""
    sys.stdout.write(f"{terminal.escape(version_text())}\n")  # `output` is slow to import.
