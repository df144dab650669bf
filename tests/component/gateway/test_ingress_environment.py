"""The cleanup of ``IngressEnvironment``, whose leftovers would fail unrelated tests."""

import contextlib
import signal
import socket
import subprocess
import threading
from pathlib import Path

import pytest

from tests.component.gateway.ingress_environment import IngressEnvironment
from tests.support.waiting import eventually


@pytest.fixture
def environment(launcher, tmp_path):
    server = launcher()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(server.stop)
        started = cleanup.enter_context(contextlib.closing(IngressEnvironment(server, tmp_path)))
        started.start()
        yield started


def _pause_with_pending_reload(environment):
    """Returns the connection that holds the command. Raises: OSError, while the master starts or reloads."""
    with contextlib.ExitStack() as undo:
        connection = undo.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(10)
        connection.connect(str(environment.directory / "run/master.sock"))
        connection.sendall(b"prompt\n")
        if not connection.recv(100):
            raise ConnectionResetError
        environment.haproxy.send_signal(signal.SIGSTOP)
        undo.callback(environment.haproxy.send_signal, signal.SIGCONT)
        connection.sendall(b"reload\n")
        undo.pop_all()
        return connection


def test_close_stops_haproxy_that_is_about_to_reload(environment):
    """HAProxy's master process forgets a SIGTERM that it receives together with a reload command."""
    master = environment.haproxy
    environment.gateway.terminate()
    environment.gateway.wait(60)
    with eventually(lambda: _pause_with_pending_reload(environment), "HAProxy's master", passing=(OSError,)):
        resume = threading.Timer(1, master.send_signal, (signal.SIGCONT,))
        resume.start()
        environment.close()
        resume.cancel()
    assert master.poll() is not None


def test_close_removes_everything_even_if_one_step_fails(environment, monkeypatch):
    pod = environment.pod("stuck")
    shutdown = pod.shutdown

    def time_out():
        shutdown()
        pod.server_close()
        raise subprocess.TimeoutExpired("pod", 60)

    monkeypatch.setattr(pod, "shutdown", time_out)
    with pytest.raises(subprocess.TimeoutExpired):
        environment.close()
    for process in (environment.haproxy, environment.gateway, environment.manager.process):
        assert process.poll() is not None
    assert not Path("/run/netns", environment.space.name).exists()
