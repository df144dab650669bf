"""The state can be exchanged with a machine while the cluster lock is held there, behind a real sshd."""

import contextlib
import datetime
import os
import re
import signal

import pytest

from kubeforge import errors
from kubeforge.remote_state import exchange, session
from kubeforge.ssh import masters
from kubeforge.state import local as states
from tests import sshd

pytestmark = [
    pytest.mark.skipif(not sshd.program() or os.geteuid() != 0, reason="needs sshd and root"),
]


@pytest.fixture
def server(tmp_path):
    server = sshd.Sshd(tmp_path)  # The lock file is in its private /run.
    yield server
    masters.close_idle()
    server.stop()


@contextlib.contextmanager
def lock(server):
    state = states.ClusterState(server.directory / "state")
    with session.Session(state, "up", datetime.datetime.now(datetime.UTC)) as locked:
        locked.acquire_locks([server.machine(ansible_user="root")])
        yield locked


def machines_with_state(locked):
    return list(exchange.find_newest_revision(locked.connections(), None, "demo").found)


@pytest.mark.parametrize(("max_sessions", "logins"), [(1, 2), (2, 1)])
def test_state_is_found_while_the_cluster_is_locked(server, max_sessions, logins):
    server.start(f"MaxSessions {max_sessions}")
    with lock(server) as locked:
        assert machines_with_state(locked) == machines_with_state(locked) == ["w1"]
    assert server.logins() == logins


def test_second_connection_is_replaced_after_it_broke(server):
    server.start("MaxSessions 1\nLogLevel DEBUG")
    with lock(server) as locked:
        locked.connections()
        _, second_pid = re.findall(r"Forked child (\d+)", server.log.read_text())
        os.kill(int(second_pid), signal.SIGKILL)
        assert machines_with_state(locked) == ["w1"]


def test_failed_second_login_is_reported_and_keeps_the_lock(server):
    server.start("MaxSessions 1")
    keys = server.authorized_keys.read_text()
    with lock(server) as locked:
        server.authorized_keys.write_text("")
        with pytest.raises(errors.StateError, match="second login"):
            locked.connections()
        server.authorized_keys.write_text(keys)
        with pytest.raises(errors.StateError, match="has been running"), lock(server):
            pass


def test_machine_that_has_just_gone_down_is_not_blamed_on_its_session_limit(server):
    server.start("MaxSessions 1")
    with lock(server) as locked:
        server.stop()
        assert not locked.connections()
