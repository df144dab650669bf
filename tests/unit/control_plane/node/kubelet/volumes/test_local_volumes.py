"""What is run to put a local volume's file system where a pod finds it."""

import pytest

from control_plane.component_base.subprocesses import CommandError
from control_plane.node.kubelet.volumes import file_systems
from control_plane.node.kubelet.volumes.payload import VolumeError


class FakeCommands:
    """Fakes the machine's commands. ``found`` is blkid's output for the device, or None for none."""

    def __init__(self, existing_format: str | None, fsck: int = 0) -> None:
        self.blkid_output = existing_format
        self.fsck = fsck
        self.commands: list[str] = []

    async def __call__(self, *command: str, timeout: float = 0) -> bytes:
        if command[0] == "blkid":
            if self.blkid_output is None:
                raise CommandError(command, 2, "")
            return self.blkid_output.encode()
        if command[0] == "blockdev":
            return b"0\n"
        self.commands.append(" ".join(command))
        if command[0] == "fsck" and self.fsck:
            raise CommandError(command, self.fsck, "bad blocks")
        return b""


@pytest.mark.parametrize(
    ("existing_format", "kind", "read_only", "expected_commands"),
    [
        (None, "ext4", False, ["mkfs.ext4 -F -m0 /dev/x", "mount -t ext4 -o noatime,defaults /dev/x /m"]),
        (None, "xfs", False, ["mkfs.xfs -f /dev/x", "mount -t xfs -o noatime,defaults /dev/x /m"]),
        ("TYPE=ext4\n", "ext4", False, ["fsck -a /dev/x", "mount -t ext4 -o noatime,defaults /dev/x /m"]),
        ("TYPE=ext4\n", "ext4", True, ["mount -t ext4 -o ro,noatime,defaults /dev/x /m"]),
        ("PTTYPE=gpt\n", "ext4", True, ["mount -t ext4 -o ro,noatime,defaults /dev/x /m"]),
    ],
)
async def test_only_empty_device_is_formatted(
    existing_format: str | None, kind: str, read_only: bool, expected_commands: list[str]
) -> None:
    tools = FakeCommands(existing_format)
    await file_systems.mount_device("/dev/x", "/m", kind, ["noatime"], tools, read_only=read_only)
    assert tools.commands == expected_commands


async def test_unformatted_read_only_or_corrupt_device_is_not_mounted() -> None:
    empty, broken, minor = (
        FakeCommands(None),
        FakeCommands("TYPE=ext4\n", fsck=4),
        FakeCommands("TYPE=ext4\n", fsck=1),
    )
    with pytest.raises(VolumeError, match="cannot mount unformatted disk /dev/x"):
        await file_systems.mount_device("/dev/x", "/m", "ext4", [], empty, read_only=True)
    with pytest.raises(VolumeError, match="could not correct them: bad blocks"):
        await file_systems.mount_device("/dev/x", "/m", "ext4", [], broken, read_only=False)
    assert (empty.commands, broken.commands) == ([], ["fsck -a /dev/x"])
    await file_systems.mount_device("/dev/x", "/m", "ext4", [], minor, read_only=False)
    assert minor.commands[-1] == "mount -t ext4 -o defaults /dev/x /m"


@pytest.mark.parametrize(
    ("existing_format", "expected_commands"),
    [
        ("TYPE=ext4\n", "resize2fs /dev/x"),
        ("TYPE=xfs\n", "xfs_growfs -d /m"),
        ("TYPE=btrfs\n", "btrfs filesystem resize max /m"),
    ],
)
async def test_file_system_is_expanded_with_matching_resize_tool(
    existing_format: str, expected_commands: str
) -> None:
    tools = FakeCommands(existing_format)
    await file_systems.expand_filesystem("/dev/x", "/m", tools)
    assert tools.commands == [expected_commands]
    with pytest.raises(VolumeError, match="resize of format vfat is not supported"):
        await file_systems.expand_filesystem("/dev/x", "/m", FakeCommands("TYPE=vfat\n"))
