"""Lets the programs for machines run in a test's own process, whatever its Python was built for."""

import ctypes
import os

_MFD_CLOEXEC = 1


def add_missing_functions() -> None:
    """Adds what every distribution's Python has, and conda's lacks."""
    if not hasattr(os, "memfd_create"):
        libc = ctypes.CDLL(None)
        os.memfd_create = lambda name: libc.memfd_create(name.encode(), _MFD_CLOEXEC)
