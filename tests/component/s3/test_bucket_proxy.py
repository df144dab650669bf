"""The S3 client sends its requests through the cluster's HTTP proxy."""

import base64
import socket
from concurrent import futures
from pathlib import Path

import msgspec
import pytest

from control_plane.lib.s3 import bucket
from kubeforge.config import backups, http_proxy
from kubeforge.converge import backups as variables
from kubeforge.inventory import load


def location_for(endpoint: str, proxy: http_proxy.HttpProxySettings) -> bucket.Location:
    inventory = load.load(Path(__file__).parents[3] / "inventories/single.yml")
    s3 = backups.ObjectStorageSettings(endpoint=endpoint, access_key="a", secret_key="b")
    backup = backups.BackupSettings(target="s3://one", s3=s3)
    settings = msgspec.structs.replace(inventory.settings, backup=backup, http_proxy=proxy)
    location = variables.storage_location(msgspec.structs.replace(inventory, settings=settings))
    assert location
    return location


@pytest.mark.parametrize(
    ("scheme", "request_line"),
    [("http", b"GET http://store.test:9000/one/?"), ("https", b"CONNECT store.test:9000 ")],
)
def test_requests_go_to_the_proxy_with_its_credentials(scheme, request_line):
    def refuse(server: socket.socket) -> bytes:
        head = b""
        for _ in range(3 if scheme == "https" else 1):
            with server.accept()[0] as connection, connection.makefile("rb") as lines:
                head = b"".join(iter(lines.readline, b"\r\n"))
                connection.sendall(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
        return head

    with socket.create_server(("127.0.0.1", 0)) as server, futures.ThreadPoolExecutor(1) as pool:
        server.settimeout(60)
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        proxy = http_proxy.HttpProxySettings(url=url, username="me", password="p@ss")
        head = pool.submit(refuse, server)
        with pytest.raises(bucket.StoreError, match="403") as raised:
            bucket.Bucket(
                location_for(f"{scheme}://store.test:9000", proxy), pause=lambda _: None
            ).list_names()
    assert head.result().startswith(request_line) and base64.b64encode(b"me:p@ss") in head.result()
    assert "p%40ss" not in str(raised.value)


@pytest.mark.parametrize(
    ("host", "is_direct"),
    [("s3.corp.test", True), ("s3.othercorp.test", False), ("192.0.2.7:9000", True), ("198.51.100.7", False)],
)
def test_no_proxy_exempts_domains_and_cidrs(host, is_direct):
    proxy = http_proxy.HttpProxySettings(url="http://proxy.test", no_proxy=(".corp.test", "192.0.2.0/24"))
    assert location_for(f"https://{host}", proxy).proxy == ("" if is_direct else "http://proxy.test")
