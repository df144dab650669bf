"""Runs kubectl against a test's API server."""

import os
import subprocess

import pytest

from tests.component.apiserver.running_server import RunningServer, find_kubectl


def kubectl(
    server: RunningServer, namespace: str, *arguments: str, stdin: str | None = None, websocket: bool = True
) -> subprocess.CompletedProcess[str]:
    binary = find_kubectl()
    if binary is None:
        pytest.skip("kubectl is not there")
    choice = str(websocket).lower()
    return subprocess.run(
        [binary, "--kubeconfig", str(server.kubeconfig()), "-n", namespace, *arguments],
        input=stdin,
        stdin=subprocess.DEVNULL if stdin is None else None,
        capture_output=True,
        text=True,
        timeout=30,
        env={
            **os.environ,
            "KUBECTL_REMOTE_COMMAND_WEBSOCKETS": choice,
            "KUBECTL_PORT_FORWARD_WEBSOCKETS": choice,
        },
    )
