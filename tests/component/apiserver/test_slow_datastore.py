"""The API server's start while its datastore is overloaded."""

import asyncio
import socket
from pathlib import Path

import pytest

from control_plane.apiserver import app
from control_plane.apiserver.server import options
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.dev import credentials


async def test_datastore_write_timeout_during_apiserver_startup_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    serving, key = (
        credentials.CertificateAuthority(tmp_path).write_key_pair("server", server=()),
        credentials.ensure_token_key(tmp_path),
    )
    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)
    flags = {
        "bind-address": "127.0.0.1",
        "datastore": f"sqlite://{tmp_path}/state.db",
        "tls-cert-file": serving.certificate,
        "tls-private-key-file": serving.key,
        "service-account-issuer": "https://kubernetes.default.svc",
        "service-account-signing-key-file": key,
        "service-account-key-file": key,
        "service-cluster-ip-range": "10.96.0.0/24",
    }
    values = options.FLAG_SET.parse([f"--{name}={value}" for name, value in flags.items()])
    server, stop = app.ApiServer(options.check(values), first=True, listening=listening), asyncio.Event()
    create, failures = server.backend.create, [BackendUnavailable("etcd: no response within 5 s")]

    async def overloaded(*arguments, **keywords):
        if failures:
            raise failures.pop()
        return await create(*arguments, **keywords)

    monkeypatch.setattr(server.backend, "create", overloaded)
    async with asyncio.timeout(120), asyncio.TaskGroup() as group:
        group.create_task(server.run(stop))
        await server.serving_event.wait()
        assert not failures
        stop.set()
