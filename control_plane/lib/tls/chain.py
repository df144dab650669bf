"""Loads in-memory certificates and keys into ``ssl``, which reads them only from files."""

import contextlib
import ssl
import sys
lazy import tempfile

from control_plane.lib import linux_descriptors


def load(context: ssl.SSLContext, pem: bytes) -> None:
    """Loads a PEM chain and key through a memfd, or else through a private temporary file.

    Raises: OSError, including ssl.SSLError.
    """
    if sys.platform == "linux":
        with (
            contextlib.suppress(FileNotFoundError, PermissionError),
            open(linux_descriptors.open_memory("chain"), "wb", buffering=0) as memory,
        ):
            memory.write(pem)
            context.load_cert_chain(f"/proc/self/fd/{memory.fileno()}")
            return
    with tempfile.NamedTemporaryFile(prefix="chain-", buffering=0) as file:
        file.write(pem)
        context.load_cert_chain(file.name)
