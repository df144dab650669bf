"""The client's connection is closed however the kubelet's connection ends."""

from unittest.mock import AsyncMock, Mock

import pytest

from control_plane.apiserver.endpoints.connect import relay, upstream, websocket


async def test_client_websocket_is_closed_if_kubelet_disconnects_before_streams_open() -> None:
    socket, source = AsyncMock(websocket.WebSocket), Mock(upstream.Upstream)
    with pytest.raises(ConnectionError):
        await relay.run_translator(socket, source, Mock(side_effect=ConnectionError("gone")))
    source.close.assert_called_once_with()
    socket.close.assert_awaited_once()
    socket.drop.assert_called_once_with()
