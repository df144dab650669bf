"""A bucket in AWS is found in its own region, whichever one the settings name."""

import http.client
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from control_plane.lib.s3 import bucket, signature

KEYS = signature.Credentials(access_key="testing", secret_key="testing")


class Regions(BaseHTTPRequestHandler):
    """All of S3's regional endpoints, with one empty bucket."""

    region = "us-east-1"

    def do_GET(self) -> None:
        is_right = (
            self.headers["Host"] == f"backups.s3.{self.region}.amazonaws.com"
            and f"/{self.region}/s3/" in self.headers["Authorization"]
        )
        self.send_response(200 if is_right else 301)
        self.send_header("x-amz-bucket-region", self.region)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult/>" if is_right else b"")


@pytest.fixture(autouse=True)
def _regions(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with HTTPServer(("127.0.0.1", 0), Regions) as server:
        monkeypatch.setattr(
            bucket.Bucket, "_open_connection", lambda _: http.client.HTTPConnection(*server.server_address)
        )
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield
        server.shutdown()
        thread.join()


def list_names(endpoint: str = "") -> list[str]:
    location = bucket.Location(url="s3://backups", endpoint=endpoint, region="eu-central-1", credentials=KEYS)
    return bucket.Bucket(location, pause=lambda _: None).list_names()


def test_bucket_in_another_region_is_reached_there() -> None:
    assert list_names() == []


def test_configured_endpoint_is_never_left() -> None:
    with pytest.raises(bucket.StoreError, match="the bucket's region is us-east-1"):
        list_names("https://store.example.org")


def test_region_that_would_name_another_host_is_not_followed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Regions, "region", "example.org")
    with pytest.raises(bucket.StoreError, match="301"):
        list_names()
