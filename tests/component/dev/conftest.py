"""One shared cluster for the tests that do not affect other tests."""

import json
import platform
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from control_plane.client import config
from kubeforge.dev import launch
from tests.component.apiserver.running_server import Client

# The newest kubectl is available only for x86-64.
KUBECTL = (
    Path(__file__).parents[3]
    / ".cache/bin"
    / ("kubectl-1.37" if platform.machine() == "x86_64" else "kubectl")
)


class Kubectl:
    """``kubectl`` with one kubeconfig."""

    def __init__(self, kubeconfig: Path) -> None:
        self._kubeconfig = kubeconfig

    def __call__(self, *arguments: str, stdin: str = "", code: int = 0) -> str:
        """Returns stdout followed by stderr. ``code`` is the expected exit code."""
        command = [str(KUBECTL), f"--kubeconfig={self._kubeconfig}", *arguments]
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60)
        assert result.returncode == code, f"{arguments}: {result.stdout}{result.stderr}"
        return result.stdout + result.stderr

    def apply(self, obj: dict[str, Any]) -> None:
        self("apply", "-f", "-", stdin=json.dumps(obj))

    def wait(self, target: str, condition: str, *extra_args: str) -> None:
        self("wait", target, f"--for={condition}", "--timeout=40s", *extra_args)


def admin_of(running: launch.RunningCluster) -> Client:
    """An HTTP client, for requests whose subject is not kubectl."""
    settings = config.load_kubeconfig(str(running.kubeconfig))
    return Client(urlsplit(running.server).port, settings.ssl_context(), keeps=True)


type Start = Callable[..., tuple[launch.RunningCluster, Kubectl]]


@pytest.fixture(scope="session")
def cluster() -> Iterator[launch.RunningCluster]:
    """Two nodes in two zones."""
    with launch.start(launch.Options(nodes=2, arguments=("--node-zones=a,b",))) as running:
        yield running


@pytest.fixture
def kubectl(cluster: launch.RunningCluster) -> Kubectl:
    return Kubectl(cluster.kubeconfig)


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a separate cluster with the given ``control_plane.dev`` flags."""
    started: list[launch.RunningCluster] = []

    def begin(*arguments: str, **options: Any) -> tuple[launch.RunningCluster, Kubectl]:
        running = launch.start(launch.Options(arguments=arguments, **options))
        started.append(running)
        return running, Kubectl(running.kubeconfig)

    yield begin
    for running in started:
        running.stop()
