"""Reading and rotating container logs."""

import asyncio
import stat
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import log_rotation
from control_plane.node.kubelet.server import logs


def log_line(text: str, tag: str = "F", stamp: str = "2026-01-01T00:00:00.5Z") -> bytes:
    return f"{stamp} stdout {tag} {text}\n".encode()


def append(path: Path, data: bytes) -> None:
    with path.open("ab") as stream:
        stream.write(data)


async def read(path: Path, running: Any = lambda: False, **options: Any) -> bytes:
    return b"".join([chunk async for chunk in logs.read(str(path), logs.LogOptions(**options), running)])


@pytest.mark.parametrize(("tail", "expected"), [(0, b""), (1, b"b\n"), (2, b"a\nb\n")])
async def test_log_tail_returns_no_extra_lines_while_container_writes(
    tmp_path: Path, tail: int, expected: bytes
) -> None:
    path, pending_lines = tmp_path / "0.log", [log_line("c")] * 3
    path.write_bytes(log_line("a") + log_line("b"))

    def write_more() -> bool:
        append(path, pending_lines.pop() if pending_lines else b"")
        return True

    assert await read(path, write_more, tail=tail) == expected


async def test_partial_log_line_does_not_count_towards_tail(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(log_line("a") + log_line("b") + log_line("unfinished")[:-7])
    assert await read(path, tail=1) == b"b\n"
    assert await read(path) == b"a\nb\nunfi"


async def test_long_log_line_gets_one_fixed_width_timestamp(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(
        log_line("x" * 70_000, "P") + log_line("y") + log_line("z", stamp="2026-01-01T00:00:01+00:00")
    )
    assert await read(path, timestamps=True) == (
        b"2026-01-01T00:00:00.500000000Z " + b"x" * 70_000 + b"y\n2026-01-01T00:00:01.000000000Z z\n"
    )


async def test_malformed_log_line_is_skipped(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(log_line("a") + b"this is not a log entry\n" + log_line("b"))
    assert await read(path) == b"a\nb\n"


async def test_log_follow_reads_file_rotated_just_before_container_exit(tmp_path: Path) -> None:
    path = tmp_path / "0.log"
    path.write_bytes(log_line("old"))

    def rotate_and_exit() -> bool:
        if not (tmp_path / "0.log.1").exists():
            path.rename(tmp_path / "0.log.1")
            path.write_bytes(log_line("new"))
        return False

    assert await read(path, rotate_and_exit, follow=True) == b"old\nnew\n"


def test_single_stream_log_request_is_rejected_and_legacy_tail_accepted() -> None:
    assert logs.parse_options({"tail": "3", "stream": "All"}, datetime.now(UTC)).tail == 3
    with pytest.raises(ValueError, match='unable to return the given log stream: "Stderr"'):
        logs.parse_options({"stream": "Stderr"}, datetime.now(UTC))


async def check_rotation(path: Path, max_size: str) -> bool:
    """Runs one round of rotation, and returns whether the runtime was asked to reopen the log."""
    reopened, clock, checked = [], FakeClock(), asyncio.Event()

    async def reopen(container_id: str) -> None:
        reopened.append(container_id)
        path.touch()

    def pods() -> Any:
        container = state.ContainerStatus(
            id="c", name="c", sandbox_id="s", state=state.State.RUNNING, log_path=str(path)
        )
        yield state.PodRuntimeStatus(uid="u", containers=(container,))
        checked.set()

    runtime, cache = SimpleNamespace(reopen_container_log=reopen), SimpleNamespace(all=pods)
    rotation = log_rotation.LogRotation(runtime, cache, clock, max_size=max_size, max_files=4, interval=10)
    task = asyncio.create_task(rotation.run())
    await clock.settle()
    await clock.advance(10)
    if not max_size.startswith("-"):
        await checked.wait()
    task.cancel()
    return bool(reopened)


async def test_deleted_container_log_is_reopened(tmp_path: Path) -> None:
    assert await check_rotation(tmp_path / "0.log", "1Mi")


async def test_negative_container_log_max_size_disables_rotation(tmp_path: Path) -> None:
    (tmp_path / "0.log").write_bytes(log_line("a"))
    assert not await check_rotation(tmp_path / "0.log", "-1")


async def test_log_rotation_removes_stale_files_and_keeps_file_mode(tmp_path: Path) -> None:
    for name in ("0.log", "0.log.10", "0.log.10.gz", "0.log.11", "0.log.11.tmp"):
        (tmp_path / name).write_bytes(log_line("a"))
        (tmp_path / name).chmod(0o640)
    assert await check_rotation(tmp_path / "0.log", "1")
    assert sorted(path.name for path in tmp_path.glob("0.log.1?*") if len(path.name) < 14) == [
        "0.log.10.gz",
        "0.log.11.gz",
    ]
    assert stat.S_IMODE((tmp_path / "0.log.11.gz").stat().st_mode) == 0o640


async def test_docker_log_is_read_through_its_symlink_and_after_truncation(tmp_path: Path) -> None:
    record = b'{"log":"%s\\n","stream":"stdout","time":"2026-01-01T00:00:00.5Z"}\n'
    target, path = tmp_path / "id-json.log", tmp_path / "0.log"
    target.write_bytes(record % b"a longer line")
    path.symlink_to(target)
    chunks = []
    async for chunk in logs.read(str(path), logs.LogOptions(follow=True), lambda: False):
        chunks.append(chunk)
        target.write_bytes(record % b"new")
    assert chunks == [b"a longer line\n", b"new\n"]
    assert not await check_rotation(path, "1")
