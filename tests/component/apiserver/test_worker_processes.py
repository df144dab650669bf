"""Several worker processes start, report their health and stop as one service."""

import os
import select
import signal
import socket
import struct
from pathlib import Path

import pytest

from control_plane.lib import linux_descriptors
from tests.component.apiserver.apiextensions.etcd_flags import etcd_flags


def child_worker_pid(server) -> int:
    for process in Path("/proc").glob("[0-9]*/stat"):
        try:
            if int(process.read_text().rpartition(")")[2].split()[1]) == server.process.pid:
                return int(process.parent.name)
        except OSError:  # The process has exited.
            continue
    raise AssertionError("the server has no child process")


def test_worker_processes_start_and_stop_as_one_systemd_service(launch, etcd, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + systemd.getsockname()[1:].decode())
        server = launch(workers="2", shutdown_delay_duration="500ms", **etcd_flags(etcd))
        message, credentials, _, _ = systemd.recvmsg(100, 100)
    # systemd ignores notifications from all but the main process.
    assert (message, struct.unpack("3i", credentials[0][2])[0]) == (b"READY=1", server.process.pid)
    for _ in range(10):
        assert b"poststarthook/rbac/bootstrap-roles" in server.admin.get("/readyz?verbose").body
    second = launch(wait=False, workers="2", secure_port=str(server.port), **etcd_flags(etcd))
    assert second.process.wait(60) == 1
    assert "Address already in use" in second.log
    # It sends SIGTERM to every process of the service.
    os.kill(child_worker_pid(server), signal.SIGTERM)
    assert server.stop() == 0
    assert server.log.count("all requests have finished") == 2


@pytest.mark.parametrize("victim", ["first", "other"])
def test_killing_one_worker_stops_all_workers(victim, launch, etcd):
    server = launch(workers="2", **etcd_flags(etcd))
    worker_pid = child_worker_pid(server)
    with open(linux_descriptors.open_process(worker_pid), "rb", buffering=0) as exited:
        os.kill(worker_pid if victim == "other" else server.process.pid, signal.SIGKILL)
        assert select.select([exited], [], [], 60)[0]
    assert server.process.wait(60) != 0
    assert victim == "first" or f"worker process {worker_pid} was killed by signal 9" in server.log


def test_config_error_is_logged_once_with_multiple_worker_processes(launch, etcd):
    server = launch(wait=False, workers="3", tls_cert_file="/none.crt", **etcd_flags(etcd))
    assert server.process.wait(60) == 1
    assert server.log.count("cannot read /none.crt") == 1


def test_unresponsive_apiserver_worker_process_is_killed(launch, etcd):
    periods = {"control_plane.apiserver.server.workers.MISSED_HEARTBEATS": 10}
    server = launch(workers="2", periods=periods, **etcd_flags(etcd))
    worker_pid = child_worker_pid(server)
    os.kill(worker_pid, signal.SIGSTOP)
    assert server.process.wait(180) != 0
    assert f"worker process {worker_pid} has not responded" in server.log


def test_the_event_loop_notifies_the_systemd_watchdog(launch, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + systemd.getsockname()[1:].decode())
        monkeypatch.setenv("WATCHDOG_USEC", "4000000")
        launch(wait=False)
        while systemd.recv(100) != b"READY=1":
            pass
        assert [systemd.recv(100), systemd.recv(100)] == [b"WATCHDOG=1"] * 2
