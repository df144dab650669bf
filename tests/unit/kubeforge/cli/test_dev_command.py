"""What `kubeforge dev` prints while it runs in the foreground."""

import contextlib
import signal
from unittest import mock

import pytest

from kubeforge.cli import dev
from kubeforge.dev import launch


@pytest.mark.parametrize("kept", [True, False])
def test_dev_mentions_data_deletion_only_for_temporary_data(tmp_path, monkeypatch, capsys, kept):
    running = mock.Mock(server="https://127.0.0.1:6443", kubeconfig=tmp_path / "kubeconfig")
    running.wait.side_effect = KeyboardInterrupt
    monkeypatch.setattr(launch, "start", lambda options: contextlib.nullcontext(running))
    with mock.patch.object(signal, "signal"):
        assert dev.dev(data=tmp_path if kept else None) == 0
    assert ("delete its data" in capsys.readouterr().out) is not kept
