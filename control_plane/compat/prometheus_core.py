"""Keeps the released function ``control_plane.prometheus_core.load`` working."""

import contextlib
import importlib


def load() -> None:
    """Imports prometheus_client if it is installed."""
    with contextlib.suppress(ModuleNotFoundError):
        importlib.import_module("prometheus_client")
