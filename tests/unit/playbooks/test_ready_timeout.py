"""How long `ready` waits for a unit that stays in the activating state."""

from types import SimpleNamespace

import pytest
from ansible_collections.kubeforge.machine.plugins.remote import ready, systemd
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure


@pytest.mark.parametrize(("poll_seconds", "timeout"), [(0.01, 300), (3, 600)])
def test_ready_timeout_is_extended_only_on_overloaded_machine(monkeypatch, poll_seconds, timeout):
    elapsed = []

    def show_all(names):
        elapsed.append(poll_seconds)
        return {name: {"ActiveState": "activating"} for name in names}

    monkeypatch.setattr(ready, "time", SimpleNamespace(monotonic=lambda: sum(elapsed), sleep=elapsed.append))
    monkeypatch.setattr(systemd, "show_all", show_all)
    monkeypatch.setattr(systemd, "journal", lambda name: "")
    with pytest.raises(Failure, match="kubelet is activating"):
        ready.wait_for_units({"names": ["kubelet"], "timeout": 300})
    assert timeout < sum(elapsed) < timeout + 20
