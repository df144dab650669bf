"""Renewal of the kubelet's certificates after an address change, an outage or their expiry."""

import asyncio
import base64
import json
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from control_plane.api import meta
from control_plane.client import rest
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import tokens
from control_plane.node.kubelet.certificates import der_parser, keys, requests, rotation, store


def node(**addresses: str) -> Any:
    return {"status": {"addresses": [{"type": kind, "address": text} for kind, text in addresses.items()]}}


def rotation_for(directory: Path, clock: FakeClock, **settings: Any) -> rotation.Rotation:
    defaults = {"kubeconfig": "", "identity": lambda: None, "on_serving": lambda _: None}
    return rotation.Rotation(
        None,
        clock,
        node_name="n",
        directory=str(directory),
        rotate_client=True,
        request_serving=True,
        **{**defaults, **settings},
    )


def test_serving_certificate_is_for_all_addresses_in_the_node_status() -> None:
    in_cloud = node(InternalIP="10.0.0.5", ExternalIP="203.0.113.5", InternalDNS="n.internal", Hostname="n")
    assert rotation.node_serving_identity(in_cloud) == (("n.internal", "n"), ("10.0.0.5", "203.0.113.5"))
    assert rotation.node_serving_identity(node(Hostname="n")) is None


async def test_node_address_change_renews_serving_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, addresses, requested = FakeClock(), {"InternalIP": "10.0.0.5"}, []

    async def signing_request(*subject: Any) -> Any:
        requested.append(subject[-1])
        return SimpleNamespace(document="request", key="key")

    async def obtain(*_: object) -> str:
        return "certificate"

    year = der_parser.Validity(clock.now(), clock.now() + timedelta(days=365))
    monkeypatch.setattr(keys, "generate_key_and_csr", signing_request)
    monkeypatch.setattr(requests, "obtain", obtain)
    monkeypatch.setattr(store.CertificateStore, "validity", lambda _: year if requested else None)
    manager = rotation_for(
        tmp_path, clock, identity=lambda: rotation.node_serving_identity(node(**addresses))
    )
    task = asyncio.create_task(manager._rotate_serving_certificate())
    await clock.settle()
    await clock.advance(60)
    addresses["ExternalIP"] = "203.0.113.5"
    await clock.advance(60)
    task.cancel()
    assert requested == [("10.0.0.5",), ("10.0.0.5", "203.0.113.5")]


async def test_expired_client_certificate_is_replaced_with_the_bootstrap_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bootstrap = {
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}],
        "users": [{"name": "u", "user": {"token": "bootstrap"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "c",
    }
    (tmp_path / "bootstrap.conf").write_text(json.dumps(bootstrap))

    async def renew(client: rest.Client, *_: object) -> None:
        raise LookupError(client.config.token)

    monkeypatch.setattr(rotation, "renew_client_certificate", renew)
    manager = rotation_for(tmp_path, FakeClock(), bootstrap_kubeconfig=str(tmp_path / "bootstrap.conf"))
    with pytest.raises(LookupError, match="bootstrap"):
        await manager._rotate_client_certificate()


async def test_pending_csr_survives_api_server_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    class Restarting:
        outages = 2

        async def create(self, *_: object) -> Any:
            return {"metadata": {"name": "csr-1"}}

        def watch(self, *_: object, **__: object) -> Any:
            raise rest.Unavailable("connection refused")

        async def get(self, *_: object) -> Any:
            self.outages -= 1
            if self.outages:
                raise rest.Unavailable("connection refused")
            return {"metadata": {}, "status": {"certificate": base64.b64encode(b"signed").decode()}}

    monkeypatch.setattr(requests, "_RETRY_SECONDS", 0)
    assert await requests.obtain(Restarting(), requests.SERVING_SIGNER, "request") == "signed"


@pytest.mark.parametrize(
    ("error_minutes", "request_counts"),
    [(-15, [4, 5, 5]), (-200_000, [4, 5, 6]), (600_000, [4, 5, 6])],
    ids=["node-is-a-little-behind", "node-is-far-behind", "node-is-far-ahead"],
)
async def test_node_with_a_wrong_clock_requests_certificates_less_and_less_often(
    tmp_path, monkeypatch, error_minutes, request_counts
):
    clock, issued = FakeClock(), []

    async def obtain(*_):
        start = clock.now() - timedelta(minutes=error_minutes + 5)
        issued.append(der_parser.Validity(start, start + timedelta(days=365)))
        assert len(issued) < 100
        return "certificate"

    request = SimpleNamespace(document="request", key="key")
    monkeypatch.setattr(keys, "generate_key_and_csr", AsyncMock(return_value=request))
    monkeypatch.setattr(requests, "obtain", obtain)
    monkeypatch.setattr(store.CertificateStore, "validity", lambda _: issued[-1] if issued else None)
    manager = rotation_for(tmp_path, clock, identity=lambda: (("n",), ("10.0.0.5",)))
    task = asyncio.create_task(manager._rotate_serving_certificate())
    await clock.settle()
    counts = []
    for minutes in (10, 10, 30):
        for _ in range(6 * minutes):
            await clock.advance(10)
        counts.append(len(issued))
    task.cancel()
    assert counts == request_counts


def test_token_that_was_issued_in_the_future_is_refreshed():
    token = tokens.Token("token", expires=10_000.0, lifetime=3600.0, expiration="")
    assert token.needs_refresh(1000.0, 0.0) and not token.needs_refresh(6390.0, 0.0)


@pytest.mark.parametrize(("lag_minutes", "request_count"), [(3, 1), (600, 3)])
async def test_node_whose_clock_is_behind_does_not_request_a_token_at_each_sync(lag_minutes, request_count):
    clock = FakeClock()

    def issue(*_, **__):
        expiry = meta.format_time(clock.now() + timedelta(minutes=lag_minutes + 60))
        return {"spec": {"expirationSeconds": 3600}, "status": {"token": "t", "expirationTimestamp": expiry}}

    client = SimpleNamespace(create=AsyncMock(side_effect=issue))
    manager = tokens.TokenManager(client, clock)
    for _ in range(30):
        await manager.token({"metadata": {"name": "p", "uid": "u"}}, {})
        await clock.advance(60)
    assert client.create.await_count == request_count
