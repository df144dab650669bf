"""Reloading of JWT issuers, and the metrics of their key sets."""

import asyncio
import hashlib
import json
from functools import partial
from pathlib import Path

import pytest
from prometheus_client import REGISTRY

from control_plane.apiserver.authentication import jwt_authenticators, provider_requests
from control_plane.component_base import config_reload, config_reload_metrics
from tests.support.waiting import wait_until
from tests.unit.control_plane.apiserver.authentication.openid_issuer import ISSUER, Fetcher, jwk, token

_RELOADS = "apiserver_authentication_config_controller_automatic_reloads_total"
_HEAD = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration"}
_JWT = {
    "issuer": {"url": ISSUER, "audiences": ["kube"]},
    "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
}


def _digest(text: str) -> str:
    return f"sha256:{hashlib.sha256(text.encode()).hexdigest()}"


def _key_set_metrics() -> dict[str, str]:
    """Returns the issuer's metric names, each with its ``hash`` label."""
    return {
        sample.name.rpartition("jwks_fetch_")[2]: sample.labels.get("hash", "")
        for family in REGISTRY.collect()
        if "jwks_fetch_" in family.name
        for sample in family.samples
        if sample.labels["jwt_issuer_hash"] == _digest(ISSUER)
    }


async def test_reload_waits_for_an_unavailable_issuer_and_removal_drops_its_metrics(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    provider = Fetcher(jwk("RS256", kid="k"))
    documents, provider.documents = provider.documents, {}
    monkeypatch.setattr(provider_requests, "Fetcher", lambda context: provider)
    monkeypatch.setattr(jwt_authenticators, "HEALTHY_WITHIN", 0.05)
    monkeypatch.setattr(
        config_reload, "watch_file_changes", partial(config_reload.watch_file_changes, interval=0.01)
    )
    path = tmp_path / "authentication.json"
    path.write_text(json.dumps(_HEAD))
    authenticators, _ = jwt_authenticators.load(str(path), ())
    running = asyncio.create_task(authenticators.run())
    succeeded = {"status": "success", "apiserver_id_hash": config_reload_metrics.apiserver_id_hash()}
    reloads = partial(REGISTRY.get_sample_value, _RELOADS, succeeded)
    before = reloads()
    try:
        path.write_text(json.dumps({**_HEAD, "jwt": [_JWT]}))
        await wait_until(lambda: provider.requested_urls)
        provider.documents = documents
        await wait_until(lambda: reloads() != before)
        assert await authenticators.authenticate_token(token(exp=2**33), ()) is not None
        key_set = _digest(json.dumps(documents[f"{ISSUER}/keys"]))
        assert _key_set_metrics() == {"last_timestamp_seconds": "", "last_key_set_info": key_set}
        path.write_text(json.dumps(_HEAD))
        await wait_until(lambda: not _key_set_metrics())
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
