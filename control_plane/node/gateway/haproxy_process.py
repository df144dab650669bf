"""Controls the running HAProxy: installs files, reloads it and sends Runtime API commands.

The symlink ``current`` points to the active files, from which HAProxy also starts on its own. HAProxy reports
its generation in ``description``, so nothing has to survive a restart of the gateway.
"""

import asyncio
import contextlib
import logging
import math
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
from control_plane.node.gateway import haproxy_memory
from control_plane.node.gateway.haproxy_config import CONFIG, Files

log = logging.getLogger(__name__)

_INVALID_CONFIG_CODES = (1, -signal.SIGSEGV, -signal.SIGABRT)
"""HAProxy's exit code for a configuration that it rejects, or crashes on."""
_RESPONSE_TIMEOUT = 10.0
_CHECK_TIMEOUT = 120.0
"""Seconds to validate the largest configuration that the budgets allow, on a busy node."""
_RELOAD_TIMEOUT = 20.0
"""Seconds for a new process to read its files and take over the ports."""
_DRAIN_SECONDS = 5.0
"""A replaced process gets this long to finish ordinary requests before any is stopped for lack of memory."""
_COMMANDS_PER_BATCH = 50
"""Commands in one message, which has to fit into HAProxy's buffer."""


class HAProxyError(Exception):
    """HAProxy did not respond, or returned an error."""


class ConfigRejected(HAProxyError):
    """HAProxy rejected the configuration."""


class NotEnoughMemory(HAProxyError):
    """A new configuration does not fit into the memory limit of ``unit``. No single object is to blame."""

    def __init__(self, unit: str, need: str) -> None:
        super().__init__(
            f"the new configuration does not fit into the memory limit of the unit {unit}: {need}. "
            "Delete Ingresses or routes, give this node more memory, or raise the unit's MemoryMax"
        )
        self.unit, self.need = unit, need


class ConfigTooLarge(NotEnoughMemory):
    """It would not fit even without any traffic, so waiting does not help."""


