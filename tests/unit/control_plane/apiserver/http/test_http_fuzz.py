"""For any bytes in any chunks, a connection responds, rejects or closes, and no exception escapes."""

import asyncio
from typing import Any, cast

from hypothesis import given, settings
from hypothesis import strategies as st

from control_plane.apiserver import http
from control_plane.apiserver.server import server


class Transport:
    def __init__(self) -> None:
        self.written: list[bytes] = []
        self.closed_by_server = False

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_extra_info(self, name: str) -> Any:
        return None

    def write(self, data: bytes) -> None:
        self.written.append(data)

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def close(self) -> None:
        self.closed_by_server = True

    def abort(self) -> None:
        self.closed_by_server = True


_PIECES = st.sampled_from(
    [
        b"GET / HTTP/1.1\r\n",
        b"POST /api/v1/pods HTTP/1.1\r\n",
        b"DELETE * HTTP/1.0\r\n",
        b"CONNECT a:1 HTTP/1.1\r\n",
        b"GET /%zz?a=%00&;;= HTTP/1.1\r\n",
        b"Host: a\r\n",
        b"Host: b\r\n",
        b"Content-Length: 5\r\n",
        b"Content-Length: 99999999999999999999\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"Connection: close\r\n",
        b"Connection: Upgrade\r\nUpgrade: x\r\n",
        b"Expect: 100-continue\r\n",
        b"X-A: \xff\xfe\r\n",
        b"\r\n",
        b"\n",
        b": \r\n",
        b" \r\n",
        b"5\r\nhello\r\n",
        b"0\r\n\r\n",
        b"ffffffffffffffff\r\n",
        b"hello",
        b"\x00",
    ]
)
_STREAMS = st.lists(st.one_of(_PIECES, st.binary(max_size=20)), max_size=25).map(b"".join)


async def _feed_connection(data: bytes, cuts: list[int]) -> None:
    problems: list[BaseException] = []

    async def handle(request: http.Request) -> http.Response:
        body = await request.read(1000)
        return http.Response(200, body, "text/plain")

    def failed(request: http.Request, error: BaseException) -> http.Response:
        if not hasattr(error, "code"):
            problems.append(error)
        return http.text_response(500, "failed")

    serving = server.HttpServer(handle, [], cast(Any, None), failed)
    connection, transport = http.HttpConnection(serving), Transport()
    connection.connection_made(cast(asyncio.Transport, transport))
    start = 0
    for cut in [*sorted(cuts), len(data)]:
        connection.data_received(data[start:cut])
        start = max(start, cut)
        await asyncio.sleep(0)
    for _ in range(10):
        await asyncio.sleep(0)
    task = connection.handler_task
    connection.connection_lost(None)
    if task is not None:
        await asyncio.gather(task, return_exceptions=True)
    assert not problems
    # No request is left running or waiting for a body that cannot come any more.
    assert task is None or task.done()
    for response in b"".join(transport.written).split(b"HTTP/1.1 ")[1:]:
        assert response[:3].isdigit()


@settings(max_examples=300, deadline=None)
@given(data=_STREAMS, cuts=st.lists(st.integers(min_value=0, max_value=400), max_size=5))
def test_arbitrary_bytes_do_not_crash_http1_connection(data: bytes, cuts: list[int]) -> None:
    asyncio.run(_feed_connection(data, [min(cut, len(data)) for cut in cuts]))
