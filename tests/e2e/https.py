"""A certificate for an Ingress, and requests that verify it."""

import base64
import contextlib
import datetime
import http.client
import socket
import ssl
from pathlib import Path

from control_plane.lib.tls import certificates

HOST = "web.example"


def tls_secret(directory: Path, host: str = HOST) -> dict[str, object]:
    """A certificate for the host. Its CA is stored in the directory."""
    now, lifetime = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    ca = certificates.create_ca("tests", "ecdsa-p256", lifetime, now)
    (directory / "ca.crt").write_bytes(ca.pair.certificate)
    subject = certificates.Subject(common_name=host, usages=("server",), sans=(host,))
    pair = certificates.issue_key_pair(subject, ca, "ecdsa-p256", lifetime, now)
    data = {"tls.crt": pair.certificate, "tls.key": pair.key}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "web"},
        "type": "kubernetes.io/tls",
        "data": {name: base64.b64encode(part).decode() for name, part in data.items()},
    }


def https_get(address: str, context: ssl.SSLContext, host: str = HOST) -> str:
    """The response over TLS, such as a pod's name. Raises OSError, HTTPException."""
    connection = http.client.HTTPSConnection(host, timeout=10)
    connection.sock = context.wrap_socket(socket.create_connection((address, 443), 10), server_hostname=host)
    with contextlib.closing(connection):
        connection.request("GET", "/")
        response = connection.getresponse()
        text = response.read().decode().strip()
    return text if response.status == 200 else f"status {response.status}"
