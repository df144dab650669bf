"""Snapshots through etcd's JSON gateway, from a server that gives the responses of old or failing members."""

import asyncio
import base64
import hashlib
import json
import ssl

import pytest

from control_plane.lib.datastore_files import snapshot
from control_plane.lib.http import server as http
from tests.support import certs

DATA = b"the datastore"
COMPLETE = [DATA[:4], DATA[4:], hashlib.sha256(DATA).digest()]


def stream(chunks):
    lines = [json.dumps({"result": {"blob": base64.b64encode(chunk).decode()}}) for chunk in chunks]
    return http.text_response("\n".join(lines))


@pytest.fixture
def download(tmp_path):
    """Returns the snapshot from a server that has the given responses for the gateways' prefixes."""
    key, pem = certs.new_key(), tmp_path / "etcd.pem"
    pem.write_bytes(certs.pem(certs.certificate("etcd", key, ca=True, sans=["127.0.0.1"])) + certs.pem(key))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)

    async def run(**responses):
        async def respond(request):
            return responses.get(request.path.split("/")[1]) or http.text_response("", 404)

        server = http.Server(respond)
        port = await server.start("127.0.0.1", 0, context)
        try:
            source = snapshot.Source("", [f"https://127.0.0.1:{port}"], str(pem), str(pem), str(pem))
            await asyncio.to_thread(snapshot.save, source, tmp_path / "snapshot")
        finally:
            await server.stop()
        return (tmp_path / "snapshot").read_bytes()

    return run


@pytest.mark.parametrize("prefix", ["v3", "v3beta"])
async def test_snapshot_is_saved_with_its_checksum_from_either_gateway(download, prefix):
    assert await download(**{prefix: stream(COMPLETE)}) == b"".join(COMPLETE)


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (None, "its JSON gateway is turned off"),
        (http.text_response("", 503), "503"),
        (http.text_response('{"error": "no leader"}'), "no leader"),
        (stream(COMPLETE[:-1]), "the snapshot was interrupted"),
    ],
)
async def test_missing_or_incomplete_snapshot_is_an_error(download, response, message):
    with pytest.raises(snapshot.SnapshotError, match=message):
        await download(v3=response)
