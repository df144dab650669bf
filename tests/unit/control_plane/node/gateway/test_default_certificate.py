"""The gateway keeps its self-signed certificate across starts, unless a power cut has truncated the file."""

import asyncio
import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from control_plane.node.gateway import agent, haproxy_process


@pytest.fixture(scope="module")
def pem():
    return subprocess.check_output([sys.executable, "-m", "control_plane.node.gateway.default_certificate"])


@pytest.mark.parametrize("end", [None, "half", "key-header", -1, 0])
def test_only_a_complete_file_is_kept(pem, monkeypatch, end):
    lengths = {"half": len(pem) // 2, "key-header": pem.index(b"KEY-----\n") + 9}
    installed = pem[: lengths.get(end, end)]
    monkeypatch.setattr(
        haproxy_process, "installed_version", AsyncMock(return_value=agent.body_limit.MINIMUM_VERSION)
    )
    gateway = SimpleNamespace(_haproxy_process=SimpleNamespace(read_installed_file=lambda name: installed))
    asyncio.run(agent.Agent.install_initial_config(gateway))
    assert (gateway._default_certificate == installed) == (end is None)
    assert gateway._default_certificate.count(b"-----END ") == 2
