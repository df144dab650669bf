"""Maps this node's pod IPs to pods by reading the container runtime's CNI cache.

The API has a pod's IP only after its containers have started. The runtime caches the CNI result, with the
pod's name and UID, before it starts the first container.

Source: github.com/containernetworking/cni/libcni (api.go: cacheAdd); the arguments K8S_POD_* of container
runtimes.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import msgspec

from control_plane.api.meta import ObjectKey
from control_plane.component_base import inotify

log = logging.getLogger(__name__)

_EVENTS: Final = inotify.CLOSE_WRITE | inotify.MOVED_TO | inotify.DELETE


class Sandbox(msgspec.Struct, frozen=True):
    """A network sandbox created at the Unix time ``made``. ``pod`` is None for non-pod containers."""

    addresses: tuple[str, ...]
    pod: ObjectKey | None
    uid: str = ""
    made: float = 0.0


class _Address(msgspec.Struct):
    address: str = ""


class _Result(msgspec.Struct):
    ips: list[_Address] = []


class _Record(msgspec.Struct, rename="camel"):
    if_name: str = ""
    cni_args: list[tuple[str, str]] | None = None
    result: _Result = msgspec.field(default_factory=_Result)


def parse(data: bytes, created_at: float = 0.0) -> Sandbox | None:
    """Parses a CNI cache file, or returns None if it is for the loopback interface.

    Raises: ``msgspec.MsgspecError``.
    """
    record = msgspec.json.decode(data, type=_Record)
    if record.if_name == "lo":
        return None
    addresses = [item.address.partition("/")[0] for item in record.result.ips]
    arguments = dict(record.cni_args or ())
    name = arguments.get("K8S_POD_NAME", "")
    return Sandbox(
        addresses=tuple(addresses),
        pod=ObjectKey(arguments.get("K8S_POD_NAMESPACE", ""), name) if name else None,
        uid=arguments.get("K8S_POD_UID", ""),
        made=created_at,
    )


def newest_sandbox_by_address(sandboxes: Iterable[Sandbox]) -> dict[str, Sandbox]:
    """Returns the newest sandbox for each address, because files from before a reboot may remain."""
    return {
        address: sandbox
        for sandbox in sorted(sandboxes, key=lambda item: item.made)
        for address in sandbox.addresses
    }


class Sandboxes:
    """Watches the CNI cache and calls ``on_change`` with the addresses whose sandbox changed."""

    def __init__(self, directory: str, on_change: Callable[[set[str]], None]) -> None:
        self._cni_cache_dir = Path(directory)
        self._on_change = on_change
        self._sandbox_by_file: dict[str, Sandbox | None] = {}
        self._inotify_fd: int | None = None
        self.sandbox_by_address: dict[str, Sandbox] = {}

    def start(self) -> None:
        # The runtime creates this directory only when it starts its first pod.
        self._cni_cache_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._inotify_fd = inotify.watch(str(self._cni_cache_dir), _EVENTS)
        if self._inotify_fd is not None:
            asyncio.get_running_loop().add_reader(self._inotify_fd, self._on_readable, self._inotify_fd)
        self.read()

    def stop(self) -> None:
        descriptor, self._inotify_fd = self._inotify_fd, None
        if descriptor is not None:
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)

    def _on_readable(self, descriptor: int) -> None:
        os.read(descriptor, 1 << 16)
        self.read()

    def read(self) -> None:
        """Rescans the cache. Files are never rewritten, so only new ones are parsed."""
        current_sandboxes: dict[str, Sandbox | None] = {}
        for entry in os.scandir(self._cni_cache_dir):
            if entry.name in self._sandbox_by_file:
                current_sandboxes[entry.name] = self._sandbox_by_file[entry.name]
                continue
            try:
                current_sandboxes[entry.name] = parse(Path(entry.path).read_bytes(), entry.stat().st_mtime)
            except FileNotFoundError:
                continue
            except msgspec.MsgspecError as error:
                # The file is incomplete. Another event follows when it is written.
                log.debug("%s: %s", entry.path, error)
        self._sandbox_by_file = current_sandboxes
        old, self.sandbox_by_address = (
            self.sandbox_by_address,
            newest_sandbox_by_address(filter(None, current_sandboxes.values())),
        )
        changed_addresses = {
            address
            for address in {*old, *self.sandbox_by_address}
            if old.get(address) != self.sandbox_by_address.get(address)
        }
        if changed_addresses:
            self._on_change(changed_addresses)