class Process:
    """An HAProxy instance with its configuration directory and its admin and master sockets."""

    def __init__(self, directory: Path, admin: Path, master: Path, clock: Clock) -> None:
        self._directory = directory
        self._current_directory = directory / "current"
        self._admin_socket = admin
        self._master_socket = master
        self._clock = clock
        self._files_verified = False
        self._validated_generation = ""
        """The generation whose directory is written and valid."""
        self._validation_bytes = 0
        """The memory that HAProxy has used to validate it."""
        self._starting_generation = ""
        """An inactive generation that a starting HAProxy may still be reading."""
        self._master_pid = ""
        self._reloaded_at = float("-inf")

    def read_installed_file(self, name: str) -> bytes | None:
        """Returns the contents of an active file, or None if it does not exist."""
        path = self._current_directory / name
        return path.read_bytes() if path.exists() else None

    def installed_config_id(self) -> str:
        """Returns the generation of the active files, or an empty string."""
        return self._current_directory.resolve().name if self._current_directory.exists() else ""

    def replace_installed_config(self, config: bytes) -> None:
        """Replaces the active configuration by one with other servers. Raises: OSError."""
        _write_private_file(self._current_directory / CONFIG, config)

    async def install_config(self, files: Files, *, may_be_starting: bool = False) -> None:
        """Validates the files and activates them for the next start or reload.

        With ``may_be_starting``, the replaced files stay until ``remove_start_files`` or the next change.

        Raises: ConfigRejected, ConfigTooLarge, CommandError, OSError.
        """
        target = self._directory / files.generation
        if self.installed_config_id() == files.generation:
            # The files are not synced, so after a start any of them may have been emptied by a power cut.
            for name in (CONFIG,) if self._files_verified else files.contents:
                if self.read_installed_file(name) != files.contents[name]:
                    _write_private_file(target / name, files.contents[name])
            self._files_verified = True
            return
        await self._validate(files)
        _write_private_file(target / CONFIG, files.contents[CONFIG])  # Its servers may have changed since.
        self._starting_generation = self.installed_config_id() if may_be_starting else ""
        link = self._directory / ".current"
        link.unlink(missing_ok=True)
        link.symlink_to(target.name)
        os.replace(link, self._current_directory)
        await self._remove_inactive_files()

    async def remove_start_files(self) -> None:
        """Removes the files that were kept for HAProxy's start, once it serves the active ones."""
        if self._starting_generation:
            self._starting_generation = ""
            await self._remove_inactive_files()

    async def _remove_inactive_files(self) -> None:
        needed = self.installed_config_id(), self._starting_generation
        for entry in self._directory.iterdir():
            if entry.is_dir() and not entry.is_symlink() and entry.name not in needed:
                await asyncio.to_thread(safe_remove.remove_tree, entry)

    async def _validate(self, files: Files) -> None:
        """Writes and validates the files without activating them, unless that is already done.

        Raises: ConfigRejected, ConfigTooLarge, CommandError, OSError.
        """
        if self._validated_generation == files.generation:
            return
        self._validated_generation, target = "", self._directory / files.generation
        await self._remove_inactive_files()
        if self.installed_config_id() == files.generation:
            await self.install_config(files)
        else:
            await asyncio.to_thread(_write_directory, target, files)
        problem, self._validation_bytes = await self._run_validation(target)
        if problem:
            raise ConfigRejected(f"HAProxy rejects its configuration: {problem}")
        self._validated_generation = files.generation

    async def validation_error(self, files: Files) -> str:
        """Returns HAProxy's validation error for the files, or an empty string.

        Raises: CommandError, OSError.
        """
        try:
            return (await self._try_files(files))[0]
        except ConfigTooLarge:
            return ""

    async def measure_usage(self, files: Files) -> float:
        """Returns the memory that the files need, divided by the most that they can have; 0 if invalid.

        Raises: CommandError, OSError.
        """
        try:
            return (await self._try_files(files))[1] / self._capacity()[0]
        except ConfigTooLarge:
            return math.inf

    def current_usage(self) -> float:
        """As ``measure_usage``, for the files that were last validated for a reload."""
        return self._validation_bytes / self._capacity()[0]

    def _capacity(self) -> tuple[int, str]:
        """Returns the most bytes that HAProxy can use for a configuration, and the unit that limits them."""
        capacities = [(haproxy_memory.available_for_check(), "gateway")]
        if memory := haproxy_memory.unit_memory(self._master_pid):
            capacities.append((memory.largest_process, "gateway-haproxy"))
        size, unit = min(capacities)
        return max(size, 1), unit

    async def _try_files(self, files: Files) -> tuple[str, int]:
        target = self._directory / "tried"
        try:
            await asyncio.to_thread(_write_directory, target, files)
            return await self._run_validation(target)
        finally:
            # After a cancellation the thread may still be writing. The next validation removes the rest.
            with contextlib.suppress(OSError):
                safe_remove.remove_tree(target)

    async def _run_validation(self, target: Path) -> tuple[str, int]:
        """Returns HAProxy's error for the files in ``target``, if any, and the memory that it has used."""
        available, unit = self._capacity()
        # HAProxy resolves backend certificate paths against its working directory.
        command = "haproxy", "-C", str(target), "-c", "-f", str(target / CONFIG)
        try:
            return "", await haproxy_memory.run_within(available, command, _CHECK_TIMEOUT)
        except subprocesses.CommandError as error:
            if error.code == -signal.SIGKILL:
                raise ConfigTooLarge(unit, f"it needs more than {available >> 20} MiB") from error
            if error.code not in _INVALID_CONFIG_CODES:
                raise
            alerts = [line for line in error.stderr.splitlines() if line.startswith("[ALERT]")]
            first_alert = (alerts or [error.stderr])[0]
            message = first_alert.partition(" : ")[2] or first_alert or f"exit code {error.code}"
            return message.replace(f"{target}/", ""), 0

    async def prepare_reload(self, files: Files) -> bool:
        """Validates the files, and stops old processes until a new one fits. Returns False if it has to wait.

        Raises: ConfigRejected, ConfigTooLarge; NotEnoughMemory if the serving process leaves too little;
        HAProxyError, CommandError, OSError.
        """
        await self._list_old_processes()  # The master's cgroup limits the validation too.
        await self._validate(files)
        needed = haproxy_memory.needed_for_reload(self._validation_bytes)
        memory = haproxy_memory.unit_memory(self._master_pid)
        # The files may have been validated before HAProxy started, when its limit was unknown.
        if memory is not None and self._validation_bytes > (largest := max(memory.largest_process, 1)):
            raise ConfigTooLarge("gateway-haproxy", f"it needs more than {largest >> 20} MiB")
        if memory is None or needed <= memory.available:
            return True
        if self._clock.monotonic() < self._reloaded_at + _DRAIN_SECONDS:
            return False
        sizes = {pid: haproxy_memory.private_bytes(pid) for pid in await self._list_old_processes()}
        if needed > (available := memory.limit - memory.used + sum(sizes.values())):
            raise NotEnoughMemory(
                "gateway-haproxy",
                f"a new process needs {needed >> 20} MiB, and the serving one with its connections leaves "
                f"{max(available, 0) >> 20} of {memory.limit >> 20} MiB",
            )
        if not sizes:  # Only a reload frees the heap that the serving process has kept after heavy traffic.
            return True
        requests, missing = await self._open_requests(list(sizes)), needed - memory.available
        for pid in reversed(surplus_processes(requests, 0)):
            if missing > 0:
                _stop_old_process(pid, requests[pid], "not enough memory for a new HAProxy process")
                missing -= sizes[pid]
        return False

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
                    self._reloaded_at = self._clock.monotonic()
                    return
            except HAProxyError as error:
                log.debug("between two processes: %s", error)
            await self._clock.sleep(0.05)
        raise HAProxyError("HAProxy kept its old configuration; see its log for the reason")

    async def stop_surplus_processes(self) -> None:
        """Stops old processes beyond the limit, and keeps the others from endangering the serving one.

        ``mworker-max-reloads`` would also close long connections while there are only a few processes.

        Raises: HAProxyError, OSError.
        """
        pids = await self._list_old_processes()
        for pid in pids:
            haproxy_memory.expose_to_oom_killer(pid)
        if len(pids) <= limits.OLD_PROCESSES:
            return
        # The process that was just replaced is still finishing ordinary requests.
        requests = await self._open_requests(pids[1:])
        for pid in surplus_processes(requests, limits.OLD_PROCESSES - 1):
            _stop_old_process(pid, requests[pid], "too many old HAProxy processes")

    async def _open_requests(self, pids: Sequence[str]) -> dict[str, Counter[str]]:
        """Counts each process's requests by namespace. Raises: HAProxyError."""
        requests = {}
        for pid in pids:
            streams = await _send_command(self._master_socket, f"@!{pid} show sess")
            if " be=" in streams:  # Otherwise it has exited, because the command itself is listed too.
                requests[pid] = Counter(re.findall(r" be=([a-z0-9-]+)_", streams))
        return requests

    async def _list_old_processes(self) -> list[str]:
        """Returns their PIDs with the newest first, and notes the master's.

        The master is unavailable for a moment after a reload. Raises: HAProxyError.
        """
        deadline = self._clock.monotonic() + _RELOAD_TIMEOUT
        while self._clock.monotonic() < deadline:
            try:
                if "# workers" in (listing := await _send_command(self._master_socket, "show proc")):
                    self._master_pid, old_pids = _parse_processes(listing)
                    return old_pids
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


def _parse_processes(listing: str) -> tuple[str, list[str]]:
    master = re.search(r"^(\d+) +master", listing, re.MULTILINE)
    old_workers = listing.partition("# old workers")[2]
    reloads = dict(re.findall(r"^(\d+) +worker +(?:\[was: \d+\] +)?(\d+)", old_workers, re.MULTILINE))
    return master[1] if master else "", sorted(reloads, key=lambda pid: int(reloads[pid]))


def _stop_old_process(pid: str, requests: Counter[str], reason: str) -> None:
    log.warning(
        "%s: stopping %s, with connections to the namespaces %s", reason, pid, dict(requests.most_common(10))
    )
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(pid), signal.SIGTERM)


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
