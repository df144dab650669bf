"""The state can be exchanged with a machine while the cluster lock is held there, behind a real sshd."""

import datetime
import os

import pytest

from kubeforge.ssh import masters
from kubeforge.state import local as states
from kubeforge.state.remote import exchange, session
from tests import sshd

pytestmark = [
    pytest.mark.tier2,
    pytest.mark.skipif(not sshd.program() or os.geteuid() != 0, reason="needs sshd and root"),
]


@pytest.mark.parametrize(("max_sessions", "logins"), [(1, 2), (2, 1)])
def test_state_is_found_beside_the_lock(tmp_path, request, max_sessions, logins):
    server = sshd.Sshd(tmp_path)  # It has a /run of its own for the lock file.
    request.addfinalizer(server.stop)
    request.addfinalizer(masters.close_idle)
    server.start(f"MaxSessions {max_sessions}")
    state = states.ClusterState(tmp_path / "state")
    with session.Session(state, "up", datetime.datetime.now(datetime.UTC)) as locked:
        locked.acquire_locks([server.machine(ansible_user="root")])
        assert list(exchange.find_newest_revision(locked.connections(), None, "demo").found) == ["w1"]
    assert server.logins() == logins
