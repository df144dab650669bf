"""Formats, mounts and expands filesystems on block devices, using the distribution's tools.

Source: k8s.io/mount-utils mount_linux.go (formatAndMountSensitive), resizefs_linux.go (Resize).
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from control_plane.component_base import subprocesses
from control_plane.node.kubelet.volumes import mounts
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

type Run = Callable[..., Awaitable[bytes]]
"""See ``subprocesses.run``."""

#: Checking a large disk takes a long time.
_COMMAND_TIMEOUT_SECONDS: Final = 3600.0
_BLKID_NOT_FOUND_EXIT_CODE: Final = 2
_FSCK_UNCORRECTED_EXIT_CODE: Final = 4
_PARTITIONS: Final = "unknown data, probably partitions"
_MKFS_FORCE_OPTIONS: Final = {"ext3": ("-F", "-m0"), "ext4": ("-F", "-m0"), "xfs": ("-f",)}


async def detect_filesystem(device: str, run: Run) -> str:
    """Returns the filesystem type or a description of other data, or an empty string for a blank device."""
    try:
        output = await run("blkid", "-p", "-s", "TYPE", "-s", "PTTYPE", "-o", "export", device)
    except subprocesses.CommandError as error:
        if error.code == _BLKID_NOT_FOUND_EXIT_CODE:
            return ""
        raise
    properties = dict(line.split("=", 1) for line in output.decode().splitlines() if "=" in line)
    return _PARTITIONS if "PTTYPE" in properties else properties.get("TYPE", "")


def has_read_only_option(options: Sequence[str]) -> bool:
    return "ro" in ",".join(options).split(",")


def mount_options(options: Sequence[str], *, read_only: bool) -> list[str]:
    """Returns the options for mount(8). ``read_only`` drops ``rw``, which would override it."""
    if not read_only:
        return list(options)
    return ["ro", *(option for option in ",".join(options).split(",") if option not in ("", "ro", "rw"))]


async def allow_writes(staged_path: str, options: Sequence[str], run: Run) -> None:
    """Makes a shared mount writable if a reader came first. The readers' bind mounts stay read-only.

    Raises: CommandError.
    """
    if mounts.was_mounted_read_only(staged_path) and not has_read_only_option(options):
        await run("mount", "-o", "remount,rw", staged_path)


def check_unreferenced(staged_path: str) -> None:
    """Raises VolumeError if a volume's filesystem is still mounted elsewhere, so that it is not detached."""
    if references := mounts.other_mounts_of(staged_path):
        text = f'the device mount path "{staged_path}" is still mounted by other references'
        raise VolumeError(f"{text} [{' '.join(references)}]")


async def mount_device(
    device: str, target: str, kind: str, options: Sequence[str], run: Run, *, read_only: bool
) -> None:
    """Mounts a device, after formatting it as ``kind`` if it is blank.

    With ``read_only`` or the option ``ro``, it is neither formatted nor checked.

    Raises: VolumeError, CommandError.
    """
    read_only = read_only or has_read_only_option(options)
    if not await detect_filesystem(device, run):
        if read_only:
            raise VolumeError(
                f"cannot mount unformatted disk {device} as we are manipulating it in read-only mode"
            )
        await run(
            f"mkfs.{kind}", *_MKFS_FORCE_OPTIONS.get(kind, ()), device, timeout=_COMMAND_TIMEOUT_SECONDS
        )
    elif not read_only:
        await _run_fsck(device, run)
    option_text = ",".join([*mount_options(options, read_only=read_only), "defaults"])
    await run("mount", "-t", kind, "-o", option_text, device, target)


async def _run_fsck(device: str, run_command: Run) -> None:
    try:
        await run_command("fsck", "-a", device, timeout=_COMMAND_TIMEOUT_SECONDS)
    except subprocesses.CommandError as error:
        if error.code == _FSCK_UNCORRECTED_EXIT_CODE:
            raise VolumeError(
                f"'fsck' found errors on device {device} but could not correct them: {error.stderr}"
            ) from error
        log.info("fsck of %s: %s", device, error)


async def bind_mount(source: str, target: str, options: Sequence[str], run: Run, *, read_only: bool) -> None:
    """Bind-mounts ``source`` at ``target``.

    Raises: CommandError.
    """
    await run("mount", "-o", ",".join(["bind", *mount_options(options, read_only=read_only)]), source, target)


async def expand_filesystem(device: str, target: str, run: Run) -> None:
    """Makes the file system that is mounted at ``target`` as large as its device.

    Raises VolumeError, CommandError.
    """
    if (await run("blockdev", "--getro", device)).strip() == b"1":
        return
    fs_type = await detect_filesystem(device, run)
    resize_commands = {
        "ext3": ("resize2fs", device),
        "ext4": ("resize2fs", device),
        "xfs": ("xfs_growfs", "-d", target),
        "btrfs": ("btrfs", "filesystem", "resize", "max", target),
    }
    if fs_type not in resize_commands:
        raise VolumeError(
            f"resize of format {fs_type} is not supported for device {device} mounted at {target}"
        )
    await run(*resize_commands[fs_type], timeout=_COMMAND_TIMEOUT_SECONDS)
