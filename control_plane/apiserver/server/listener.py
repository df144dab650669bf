"""Binds the API server's port."""

import socket

from control_plane.component_base.flags import UsageError
from control_plane.lib.http.core import acceptor


def bind(address: str, port: int, *, shared: bool = False) -> socket.socket:
    """Returns a listening socket. With ``shared``, several worker processes can bind the same port.

    Raises: UsageError if the address cannot be bound.
    """
    try:
        return acceptor.bind(address, port, shared=shared)
    except OSError as error:
        raise UsageError(f"cannot listen on {address}:{port}: {error.strerror}") from error
