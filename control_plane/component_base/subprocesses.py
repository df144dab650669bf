"""Running a system command (nft, ip, conntrack) without blocking the loop.

It is started by `subprocess`, which lends the child this process's memory until the program is loaded. The
event loop's own way copies the tables of all that memory first, which costs more than most commands do.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager


class CommandError(Exception):
    """A command ended with an error; ``stderr`` is what it said."""

    def __init__(self, command: Sequence[str], code: int, stderr: str) -> None:
        super().__init__(f"{' '.join(command)}: exit code {code}: {stderr.strip()}")
        self.code = code
        self.stderr = stderr


@contextmanager
def _input(content: bytes | None) -> Iterator[int]:
    """A descriptor to read ``content`` from: a file in memory, which nobody has to feed."""
    if content is None:
        yield subprocess.DEVNULL
        return
    with open(os.memfd_create("stdin"), "w+b") as file:
        file.write(content)
        file.seek(0)
        yield file.fileno()


async def run(
    *command: str,
    stdin: bytes | None = None,
    timeout: float = 30.0,
    started: Callable[[int], None] | None = None,
    environment: Mapping[str, str] | None = None,
) -> bytes:
    """Standard output. ``started`` is told the process's id; ``environment`` is this process's where None.

    Raises:
        CommandError: another exit code than 0, the command is missing, or it did not end in time.
    """
    try:
        with _input(stdin) as source:
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, stdin=source, stdout=pipe, stderr=pipe, env=environment)  # noqa: ASYNC220
    except OSError as error:
        raise CommandError(command, 127, str(error)) from error
    assert process.stdout is not None and process.stderr is not None
    with process.stdout, process.stderr:
        try:
            if started is not None:
                started(process.pid)
            async with asyncio.timeout(timeout):
                out, err = await _read(process.stdout.fileno(), process.stderr.fileno())
                await _ended(process)
        except TimeoutError:
            raise CommandError(command, -1, f"no response within {timeout:g} s") from None
        finally:
            process.kill()
            await _ended(process)
    if process.returncode:
        raise CommandError(command, process.returncode, err.decode(errors="replace"))
    return out


async def _read(*pipes: int) -> list[bytes]:
    """Each to its end."""
    parts: dict[int, list[bytes]] = {pipe: [] for pipe in pipes}
    left = set(pipes)
    while left:
        pipe = await _readable(*left)
        parts[pipe].append(os.read(pipe, 1 << 16))
        if not parts[pipe][-1]:
            left.remove(pipe)
    return [b"".join(one) for one in parts.values()]


async def _ended(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        descriptor = os.pidfd_open(process.pid)
        try:
            await _readable(descriptor)
        finally:
            os.close(descriptor)
        process.wait()


async def _readable(*descriptors: int) -> int:
    """The first that can be read from."""
    loop = asyncio.get_running_loop()
    first: asyncio.Future[int] = loop.create_future()

    def tell(descriptor: int) -> None:
        if not first.done():
            first.set_result(descriptor)

    for descriptor in descriptors:
        loop.add_reader(descriptor, tell, descriptor)
    try:
        return await first
    finally:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
