"""TLS bootstrapping gives a kubelet its kubeconfig."""

import json
from datetime import timedelta

import pytest

from control_plane.client.config import ConfigError
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.certificates import der_parser, store, tls_bootstrap

_SERVER = "https://cluster.test:6443"
_BOOTSTRAP = {
    "current-context": "a",
    "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
    "clusters": [{"name": "a", "cluster": {"server": _SERVER}}],
    "users": [{"name": "a", "user": {"token": "secret"}}],
}


@pytest.mark.parametrize("content", ["", "\0\0\0", "clusters: ["])
async def test_damaged_kubeconfig_is_replaced(tmp_path, monkeypatch, content):
    kubeconfig, bootstrap = tmp_path / "kubeconfig", tmp_path / "bootstrap"
    kubeconfig.write_text(content)
    bootstrap.write_text(json.dumps(_BOOTSTRAP))
    (tmp_path / "kubelet-client-current.pem").write_text("certificate")
    monkeypatch.setattr(store.CertificateStore, "is_usable", lambda *_: True)
    config = await tls_bootstrap.client_credentials(
        str(kubeconfig), str(bootstrap), str(tmp_path), "n", FakeClock()
    )
    assert config.server == _SERVER
    assert _SERVER in kubeconfig.read_text()


@pytest.mark.parametrize(("start_days", "message"), [(30, "correct the clock"), (-400, "kubeforge up")])
async def test_node_that_boots_with_a_wrong_clock_names_it_instead_of_the_deleted_token(
    tmp_path, monkeypatch, start_days, message
):
    clock = FakeClock()
    start = clock.now() + timedelta(days=start_days)
    period = der_parser.Validity(start, start + timedelta(days=365))
    monkeypatch.setattr(store.CertificateStore, "validity", lambda _: period)
    with pytest.raises(ConfigError, match=f"clock shows {clock.now():%Y-%m-%d}.*{message}"):
        await tls_bootstrap.client_credentials(
            str(tmp_path / "kubeconfig"), str(tmp_path / "deleted"), str(tmp_path), "n", clock
        )
