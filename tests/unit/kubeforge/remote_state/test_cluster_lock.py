"""The lock that all administrators share, held by a real shell on a temporary file."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest

from kubeforge.remote_state import lock

_ANA = lock.Holder(who="ana@desk", since="2026-12-20 10:00 UTC", what="up", run="1")
_BEN = lock.Holder(who="ben@ci", since="2026-12-20 10:01 UTC", what="down", run="2")
type AcquireLock = Callable[[lock.Holder], "subprocess.Popen[str]"]


@pytest.fixture
def acquire_lock(tmp_path: Path) -> Iterator[AcquireLock]:
    """Request the lock as a given holder. It expires after one second without a heartbeat."""
    processes = []

    def acquire(holder: lock.Holder) -> subprocess.Popen[str]:
        command = lock.command(str(tmp_path / "lock"), lease=1)
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        processes.append(process)
        assert process.stdin is not None
        process.stdin.write(msgspec.json.encode(holder).decode() + "\n")
        process.stdin.flush()
        return process

    yield acquire
    for process in processes:
        process.kill()
        process.communicate()


def _read_response(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def test_second_lock_request_sees_holder_and_succeeds_after_release(acquire_lock: AcquireLock) -> None:
    ana = acquire_lock(_ANA)
    assert _read_response(ana) == "held"
    reported = msgspec.json.decode(_read_response(acquire_lock(_BEN)), type=lock.Holder)
    assert reported == _ANA
    refusal = reported.locked_error()
    assert (
        refusal.message
        == "ana@desk has been running `kubeforge up` on this cluster since 2026-12-20 10:00 UTC"
    )
    ana.communicate()
    assert _read_response(acquire_lock(_BEN)) == "held"


def test_cluster_lock_expires_without_heartbeat(acquire_lock: AcquireLock) -> None:
    ana = acquire_lock(_ANA)
    assert _read_response(ana) == "held"
    ana.wait(30)  # its input stays open, as over a connection that nobody knows to be dead
    assert _read_response(acquire_lock(_BEN)) == "held"
