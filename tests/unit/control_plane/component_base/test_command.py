"""Running system commands."""

from __future__ import annotations

import asyncio
import os

import pytest
import uvloop

from control_plane.component_base import subprocesses


def test_input_is_a_file_that_can_be_opened_by_name_and_is_as_long_as_given() -> None:
    content = b"x" * 1_000_000
    assert asyncio.run(subprocesses.run("cat", "/dev/stdin", stdin=content)) == content
    assert (
        asyncio.run(subprocesses.run("stat", "-L", "-c", "%F", "/dev/stdin", stdin=b"x")) == b"regular file\n"
    )


def test_failure_tells_the_command_and_what_it_said() -> None:
    with pytest.raises(subprocesses.CommandError, match=r"^cat /nowhere: exit code 1: cat: .*No such file"):
        asyncio.run(subprocesses.run("cat", "/nowhere"))
    with pytest.raises(subprocesses.CommandError, match="exit code 127"):
        asyncio.run(subprocesses.run("/nowhere"))
    with pytest.raises(subprocesses.CommandError, match=r"no response within 0\.05 s"):
        asyncio.run(subprocesses.run("sleep", "10", timeout=0.05))


def test_both_outputs_may_be_longer_than_a_pipe_holds() -> None:
    script = "head -c 300000 /dev/zero >&2; head -c 300000 /dev/zero; head -c 300000 /dev/zero >&2"
    assert uvloop.run(subprocesses.run("sh", "-c", script)) == bytes(300_000)


@pytest.mark.parametrize("words", [("true",), ("sleep", "1000")], ids=["has-ended", "runs"])
def test_a_cancelled_command_is_gone_and_the_cancellation_goes_on(words: tuple[str, ...]) -> None:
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
