"""A proxied response without a Content-Type gets one that fits its first bytes."""

import asyncio

import pytest

from control_plane.apiserver.endpoints.connect import content_types

TEXT = "text/plain; charset=utf-8"


class Backend:
    def __init__(self, first_chunk):
        self.first_chunk = first_chunk

    async def read(self):
        return await asyncio.Event().wait() if self.first_chunk is None else self.first_chunk


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        (b"hello", TEXT),
        (b'{"a": 1}\n', TEXT),
        (b"\n <!doctype html>", "text/html; charset=utf-8"),
        (b"<pre>", TEXT),
        (b"<?xml version='1.0'?>", "text/xml; charset=utf-8"),
        (b"\x1f\x8b\x08\x00", "application/x-gzip"),
        (b"a\x00", "application/octet-stream"),
    ],
)
async def test_content_type_is_detected(body, content_type):
    headers = []
    assert await content_types.add_if_missing(headers, Backend(body)) == body
    assert headers == [("Content-Type", content_type)]


@pytest.mark.parametrize(
    ("headers", "body"),
    [([("content-type", "a/b")], b"x"), ([("Content-Encoding", "gzip")], b"x"), ([], b""), ([], None)],
    ids=["typed", "encoded", "empty", "silent stream"],
)
async def test_headers_stay_as_they_are(headers, body):
    sent_headers = list(headers)
    assert await content_types.add_if_missing(sent_headers, Backend(body)) == b""
    assert sent_headers == headers
