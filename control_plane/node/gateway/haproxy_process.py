"""Controls the running HAProxy: installs files, reloads it and sends Runtime API commands.

The symlink ``current`` points to the active files, from which HAProxy also starts on its own. HAProxy reports
its generation in ``description``, so no state is kept here.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import signal
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path

from control_plane.component_base import subprocesses
from control_plane.lib.clock import Clock
from control_plane.lib.files import safe_remove
from control_plane.lib.gateway import limits
from control_plane.node.gateway.haproxy_config import CONFIG, Files

log = logging.getLogger(__name__)

_INVALID_CONFIG_CODES = (1, -signal.SIGSEGV, -signal.SIGABRT)
"""HAProxy's exit code for a configuration that it rejects, or crashes on."""
_RESPONSE_TIMEOUT = 10.0
_CHECK_TIMEOUT = 120.0
"""Seconds to validate the largest configuration that the budgets allow, on a busy node."""
_RELOAD_TIMEOUT = 20.0
"""Seconds for a new process to read its files and take over the ports."""
_COMMANDS_PER_BATCH = 50
"""Commands in one message, which has to fit into HAProxy's buffer."""


class HAProxyError(Exception):
    """HAProxy did not respond, or returned an error."""


class ConfigRejected(HAProxyError):
    """HAProxy rejected the configuration."""


class Process:
    """An HAProxy instance with its configuration directory and its admin and master sockets."""

    def __init__(self, directory: Path, admin: Path, master: Path, clock: Clock) -> None:
        self._directory = directory
        self._current_directory = directory / "current"
        self._admin_socket = admin
        self._master_socket = master
        self._clock = clock
        self._files_verified = False

    def read_installed_file(self, name: str) -> bytes | None:
        """Returns the contents of an active file, or None if it does not exist."""
        path = self._current_directory / name
        return path.read_bytes() if path.exists() else None

    async def install_config(self, files: Files) -> None:
        """Validates the files and activates them for the next start or reload.

        Raises: ConfigRejected, CommandError, OSError.
        """
        target = self._directory / files.generation
        if self._current_directory.exists() and self._current_directory.resolve() == target:
            # The files are not synced, so after a start any of them may have been emptied by a power cut.
            for name in (CONFIG,) if self._files_verified else files.contents:
                if self.read_installed_file(name) != files.contents[name]:
                    _write_private_file(target / name, files.contents[name])
            self._files_verified = True
            return
        if problem := await self._write_and_validate(files, target):
            raise ConfigRejected(f"HAProxy rejects its configuration: {problem}")
        link = self._directory / ".current"
        link.unlink(missing_ok=True)
        link.symlink_to(target.name)
        os.replace(link, self._current_directory)
        for entry in self._directory.iterdir():
            if entry.is_dir() and not entry.is_symlink() and entry != target:
                await asyncio.to_thread(safe_remove.remove_tree, entry)

    async def validation_error(self, files: Files) -> str:
        """Returns HAProxy's validation error for the files, or an empty string.

        Raises: CommandError, OSError.
        """
        target = self._directory / "tried"
        try:
            return await self._write_and_validate(files, target)
        finally:
            safe_remove.remove_tree(target)

    async def _write_and_validate(self, files: Files, target: Path) -> str:
        """Writes the files to ``target`` and returns HAProxy's validation error, if any."""
        await asyncio.to_thread(_write_directory, target, files)
        try:
            # HAProxy resolves backend certificate paths against its working directory.
            await subprocesses.run(
                "haproxy", "-C", str(target), "-c", "-f", str(target / CONFIG), timeout=_CHECK_TIMEOUT
            )
        except subprocesses.CommandError as error:
            if error.code not in _INVALID_CONFIG_CODES:
                raise
            alerts = [line for line in error.stderr.splitlines() if line.startswith("[ALERT]")]
            first_alert = (alerts or [error.stderr])[0]
            message = first_alert.partition(" : ")[2] or first_alert or f"exit code {error.code}"
            return message.replace(f"{target}/", "")
        return ""

    async def running_config_id(self) -> str:
        """Returns the generation of the running configuration.

        Raises: HAProxyError.
        """
        for line in (await _send_command(self._admin_socket, "show info")).splitlines():
            name, _, value = line.partition(": ")
            if name == "description":
                return value.strip()
        return ""

    async def reload(self, generation: str) -> None:
        """Reloads and waits for the new process. The old one keeps its connections until they close.

        Raises: HAProxyError.
        """
        await _send_command(self._master_socket, "reload")
        deadline = self._clock.monotonic() + _RELOAD_TIMEOUT
        while self._clock.monotonic() < deadline:
            try:
                if await self.running_config_id() == generation:
                    return
            except HAProxyError as error:
                log.debug("between two processes: %s", error)
            await self._clock.sleep(0.05)
        raise HAProxyError("HAProxy kept its old configuration; see its log for the reason")

    async def stop_surplus_processes(self) -> None:
        """Stops old processes beyond the limit.

        ``mworker-max-reloads`` would also close long connections while there are only a few processes.

        Raises: HAProxyError, OSError.
        """
        listing = (await self._list_processes()).partition("# old workers")[2]
        reloads = dict(re.findall(r"^(\d+) +worker +(?:\[was: \d+\] +)?(\d+)", listing, re.MULTILINE))
        if len(reloads) <= limits.OLD_PROCESSES:
            return
        # The process that was just replaced is still finishing ordinary requests.
        _, *pids = sorted(reloads, key=lambda pid: int(reloads[pid]))
        requests = {}
        for pid in pids:
            streams = await _send_command(self._master_socket, f"@!{pid} show sess")
            if " be=" in streams:  # Otherwise it has exited, because the command itself is listed too.
                requests[pid] = Counter(re.findall(r" be=([a-z0-9-]+)_", streams))
        for pid in surplus_processes(requests, limits.OLD_PROCESSES - 1):
            log.warning(
                "too many old HAProxy processes: stopping %s, with connections to the namespaces %s",
                pid,
                dict(requests[pid].most_common(10)),
            )
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGTERM)

    async def _list_processes(self) -> str:
        """The master is unavailable for a moment after a reload. Raises: HAProxyError."""
        deadline = self._clock.monotonic() + _RELOAD_TIMEOUT
        while self._clock.monotonic() < deadline:
            try:
                if "# workers" in (listing := await _send_command(self._master_socket, "show proc")):
                    return listing
            except HAProxyError as error:
                log.debug("the master is restarting: %s", error)
            await self._clock.sleep(0.05)
        raise HAProxyError("HAProxy's master does not list its processes; see its log for the reason")

    async def send_commands(self, commands: Sequence[str]) -> None:
        """Sends Runtime API commands in batches.

        Raises: HAProxyError.
        """
        for start in range(0, len(commands), _COMMANDS_PER_BATCH):
            response = await _send_command(
                self._admin_socket, ";".join(commands[start : start + _COMMANDS_PER_BATCH])
            )
            if "No such" in response:
                raise HAProxyError(f"HAProxy rejects a command: {response.strip()}")


