"""`up` waits for an API server that is short of CPU time."""

import asyncio

from aiohttp import test_utils, web

from control_plane.client import config, rest
from kubeforge import api_session


async def test_up_waits_for_slow_apiserver_readyz_response(monkeypatch):
    requests = []
    loop = asyncio.get_running_loop()
    real_time = loop.time

    async def readyz(request):
        requests.append(request.path)
        # Six seconds pass at once. A client timeout that is due by then fires before the response is sent.
        monkeypatch.setattr(loop, "time", lambda: real_time() + 6)
        await asyncio.sleep(0.1)
        return web.Response(text="ok")

    async with (
        test_utils.RawTestServer(readyz) as server,
        rest.Client(config.ClientConfig(server=f"http://127.0.0.1:{server.port}"), user_agent="test") as api,
    ):
        await api_session.wait_for_api_ready(api, 1)
    assert requests == ["/readyz"]
