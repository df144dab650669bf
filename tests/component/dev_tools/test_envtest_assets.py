"""The binaries for Go's envtest, started the way envtest starts them."""

import json
import shutil
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kubeforge.testing import assets
from tests.ports import free_port

_SECONDS = 60


@pytest.fixture
def assets_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The assets directory on a computer without etcd and kubectl."""
    monkeypatch.setattr(shutil, "which", lambda name: None)
    return assets.create_envtest_assets(tmp_path)


@pytest.fixture
def start(assets_dir: Path) -> Iterator[Any]:
    running = []

    def start(name: str, **flags: Any) -> None:
        arguments = [f"--{flag.replace('_', '-')}={value}" for flag, value in flags.items()]
        running.append(subprocess.Popen([assets_dir / name, *arguments], stderr=subprocess.DEVNULL))

    yield start
    for process in reversed(running):
        process.terminate()
        assert process.wait(_SECONDS) == 0


def _get_when_ready(url: str) -> bytes:
    """Returns the URL's response body as soon as the server responds."""
    deadline = time.monotonic() + _SECONDS
    while True:
        try:
            context = ssl._create_unverified_context() if url.startswith("https") else None
            with urllib.request.urlopen(url, context=context, timeout=5) as response:
                return bytes(response.read())
        except OSError:
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_envtest_api_server_runs_without_real_etcd(start: Any, tmp_path: Path, launcher: Any) -> None:
    etcd, port = f"http://127.0.0.1:{free_port()}", free_port()
    start("etcd", listen_client_urls=etcd, advertise_client_urls=etcd, data_dir=tmp_path / "data")
    assert json.loads(_get_when_ready(f"{etcd}/health")) == {"health": "true", "reason": ""}
    start(
        "kube-apiserver",
        etcd_servers=etcd,
        secure_port=port,
        bind_address="127.0.0.1",
        cert_dir=tmp_path,
        authorization_mode="RBAC",
        service_cluster_ip_range="10.0.0.0/24",
        allow_privileged="true",
        disable_admission_plugins="ServiceAccount",
        service_account_issuer=f"https://127.0.0.1:{port}/",
        service_account_key_file=launcher.folder / "sa.pub",
        service_account_signing_key_file=launcher.folder / "sa.key",
    )
    assert _get_when_ready(f"https://127.0.0.1:{port}/readyz") == b"ok"
    assert (tmp_path / "data/state.db").exists()


def test_envtest_assets_directory_is_reused(assets_dir: Path, tmp_path: Path) -> None:
    assert assets.create_envtest_assets(tmp_path) == assets_dir
    result = subprocess.run([assets_dir / "etcd", "--help"], capture_output=True, text=True, timeout=_SECONDS)
    assert "--data-dir" in result.stdout
