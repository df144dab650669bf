"""Relays between a client's WebSocket and a kubelet connection until either closes."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Protocol

from control_plane.apiserver.endpoints.connect import spdy, upstream, websocket
from control_plane.lib import tasks

CONNECTION_LOST_MESSAGE = "the connection to the kubelet was lost"


class Translator(Protocol):
    """Translates between WebSocket channels and SPDY streams, with one task for each direction."""

    async def forward_from_kubelet(self) -> None: ...

    async def forward_from_client(self) -> None: ...


async def close(socket: websocket.WebSocket, source: upstream.Upstream) -> None:
    """Closes the WebSocket, with an error code if the kubelet's data is incomplete."""
    if source.is_broken:
        await socket.close(websocket.INTERNAL_ERROR, CONNECTION_LOST_MESSAGE)
    else:
        await socket.close()


async def run_translator(
    socket: websocket.WebSocket, source: upstream.Upstream, begin: Callable[[], Translator]
) -> None:
    """Runs the translator, then closes both sides and reports any protocol error to the client.

    ``begin`` opens the kubelet's streams, and fails if the kubelet has already disconnected.
    """
    code, reason = websocket.NORMAL, ""
    try:
        translator = begin()
        with contextlib.suppress(OSError):
            await tasks.first(translator.forward_from_kubelet(), translator.forward_from_client())
    except websocket.ProtocolError as error:
        code, reason = error.code, str(error)
    except spdy.ProtocolError as error:
        code, reason = websocket.INTERNAL_ERROR, str(error)
    finally:
        source.close()
        await socket.close(code, reason)
        socket.drop()
