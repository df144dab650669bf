"""Misbehaving connections, with a fake clock."""

import asyncio
import gc
import tracemalloc
import weakref
from typing import Any, cast

import pytest

from control_plane.apiserver import http, offloading
from control_plane.apiserver.endpoints import responses
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.server import server


class Transport:
    def __init__(self) -> None:
        self.closed = self.aborted = False
        self.written = b""
        self.unsent = 0

    def set_write_buffer_limits(self, high: int) -> None: ...

    def get_extra_info(self, name: str) -> Any:
        return ("192.0.2.1", 1) if name == "peername" else None

    def get_write_buffer_size(self) -> int:
        return self.unsent

    def write(self, data: bytes) -> None:
        self.written += data

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def close(self) -> None:
        self.closed = True

    def abort(self) -> None:
        self.aborted = True


class Serving:
    """A server whose handler responds when ``release`` is set."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.release = asyncio.Event()
        self.release.set()
        self.handled: list[str] = []
        self.server = server.HttpServer(self._handle, [], cast(Any, None), self._on_handler_error)
        self.server.clock = lambda: self.now

    async def _handle(self, request: http.Request) -> http.Response:
        self.handled.append(request.path)
        request.deadline = self.now + 60
        await self.release.wait()
        return http.Response(200, b"ok", "text/plain")

    def _on_handler_error(self, request: http.Request, error: BaseException) -> http.Response:
        raise AssertionError(error)

    def connect(self) -> tuple[http.HttpConnection, Transport]:
        connection, transport = http.HttpConnection(self.server), Transport()
        connection.connection_made(cast(asyncio.Transport, transport))
        return connection, transport

    def advance_time(self, seconds: float) -> None:
        self.now += seconds
        self.server._close_timed_out_connections(self.now)


async def _run_pending_tasks() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_unfinished_request_headers_time_out_and_close_connection() -> None:
    serving = Serving()
    connection, transport = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n")
    serving.advance_time(31)
    assert not transport.closed
    connection.data_received(b"X-Slow: 1\r\n")
    serving.advance_time(2)
    assert transport.closed


async def test_connection_without_any_request_times_out() -> None:
    serving = Serving()
    _, transport = serving.connect()
    serving.advance_time(33)
    assert transport.closed


async def test_idle_timeout_exceeds_client_keep_alive() -> None:
    serving = Serving()
    connection, transport = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await _run_pending_tasks()
    assert serving.handled == ["/"] and b"200 OK" in transport.written
    serving.advance_time(170)
    assert not transport.closed
    serving.advance_time(20)
    assert transport.closed


async def test_unread_response_aborts_connection() -> None:
    serving = Serving()
    connection, transport = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await _run_pending_tasks()
    transport.unsent = 100
    serving.advance_time(61)
    assert transport.aborted


async def test_a_request_beyond_its_deadline_is_cancelled() -> None:
    serving = Serving()
    serving.release.clear()
    connection, _ = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await _run_pending_tasks()
    assert connection.handler_task is not None
    serving.advance_time(61)
    with pytest.raises(asyncio.CancelledError):
        await connection.handler_task


async def test_pipelined_request_is_answered_before_400_for_malformed_next_one() -> None:
    serving = Serving()
    serving.release.clear()
    connection, transport = serving.connect()
    connection.data_received(b"GET /a HTTP/1.1\r\nHost: a\r\n\r\nGET /b HTTP/1.1\r\nbroken\r\n\r\n")
    await _run_pending_tasks()
    assert transport.written == b""
    serving.release.set()
    await _run_pending_tasks()
    first, second = transport.written.split(b"HTTP/1.1 ")[1:]
    assert first.startswith(b"200") and second.startswith(b"400") and transport.closed
    assert serving.handled == ["/a"]


async def test_closed_connection_is_freed_without_garbage_collection() -> None:
    serving = Serving()
    connection, _ = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await _run_pending_tasks()
    gc.disable()
    try:
        connection.connection_lost(None)
        reference = weakref.ref(connection)
        del connection
        await _run_pending_tasks()
        assert reference() is None
    finally:
        gc.enable()


async def test_idle_timeout_is_shorter_with_many_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CROWD", 2)
    serving = Serving()
    _, first = serving.connect()
    _, second = serving.connect()
    serving.advance_time(15)
    assert not first.closed and not second.closed
    serving.connect()
    serving.advance_time(1)
    assert first.closed and second.closed


async def test_shortened_idle_timeout_keeps_kubelet_lease_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server, "CROWD", 0)
    serving = Serving()
    connection, kubelet = serving.connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    await _run_pending_tasks()
    serving.advance_time(12)
    assert not kubelet.closed


async def test_concurrent_large_request_headers_are_limited() -> None:
    serving = Serving()
    head = b"GET / HTTP/1.1\r\nHost: a\r\nX: " + b"x" * 40_000 + b"\r\n"
    open_ones = [serving.connect() for _ in range(64)]
    for connection, _ in open_ones:
        connection.data_received(head)
    excess, excess_transport = serving.connect()
    excess.data_received(head)
    assert excess_transport.written.startswith(b"HTTP/1.1 431 ") and excess_transport.closed
    excess.connection_lost(None)
    open_ones[0][0].connection_lost(None)
    retry, transport = serving.connect()
    retry.data_received(head + b"\r\n")
    await _run_pending_tasks()
    assert b"200 OK" in transport.written and serving.server.large_header_count == 63


async def _requests_seen_by_handler(*chunks: bytes) -> list[tuple[str, str, dict[str, str]]]:
    """The requests that the handler sees for these chunks. It removes the secret header, as stages do."""
    serving, received = Serving(), []

    async def handle(request: http.Request) -> http.Response:
        received.append((request.method, request.path, request.headers.copy()))
        request.headers.pop("secret", None)
        return http.Response(200, await request.read(100), "text/plain")

    serving.server.handler = handle
    connection, _ = serving.connect()
    for chunk in chunks:
        connection.data_received(chunk)
        await _run_pending_tasks()
    return received


async def test_request_parsing_is_independent_of_previous_requests() -> None:
    common_tail = b" HTTP/1.1\r\nHost: a\r\nSecret: s\r\n\r\n"
    following = (
        b"GET /b" + common_tail,
        b"GET /c HTTP/1.1\r\nHost: a\r\nSecret: other\r\n\r\n",
        b"HEAD /d" + common_tail,
        b"GET /e%20f?g=h" + common_tail,
        b"GET /i" + common_tail + b"GET /j" + common_tail,
        b"POST /k HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx",
        b"GET /l" + common_tail,
    )
    for chunk in following:
        after = await _requests_seen_by_handler(b"GET /a" + common_tail, b"GET /a" + common_tail, chunk)
        assert after[2:] == await _requests_seen_by_handler(chunk)
    assert len(await _requests_seen_by_handler(b"GET /a" + common_tail, *following)) == 9


async def test_request_line_with_space_is_rejected_after_valid_request() -> None:
    serving = Serving()
    connection, transport = serving.connect()
    for target in (b"/a", b"/b", b"/c d"):
        connection.data_received(b"GET " + target + b" HTTP/1.1\r\nHost: a\r\n\r\n")
        await _run_pending_tasks()
    assert serving.handled == ["/a", "/b"]
    assert transport.written.endswith(b"400 Bad Request")


async def test_long_header_names_are_not_cached() -> None:
    connection, transport = Serving().connect()
    tracemalloc.start()
    try:
        for index in range(10):
            connection.data_received(
                b"GET / HTTP/1.1\r\nHost: h\r\n%d%b: v\r\n\r\n" % (index, b"x" * 500_000)
            )
            await _run_pending_tasks()
        retained_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert transport.written.count(b"200 OK") == 10
    assert retained_bytes < 1_000_000


async def test_other_requests_run_while_a_list_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offloading, "SLICE", 0)
    context = RequestContext(
        info=RequestInfo(is_resource_request=False, path="/", verb="get"), user=UserInfo("u")
    )

    class Listing(Serving):
        async def _handle(self, request: http.Request) -> Any:
            await responses.stream_response(request, context, [b"piece"] * 50, "text/plain")

    connection, transport = Listing().connect()
    connection.data_received(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
    task = connection.handler_task
    await _run_pending_tasks()
    assert 0 < transport.written.count(b"piece") < 50
    assert task is not None
    await task
    assert transport.written.count(b"piece") == 50
