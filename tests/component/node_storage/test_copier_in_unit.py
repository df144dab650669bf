"""The copier of snapshots and clones, run with the capabilities and the umask of the unit node-storage."""

import os
import stat
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from control_plane.lib.files import safe_remove
from tests.support import unit_sandbox

#: Version 2, then the owner, user 1234, the group, the mask and the others.
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 5, 1234, 4, 5, -1, 16, 7, -1, 32, 0, -1)
NET_BIND_SERVICE = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
#: Runs the copier, and prints the peak of its Python allocations.
MEASURED = """
import tracemalloc
from control_plane.node.storage import cloning
tracemalloc.start()
cloning.main()
print(tracemalloc.get_traced_memory()[1])
"""


def copy(source: Path, target: Path) -> subprocess.CompletedProcess[str]:
    target.mkdir(0o700)
    command = [*unit_sandbox.command_prefix("node_storage"), sys.executable, "-c", MEASURED]
    return subprocess.run(
        [*command, source, target, str(1 << 30), ""], capture_output=True, text=True, timeout=120, check=False
    )


def describe(root: Path) -> dict[str, object]:
    described: dict[str, object] = {}
    for path in (root, *root.rglob("*")):
        info = path.lstat()
        attributes = {
            name: os.getxattr(path, name, follow_symlinks=False)
            for name in os.listxattr(path, follow_symlinks=False)
        }
        described[str(path.relative_to(root))] = (
            *(stat.filemode(info.st_mode), info.st_uid, info.st_gid),
            *(info.st_nlink, info.st_rdev, info.st_mtime_ns, attributes),
        )
    return described


def test_copy_keeps_owners_modes_and_attributes_of_non_root_files(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    (volume / "private").mkdir(parents=True)
    for name in ("private/table", "setgid", "setuid", "server"):
        (volume / name).write_text(name)
    os.mkfifo(volume / "pipe")
    os.mknod(volume / "socket", stat.S_IFSOCK)
    os.mknod(volume / "null", stat.S_IFCHR, os.makedev(1, 3))
    (volume / "link").symlink_to("private/table")
    os.chown(volume / "link", 999, 2000, follow_symlinks=False)
    modes = {".": 0o3775, "private": 0o2700, "private/table": 0o400, "setgid": 0o2755, "setuid": 0o4755}
    for name, mode in (modes | {"server": 0o755, "pipe": 0o666, "socket": 0o777, "null": 0o666}).items():
        os.chown(volume / name, 999, 2000)
        os.chmod(volume / name, mode)
    os.setxattr(volume / "server", "security.capability", NET_BIND_SERVICE)
    os.setxattr(volume / "private/table", "user.checksum", b"1")
    os.setxattr(volume / "private", "system.posix_acl_default", ACL)
    os.setxattr(volume / "pipe", "system.posix_acl_access", ACL)
    for name in ("private/table", "pipe", "link"):
        os.link(volume / name, volume / f"{name}-again", follow_symlinks=False)

    result = copy(volume, tmp_path / "copy")

    assert result.returncode == 0, result.stderr
    assert describe(tmp_path / "copy") == describe(volume)


def fill(volume: Path, depth: int, files: int) -> None:
    """Nests directories with long names, and puts files with two links each into the innermost one."""
    volume.mkdir()
    directory = os.open(volume, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir("d" * 255, dir_fd=directory)
        child = os.open("d" * 255, os.O_RDONLY, dir_fd=directory)
        os.close(directory)
        directory = child
    for number in range(files):
        os.mknod(f"{number:a>255}", dir_fd=directory)
        os.link(f"{number:a>255}", f"{number:b>255}", src_dir_fd=directory, dst_dir_fd=directory)
    os.close(directory)


@pytest.mark.parametrize(("depth", "files"), [(500, 1), (14, 2000)], ids=["deep", "wide"])
def test_copier_memory_stays_small_for_large_trees(tmp_path: Path, depth: int, files: int) -> None:
    try:
        fill(tmp_path / "volume", depth, files)
        result = copy(tmp_path / "volume", tmp_path / "copy")
        assert result.returncode == 0, result.stderr
        assert int(result.stdout.split()[-1]) < 1 << 20
        links = [
            os.stat(entry.name, dir_fd=entry.parent).st_nlink
            for entry in safe_remove.walk(tmp_path / "copy")
            if entry.kind is safe_remove.Kind.OTHER
        ]
        assert links == [2] * 2 * files
    finally:
        safe_remove.remove_contents(tmp_path)


def test_copier_rejects_a_tree_that_is_nested_too_deeply(tmp_path: Path) -> None:
    try:
        fill(tmp_path / "volume", 2049, 0)
        assert "nested more than 2048 levels deep" in copy(tmp_path / "volume", tmp_path / "copy").stderr
    finally:
        safe_remove.remove_contents(tmp_path)
