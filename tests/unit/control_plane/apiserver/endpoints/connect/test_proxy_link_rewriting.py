"""Links in proxied pages are rewritten to go through the proxy."""

import gzip

import pytest

from control_plane.apiserver.endpoints.connect.links import Rewriter

PREFIX = "/api/v1/namespaces/n/pods/p/proxy"


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ('<a href="/x">/x</a>', f'<a href="{PREFIX}/x">/x</a>'),
        ("<img alt='a' src='/x.png'>", f"<img alt='a' src='{PREFIX}/x.png'>"),
        ("<form action=/go>", f"<form action={PREFIX}/go>"),
        ('<a href="x">', '<a href="x">'),
        ('<a href="//elsewhere/x">', '<a href="//elsewhere/x">'),
        ('<a href="https://elsewhere/x">', '<a href="https://elsewhere/x">'),
        (f'<a href="{PREFIX}/x">', f'<a href="{PREFIX}/x">'),
        ("1 < 2 href=/x", "1 < 2 href=/x"),
    ],
)
def test_link_rewriter_changes_only_absolute_paths_in_tags(page: str, expected: str) -> None:
    rewriter = Rewriter(PREFIX, "")
    assert (rewriter.feed(page.encode()) + rewriter.feed(b"", last=True)).decode() == expected
    byte_by_byte = Rewriter(PREFIX, "")
    parts = [byte_by_byte.feed(page.encode()[index : index + 1]) for index in range(len(page))]
    assert (b"".join(parts) + byte_by_byte.feed(b"", last=True)).decode() == expected


def test_link_rewriter_decompresses_gzip_pages() -> None:
    page = Rewriter(PREFIX, "gzip")
    packed = gzip.compress(b'<a href="/x">')
    rewritten = page.feed(packed[:10]) + page.feed(packed[10:]) + page.feed(b"", last=True)
    assert rewritten == f'<a href="{PREFIX}/x">'.encode()
