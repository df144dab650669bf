"""Upstream's Go client library, speaking protobuf, against a real API server (see client_go/main.go)."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.component.apiserver.running_server import RunningServer

pytestmark = pytest.mark.tier3

PROGRAM = Path(__file__).parents[2] / ".cache" / "bin" / "client-go-checks"
CHECKS = (
    "typed",
    "statuses",
    "pages",
    "watch",
    "delete-and-watch",
    "informers",
    "metadata",
    "dynamic",
    "custom",
    "subresources",
    "apply",
    "leader-election",
    "lost-increments",
    "collections",
)

_names = iter(range(1_000_000))


@pytest.fixture
def namespace(server: RunningServer) -> Iterator[str]:
    name = f"client-go-{next(_names)}"
    assert server.admin.post("/api/v1/namespaces", {"metadata": {"name": name}}).status == 201
    account = {"metadata": {"name": "default"}}
    assert server.admin.post(f"/api/v1/namespaces/{name}/serviceaccounts", account).status == 201
    yield name


def run(server: RunningServer, check: str, namespace: str, **environment: str) -> None:
    if not PROGRAM.exists():
        pytest.skip("client-go-checks is not built")
    result = subprocess.run(
        [str(PROGRAM), str(server.kubeconfig()), check, namespace],
        capture_output=True,
        text=True,
        timeout=90,
        env={**os.environ, **environment},
    )
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("check", CHECKS)
def test_client_go_works_over_protobuf(server: RunningServer, namespace: str, check: str) -> None:
    run(server, check, namespace)


@pytest.mark.parametrize("check", ["informers", "metadata"])
def test_client_go_informers_sync_with_watch_list(server: RunningServer, namespace: str, check: str) -> None:
    run(server, check, namespace, KUBE_FEATURE_WatchListClient="true")
