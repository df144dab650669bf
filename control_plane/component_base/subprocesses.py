"""Runs system commands such as nft, ip and conntrack without blocking the event loop.

It uses `subprocess`, which calls vfork. The event loop's fork copies all page tables, which costs more than
most commands.
"""

import asyncio
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from control_plane.lib import linux_descriptors


class CommandError(Exception):
    """A command failed with this exit code and standard error."""

    def __init__(self, command: Sequence[str], code: int, stderr: str) -> None:
        super().__init__(f"{' '.join(command)}: exit code {code}: {stderr.strip()}")
        self.code = code
        self.stderr = stderr


@contextmanager
def _stdin_file(content: bytes | None) -> Iterator[int]:
    """Yields an in-memory file with ``content``, which unlike a pipe needs no writer."""
    if content is None:
        yield subprocess.DEVNULL
        return
    with open(linux_descriptors.open_memory("stdin"), "w+b") as file:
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
    """Runs a command and returns its standard output.

    ``started`` is called with the PID. ``environment`` defaults to this process's.

    Raises: CommandError if the command fails, is missing or times out.
    """
    try:
        with _stdin_file(stdin) as source:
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
                stdout, err = await _read_pipes(process.stdout.fileno(), process.stderr.fileno())
                await _wait_for_exit(process)
        except TimeoutError:
            raise CommandError(command, -1, f"no response within {timeout:g} s") from None
        finally:
            process.kill()
            await _wait_for_exit(process)
    if process.returncode:
        raise CommandError(command, process.returncode, err.decode(errors="replace"))
    return stdout


async def _read_pipes(*pipes: int) -> list[bytes]:
    """Reads all pipes to EOF."""
    parts: dict[int, list[bytes]] = {pipe: [] for pipe in pipes}
    open_pipes = set(pipes)
    while open_pipes:
        pipe = await _wait_readable(*open_pipes)
        parts[pipe].append(os.read(pipe, 1 << 16))
        if not parts[pipe][-1]:
            open_pipes.remove(pipe)
    return [b"".join(chunks) for chunks in parts.values()]


async def _wait_for_exit(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        descriptor = linux_descriptors.open_process(process.pid)
        try:
            await _wait_readable(descriptor)
        finally:
            os.close(descriptor)
        process.wait()


async def _wait_readable(*descriptors: int) -> int:
    """Waits for a descriptor to become readable and returns it."""
    loop = asyncio.get_running_loop()
    readable_future: asyncio.Future[int] = loop.create_future()

    def on_readable(descriptor: int) -> None:
        if not readable_future.done():
            readable_future.set_result(descriptor)

    for descriptor in descriptors:
        loop.add_reader(descriptor, on_readable, descriptor)
    try:
        return await readable_future
    finally:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
