"""Downloads from a local HTTP server that fails as overloaded mirrors do."""

import datetime
import email.utils
import hashlib
import http.server
import socket
import threading

import pytest

from kubeforge import downloads, waiting
from kubeforge.providers.libvirt import image
from kubeforge.software.bundle import cache, verified_downloads
from tests.support.virtual_time import VirtualClock

CONTENT = b"a release" * 1000
SHA256 = hashlib.sha256(CONTENT).hexdigest()
UNAVAILABLE = b"HTTP/1.0 503 Service Unavailable\r\n\r\n"
COMPLETE = b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(CONTENT), CONTENT)


def too_many_requests(retry_after):
    return f"HTTP/1.0 429 Too Many Requests\r\nRetry-After: {retry_after}\r\n\r\n".encode()


@pytest.fixture
def serve(monkeypatch):
    """Return the URL of a server that sends the given responses, and then the whole file."""
    monkeypatch.setattr(waiting, "clock", VirtualClock())
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    pending = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(pending.pop(0) if pending else COMPLETE)

    def start(*responses):
        pending.extend(responses)
        return f"http://127.0.0.1:{server.server_port}/file"

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield start
        server.shutdown()


def test_release_download_survives_one_503(serve, tmp_path):
    lines = []
    file = verified_downloads.fetch_verified(
        [serve(UNAVAILABLE)], SHA256, cache.Cache(tmp_path), lines.append, name="etcd", hint=""
    )
    assert file.read_bytes() == CONTENT
    assert "etcd: the server responds with 503 Service Unavailable; trying again in 1 s" in lines


def test_cloud_image_download_survives_one_503(serve, tmp_path):
    source = image.Source(serve(UNAVAILABLE), f"sha256:{SHA256}")
    assert image.fetch_image(source, tmp_path, lambda *_: None).read_bytes() == CONTENT


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(b"", id="no-response"),
        pytest.param(COMPLETE[:-100], id="truncated"),
        pytest.param(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\na rel", id="truncated-chunk"
        ),
    ],
)
def test_download_starts_over_after_a_broken_connection(serve, response):
    assert downloads.read(serve(response), limit=2**20) == CONTENT


@pytest.mark.parametrize(("retry_after", "seconds"), [(30, 30), (86400, 60), (0, 1), ("soon", 1)])
def test_download_waits_as_long_as_the_server_asks_up_to_a_minute(serve, retry_after, seconds):
    assert downloads.read(serve(too_many_requests(retry_after)), limit=2**20) == CONTENT
    assert waiting.now() == seconds


def test_retry_after_can_be_a_date(serve):
    date = email.utils.format_datetime(datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=50))
    downloads.read(serve(too_many_requests(date)), limit=2**20)
    assert 10 < waiting.now() <= 50


def test_download_gives_up_after_four_attempts(serve):
    with pytest.raises(downloads.Failed, match="responds with 503"):
        downloads.read(serve(*[UNAVAILABLE] * 4), limit=2**20)
    assert waiting.now() == 7


def test_missing_or_oversized_file_and_closed_port_fail_at_once(serve):
    with pytest.raises(downloads.Failed, match="responds with 404"):
        downloads.read(serve(b"HTTP/1.0 404 Not Found\r\n\r\n"), limit=2**20)
    with pytest.raises(downloads.Failed, match="larger than"):
        downloads.read(serve(), limit=100)
    with socket.socket() as closed, pytest.raises(downloads.Failed, match="Connection refused"):
        closed.bind(("127.0.0.1", 0))
        downloads.read(f"http://127.0.0.1:{closed.getsockname()[1]}/", limit=100)
    assert waiting.now() == 0
