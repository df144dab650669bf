"""Running system commands."""

import asyncio
import os

import pytest
import uvloop

from control_plane.component_base import subprocesses


def test_subprocess_stdin_is_regular_file_with_full_content() -> None:
    content = b"x" * 1_000_000
    assert asyncio.run(subprocesses.run("cat", "/dev/stdin", stdin=content)) == content
    assert (
        asyncio.run(subprocesses.run("stat", "-L", "-c", "%F", "/dev/stdin", stdin=b"x")) == b"regular file\n"
    )


def test_command_error_includes_command_and_stderr() -> None:
    with pytest.raises(subprocesses.CommandError, match=r"^cat /nowhere: exit code 1: cat: .*No such file"):
        asyncio.run(subprocesses.run("cat", "/nowhere"))
    with pytest.raises(subprocesses.CommandError, match="exit code 127"):
        asyncio.run(subprocesses.run("/nowhere"))
    with pytest.raises(subprocesses.CommandError, match=r"no response within 0\.05 s"):
        asyncio.run(subprocesses.run("sleep", "10", timeout=0.05))


def test_stdout_and_stderr_can_exceed_pipe_buffer() -> None:
    script = "head -c 300000 /dev/zero >&2; head -c 300000 /dev/zero; head -c 300000 /dev/zero >&2"
    assert uvloop.run(subprocesses.run("sh", "-c", script)) == bytes(300_000)


@pytest.mark.parametrize("words", [("true",), ("sleep", "1000")], ids=["has-ended", "runs"])
def test_cancelled_command_is_killed_and_cancellation_propagates(words: tuple[str, ...]) -> None:
    processes: list[int] = []

    async def work() -> None:
        def cancel(process: int) -> None:
            processes.append(process)
            if words == ("true",):
                os.waitid(os.P_PID, process, os.WEXITED | os.WNOWAIT)
            task.cancel()

        task = asyncio.create_task(subprocesses.run(*words, started=cancel))
        with pytest.raises(asyncio.CancelledError):
            await task

    uvloop.run(work())
    assert not os.path.exists(f"/proc/{processes[0]}")
