"""Formats, mounts and expands filesystems on block devices, using the distribution's tools.

Source: k8s.io/mount-utils mount_linux.go (formatAndMountSensitive), resizefs_linux.go (Resize).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

Run = Callable[..., Awaitable[bytes]]
"""See ``subprocesses.run``."""

#: Checking a large disk takes a long time.
_SECONDS: Final = 3600.0
_NOTHING_FOUND: Final = 2
_NOT_REPAIRED: Final = 4
_PARTITIONS: Final = "unknown data, probably partitions"
_FORCE: Final = {"ext3": ("-F", "-m0"), "ext4": ("-F", "-m0"), "xfs": ("-f",)}


async def kind_of(device: str, run: Run) -> str:
    """Returns the filesystem type or a description of other data, or an empty string for a blank device."""
    try:
        out = await run("blkid", "-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", device)
    except subprocesses.CommandError as error:
        if error.code == _NOTHING_FOUND:
            return ""
        raise
    facts = dict(line.split("=", 1) for line in out.decode().splitlines() if "=" in line)
    return _PARTITIONS if "PTTYPE" in facts else facts.get("TYPE", "")


async def mount_device(
    device: str, target: str, kind: str, options: Sequence[str], run: Run, *, read_only: bool
) -> None:
    """Mounts a device, after formatting it as ``kind`` if it is blank.

    Raises: VolumeError, CommandError.
    """
    if not await kind_of(device, run):
        if read_only:
            raise VolumeError(
                f"cannot mount unformatted disk {device} as we are manipulating it in read-only mode"
            )
        await run(f"mkfs.{kind}", *_FORCE.get(kind, ()), device, timeout=_SECONDS)
    elif not read_only:
        await _repair(device, run)
    given = ",".join([*(["ro"] if read_only else []), *options, "defaults"])
    await run("mount", "-t", kind, "-o", given, device, target)


async def _repair(device: str, run: Run) -> None:
    try:
        await run("fsck", "-a", device, timeout=_SECONDS)
    except subprocesses.CommandError as error:
        if error.code == _NOT_REPAIRED:
            raise VolumeError(
                f"'fsck' found errors on device {device} but could not correct them: {error.stderr}"
            ) from error
        log.info("fsck of %s: %s", device, error)


async def bind(source: str, target: str, options: Sequence[str], run: Run, *, read_only: bool) -> None:
    """Bind-mounts ``source`` at ``target``.

    Raises: CommandError.
    """
    await run("mount", "-o", ",".join(["bind", *(["ro"] if read_only else []), *options]), source, target)


async def grow(device: str, target: str, run: Run) -> None:
    """Makes the file system that is mounted at ``target`` as large as its device.

    Raises VolumeError, CommandError.
    """
    if (await run("blockdev", "--getro", device)).strip() == b"1":
        return
    kind = await kind_of(device, run)
    tools = {
        "ext3": ("resize2fs", device),
        "ext4": ("resize2fs", device),
        "xfs": ("xfs_growfs", "-d", target),
        "btrfs": ("btrfs", "filesystem", "resize", "max", target),
    }
    if kind not in tools:
        raise VolumeError(f"resize of format {kind} is not supported for device {device} mounted at {target}")
    await run(*tools[kind], timeout=_SECONDS)
