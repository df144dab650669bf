"""A development cluster starts and stops with the program that launches it."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.api.resources import NAMESPACES
from control_plane.client import config, rest
from control_plane.lib import linux_descriptors
from kubeforge import errors
from kubeforge.dev import launch

_STARTER = """
import os, sys
from kubeforge.dev import launch
running = launch.start(launch.Options())
print(running.pid, running.kubeconfig, flush=True)
sys.stdin.read()
"""


@pytest.mark.real_start
async def test_api_is_available_when_start_returns() -> None:
    with launch.start(launch.Options()) as running:
        async with rest.Client(config.load_kubeconfig(str(running.kubeconfig))) as client:
            namespaces = await client.list(NAMESPACES)
        assert {item["metadata"]["name"] for item in namespaces.items} >= {"default", "kube-system"}
    assert not running.kubeconfig.exists()
    assert not running.is_alive()


def test_dev_cluster_is_cleaned_up_when_parent_process_is_killed() -> None:
    starter = subprocess.Popen(
        [sys.executable, "-c", _STARTER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    assert starter.stdout is not None and starter.stdin is not None
    pid, kubeconfig = starter.stdout.readline().split()
    with open(f"/proc/{pid}/cmdline", "rb") as file:
        assert b"control_plane.dev" in file.read()
    descriptor = linux_descriptors.open_process(int(pid))
    starter.send_signal(signal.SIGKILL)
    starter.wait()
    starter.stdin.close()
    starter.stdout.close()
    _wait_for_process_exit(descriptor)
    assert not Path(kubeconfig).parent.exists()


def _wait_for_process_exit(descriptor: int) -> None:
    ready, _, _ = select.select([descriptor], [], [], 20)
    os.close(descriptor)
    assert ready, "the cluster outlives its starter"


def test_startup_failure_gives_one_line_error() -> None:
    with pytest.raises(errors.DevError, match=r"^the cluster did not start: unknown flag: --node \(did you"):
        launch.start(launch.Options(arguments=("--node=3",)))