def surplus_processes(requests: Mapping[str, Counter[str]], limit: int) -> list[str]:
    """Returns the processes to stop so that ``limit`` remain, given their open requests by namespace.

    Each namespace has the same weight, which is spread over its requests. One that keeps many processes
    alive therefore loses its own connections first, however many it opens.
    """
    totals = sum(requests.values(), Counter[str]())

    def weight(pid: str) -> float:
        return sum(count / totals[namespace] for namespace, count in requests[pid].items())

    return sorted(requests, key=weight, reverse=True)[limit:]


async def installed_version() -> tuple[int, int]:
    """Returns the major and minor version of the installed HAProxy. Raises: CommandError, OSError."""
    match = re.search(rb"version (\d+)\.(\d+)", await subprocesses.run("haproxy", "-v"))
    return (int(match[1]), int(match[2])) if match else (0, 0)


def _write_directory(target: Path, files: Files) -> None:
    safe_remove.remove_tree(target)
    target.mkdir(mode=0o700)
    for name, content in files.contents.items():
        _write_private_file(target / name, content)


def _write_private_file(path: Path, content: bytes) -> None:
    """Atomically writes a file that only this user can read, because it may hold a key."""
    partial_path = path.with_name(f".{path.name}")
    with open(os.open(partial_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(content)
    os.replace(partial_path, path)


async def _send_command(socket: Path, text: str) -> str:
    """Sends a command to an HAProxy socket and returns the response.

    Raises: HAProxyError.
    """
    try:
        async with asyncio.timeout(_RESPONSE_TIMEOUT):
            reader, writer = await asyncio.open_unix_connection(str(socket))
            try:
                writer.write(f"{text}\n".encode())
                # Otherwise the master waits for more commands.
                writer.write_eof()
                return (await reader.read()).decode(errors="replace")
            finally:
                writer.close()
    except (OSError, TimeoutError) as error:
        raise HAProxyError(f"HAProxy does not respond: {str(error) or 'timed out'}") from error
