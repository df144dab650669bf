"""The running HAProxy: its files, its reloads, the commands that it takes while it runs.

``current`` leads to the folder with the files in force, from which HAProxy starts by itself too. It tells by
its ``description`` which of them it runs with, so that nothing has to be remembered here.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
from collections.abc import Sequence
from pathlib import Path

from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.files import safe_remove
from control_plane.node.gateway.haproxy_config import CONFIG, Files

log = logging.getLogger(__name__)

_FAULTY = (1, -signal.SIGSEGV, -signal.SIGABRT)
"""HAProxy's exit code for a configuration that it rejects, or crashes on."""
_ANSWER = 10.0
_TAKEN_UP = 20.0
"""Seconds for a new process to read its files and take over the ports."""
_BATCH = 50
"""Commands in one message, which has to fit into HAProxy's buffer."""


class HAProxyError(Exception):
    """It does not answer, or not as it should."""


class Refused(HAProxyError):
    """It does not take these files."""


class Process:
    """``folder``: for the files; ``admin`` and ``master``: HAProxy's sockets."""

    def __init__(self, folder: Path, admin: Path, master: Path, clock: Clock) -> None:
        self._folder = folder
        self._current = folder / "current"
        self._admin = admin
        self._master = master
        self._clock = clock
        self._verified = False

    def installed(self, name: str) -> bytes | None:
        """A file in force."""
        path = self._current / name
        return path.read_bytes() if path.exists() else None

    async def install(self, files: Files) -> None:
        """Puts the files in force for whoever starts next, once HAProxy finds no fault with them.

        Raises: Refused, CommandError, OSError.
        """
        target = self._folder / files.generation
        if self._current.exists() and self._current.resolve() == target:
            # The files are not synced, so after a start any of them may have been emptied by a power cut.
            for name in (CONFIG,) if self._verified else files.contents:
                if self.installed(name) != files.contents[name]:
                    _write(target / name, files.contents[name])
            self._verified = True
            return
        if problem := await self._written(files, target):
            raise Refused(f"HAProxy rejects its configuration: {problem}")
        link = self._folder / ".current"
        link.unlink(missing_ok=True)
        link.symlink_to(target.name)
        os.replace(link, self._current)
        for other in self._folder.iterdir():
            if other.is_dir() and not other.is_symlink() and other != target:
                safe_remove.remove_tree(other)

    async def fault(self, files: Files) -> str:
        """What HAProxy would find wrong with them, "" for nothing. Raises: CommandError, OSError."""
        target = self._folder / "tried"
        try:
            return await self._written(files, target)
        finally:
            safe_remove.remove_tree(target)

    async def _written(self, files: Files, target: Path) -> str:
        """What HAProxy finds wrong with files that are now there."""
        safe_remove.remove_tree(target)
        target.mkdir(mode=0o700)
        for name, content in files.contents.items():
            _write(target / name, content)
        try:
            # Certificates for pods are looked for where it runs, not beside the configuration.
            await subprocesses.run("haproxy", "-C", str(target), "-c", "-f", str(target / CONFIG))
        except subprocesses.CommandError as error:
            if error.code not in _FAULTY:
                raise
            alerts = [line for line in error.stderr.splitlines() if line.startswith("[ALERT]")]
            first = (alerts or [error.stderr])[0]
            message = first.partition(" : ")[2] or first or f"exit code {error.code}"
            return message.replace(f"{target}/", "")
        return ""

    async def generation(self) -> str:
        """Of the files that it runs with. Raises: HAProxyError."""
        for line in (await _ask(self._admin, "show info")).splitlines():
            name, _, value = line.partition(": ")
            if name == "description":
                return value.strip()
        return ""

    async def reload(self, generation: str) -> None:
        """Returns when a new process has taken over; connections stay with the old one until they end.

        Raises: HAProxyError.
        """
        await _ask(self._master, "reload")
        deadline = self._clock.monotonic() + _TAKEN_UP
        while self._clock.monotonic() < deadline:
            try:
                if await self.generation() == generation:
                    return
            except HAProxyError as error:
                log.debug("between two processes: %s", error)
            await self._clock.sleep(0.05)
        raise HAProxyError("HAProxy kept its old configuration; see its log for the reason")

    async def tell(self, commands: Sequence[str]) -> None:
        """Raises: HAProxyError."""
        for start in range(0, len(commands), _BATCH):
            answer = await _ask(self._admin, ";".join(commands[start : start + _BATCH]))
            if "No such" in answer:
                raise HAProxyError(f"HAProxy rejects a command: {answer.strip()}")


def _write(path: Path, content: bytes) -> None:
    """Whole or not at all, and for this user alone: there are keys among them."""
    partial = path.with_name(f".{path.name}")
    with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    os.replace(partial, path)


async def _ask(socket: Path, text: str) -> str:
    """Raises: HAProxyError."""
    try:
        async with asyncio.timeout(_ANSWER):
            reader, writer = await asyncio.open_unix_connection(str(socket))
            try:
                writer.write(f"{text}\n".encode())
                # The master waits for more otherwise.
                writer.write_eof()
                return (await reader.read()).decode(errors="replace")
            finally:
                writer.close()
    except (OSError, TimeoutError) as error:
        raise HAProxyError(f"HAProxy does not respond: {str(error) or 'timed out'}") from error
