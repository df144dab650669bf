"""The fixture for tests that run pods on a scripted runtime."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from control_plane.node.kubelet import event_reporter
from control_plane.node.kubelet.runtime import log_files, pleg
from tests.unit.control_plane.node.kubelet.scripted_node import Node


@pytest.fixture
async def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    created = Node(tmp_path)
    monkeypatch.setattr(pleg, "RELIST_SECONDS", 0.02)
    monkeypatch.setattr(log_files, "_LINKS", str(tmp_path / "links"))
    monkeypatch.setattr(event_reporter.Reporter, "pod", lambda *event: created.events.append(event[3:5]))
    monkeypatch.setattr(
        event_reporter.Reporter, "node", lambda *event: created.events.append((f"node {event[2]}", event[3]))
    )
    await created.server.start(str(tmp_path / "cri.sock"))
    yield created
    await created.server.stop()
