"""A scripted scheduler extender."""

import contextlib
import json
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec

from control_plane.lib.http import server as http
from control_plane.scheduler.extenders import ExtenderConfig
from tests.unit.control_plane.scheduler.cluster import Cluster

type Answer = Callable[[str, Any], Any]


@contextlib.asynccontextmanager
async def running_extender(
    answer: Answer, context: ssl.SSLContext | None = None, **config: Any
) -> AsyncIterator[ExtenderConfig]:
    """``answer`` receives the verb and the request body. An int result is an HTTP status."""

    async def handle(request: http.Request) -> http.Response:
        assert request.method == "POST"
        response = answer(request.path.removeprefix("/api/"), json.loads(request.body))
        return http.text_response("", response) if isinstance(response, int) else http.json_response(response)

    server = http.Server(handle)
    port = await server.start("127.0.0.1", 0, context)
    scheme = "http" if context is None else "https"
    body = {"urlPrefix": f"{scheme}://127.0.0.1:{port}/api/", "nodeCacheCapable": True, **config}
    try:
        yield msgspec.convert(body, ExtenderConfig)
    finally:
        await server.stop()


def node_name_getter(cluster: Cluster, name: str) -> Callable[[], str]:
    return lambda: cluster.get_pod(name)["spec"].get("nodeName", "")
