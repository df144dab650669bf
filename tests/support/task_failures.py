"""Runs inside a service, finds its long-lived tasks, and fails each kind once.

The record DIRECTORY/SERVICE outlives the process, so a service that exits on a failure continues with the
next task after its restart. Nothing happens until the test has created that file. It gets these lines:

    failing TASK
    dead TASK: ...    the service keeps running, but these tasks have not come back
    done

Usage: task_failures.py DIRECTORY PROGRAM [ARGUMENT...]. On a machine, a .pth file calls `install`.
"""

import asyncio
import re
import sys
from pathlib import Path

SETTLE_SECONDS, RECOVERY_SECONDS = 2.0, 45.0
_OUR_CODE = re.compile(r"/control_plane/(?!lib/(clock|tasks))")
_SHORT_LIVED = re.compile(r"Task-|request |workqueue-timer |extend-start |pod-(step|wake|operation) ")
"""These are failed too, but nothing has to replace them."""


def _frames(task):
    coroutine = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame
        coroutine = coroutine.cr_await


def _identity(task):
    return f"{re.sub('[0-9]+', '', task.get_name())} {getattr(task.get_coro(), '__qualname__', '')}"


def _kind(task):
    """Tasks that run and wait in the same functions of ours, such as all informers, are of one kind."""
    codes = (frame.f_code for frame in _frames(task))
    names = [code.co_qualname for code in codes if _OUR_CODE.search(code.co_filename)]
    return " in ".join(dict.fromkeys((*names[-1:], *names[1:2], *names[:1])))


def _waiter(task):
    """Returns the future that a task waits for, unless it only waits for a task or a task group."""
    waiter, frames = task._fut_waiter, list(_frames(task))
    is_parent = not frames or frames[-1].f_code.co_name == "__aexit__"
    return waiter if type(waiter) is asyncio.Future and not is_parent and not waiter.done() else None


def _append(record, line):
    with record.open("a") as file:
        file.write(f"{line}\n")


async def _fail_tasks(record):
    while not record.exists():  # noqa: ASYNC110 - another process creates it
        await asyncio.sleep(0.2)
    if "done\n" in record.read_text():
        return
    await asyncio.sleep(SETTLE_SECONDS)
    earlier = asyncio.all_tasks()
    await asyncio.sleep(SETTLE_SECONDS / 2)
    expected = {
        name for name in map(_identity, earlier & asyncio.all_tasks()) if not _SHORT_LIVED.match(name)
    }
    loop = asyncio.get_running_loop()
    while True:
        tried = set(record.read_text().splitlines())
        candidates = {
            kind: waiter
            for task in asyncio.all_tasks()
            if (kind := _kind(task)) and f"failing {kind}" not in tried and (waiter := _waiter(task))
        }
        if not candidates:
            break
        kind = min(candidates)
        _append(record, f"failing {kind}")
        candidates[kind].set_exception(RuntimeError("injected by a test"))
        deadline = loop.time() + RECOVERY_SECONDS
        await asyncio.sleep(0.2)
        while missing := expected - set(map(_identity, asyncio.all_tasks())):
            if loop.time() > deadline:
                _append(record, f"dead {kind}: {', '.join(sorted(missing))}")
                expected -= missing
            await asyncio.sleep(0.1)
    _append(record, "done")


def install(directory, service=""):
    from control_plane.component_base import app
    from control_plane.lib import tasks

    serve_with_signal_handlers = app._serve_with_signal_handlers

    async def serve_beside_failures(serve):
        record = Path(directory, service or Path(sys.argv[0]).name)
        failures = asyncio.create_task(_fail_tasks(record))
        try:
            await serve_with_signal_handlers(serve)
        finally:
            failures.cancel()

    app._serve_with_signal_handlers = serve_beside_failures
    tasks._FIRST_PAUSE = tasks._MAX_PAUSE = 0.02


def read(record):
    """Returns the kinds of tasks that were failed, those that left tasks dead, and whether it is done."""
    lines = record.splitlines()
    failed = [line.removeprefix("failing ") for line in lines if line.startswith("failing ")]
    return failed, [line for line in lines if line.startswith("dead ")], "done" in lines


if __name__ == "__main__":
    from control_plane import programs

    directory, program = sys.argv[1:3]
    del sys.argv[1:3]
    install(directory, program)
    getattr(programs, program.replace("-", "_"))()
