"""A body of unknown length reaches the backend as one request's body, whenever it arrives."""

from types import SimpleNamespace

import httptools
import pytest

from control_plane.apiserver.endpoints.connect import proxy, upstream
from control_plane.lib.http.core.request import Request


class Backend:
    def __init__(self):
        self.parser = httptools.HttpRequestParser(self)
        self.body, self.requests = b"", 0

    def put(self, data):
        self.parser.feed_data(data)

    async def write(self, data):
        self.put(data)

    def on_body(self, data):
        self.body += data

    def on_message_complete(self):
        self.requests += 1


@pytest.mark.parametrize("body", [b"", b"some", b"GET /other HTTP/1.1\r\nHost: x\r\n\r\n"])
@pytest.mark.parametrize("early", [True, False], ids=["with its head", "while the backend is dialled"])
async def test_proxied_body_of_unknown_length_arrives_complete_in_one_request(body, early):
    connection = SimpleNamespace(server=SimpleNamespace(clock=float), remote_address="192.0.2.1")
    request, backend = Request(connection, "POST", b"/"), Backend()

    def body_chunks():
        for piece in (body[:2], b"", body[2:]):
            request.feed(piece)
        request.body_complete = True

    if early:
        body_chunks()
    headers = proxy.forwarded_headers(request, keep=True)
    if not early:
        body_chunks()
    upstream.send_request_head(backend, "backend", 443, "POST", "/", headers)
    await proxy.send_body(request, backend, headers)
    assert (backend.requests, backend.body) == (1, body)
