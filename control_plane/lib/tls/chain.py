"""Certificates and keys that a process has in memory, for ``ssl``, which reads them from files only."""

from __future__ import annotations

import contextlib
import os
import ssl


def load(context: ssl.SSLContext, pem: bytes) -> None:
    """Through a file in memory that only this process sees. Without Linux's, or with /proc closed to this
    process, through a private one that is gone at once.

    Raises: OSError, of which ssl.SSLError is a kind.
    """
    if hasattr(os, "memfd_create"):
        with (
            contextlib.suppress(FileNotFoundError, PermissionError),
            open(os.memfd_create("chain"), "wb", buffering=0) as memory,
        ):
            memory.write(pem)
            context.load_cert_chain(f"/proc/self/fd/{memory.fileno()}")
            return
    import tempfile

    with tempfile.NamedTemporaryFile(prefix="chain-", buffering=0) as file:
        file.write(pem)
        context.load_cert_chain(file.name)
