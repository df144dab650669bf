"""A proxy in front of the API server may respond instead, with an HTML page or an empty body."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from control_plane.api.resources import PODS
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.http import server as http


def get(client: Client) -> Awaitable[Any]:
    return client.get(PODS, "p", "ns")


def list_(client: Client) -> Awaitable[Any]:
    return client.list(PODS)


def watch(client: Client) -> Awaitable[Any]:
    return anext(client.watch(PODS, resource_version="1"))


@pytest.mark.parametrize(
    ("ask", "body"),
    [
        pytest.param(get, "<h1>We are back soon</h1>", id="a-page"),
        pytest.param(list_, "<h1>We are back soon</h1>", id="a-page-for-a-list"),
        pytest.param(list_, '{"state": "maintenance"}', id="an-object-for-a-list"),
        pytest.param(list_, '{"items": {"a": 1}}', id="items-that-are-none"),
        pytest.param(list_, '{"items": [1]}', id="items-that-are-no-objects"),
        pytest.param(list_, '{"items": [], "metadata": "m"}', id="metadata-that-are-none"),
        pytest.param(watch, '{"state": "maintenance"}\n', id="an-object-for-an-event"),
        pytest.param(watch, '{"type": "ADDED", "object": null}\n', id="an-event-of-nothing"),
    ],
)
async def test_non_api_response_from_proxy_is_an_error(
    ask: Callable[[Client], Awaitable[Any]], body: str
) -> None:
    """Treating such a response as an empty list would terminate every pod on a node."""

    async def respond(_: http.Request) -> http.Response:
        return http.text_response(body)

    server = http.Server(respond)
    port = await server.start("127.0.0.1", 0)
    try:
        async with Client(ClientConfig(server=f"http://127.0.0.1:{port}")) as client:
            with pytest.raises(Unavailable):
                await ask(client)
    finally:
        await server.stop()


async def test_missing_token_file_fails_request_with_unavailable_error(tmp_path: Path) -> None:
    config = ClientConfig(server="http://127.0.0.1:1", token_file=str(tmp_path / "token"))
    async with Client(config) as client:
        with pytest.raises(Unavailable, match="No such file"):
            await get(client)
