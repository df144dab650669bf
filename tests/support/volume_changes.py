"""A volume's files, and the changes to them that a copier which compares times could miss."""

import hashlib
import os
import shutil
import stat
from pathlib import Path

_NAMES = "same rewritten backdated deleted renamed left right mode attribute to-directory linked shrunk"


def prepare(volume: Path) -> None:
    """All files have the same size and mtime."""
    directories = ("blue", "green", "moved", "gone/below", "to-file", "pair", "still")
    for name in (*_NAMES.split(), *(f"{directory}/file" for directory in directories), "still/\udcff\n*"):
        (volume / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / name).write_bytes(os.urandom(5000))
        os.utime(volume / name, (1e9, 1e9))
    os.setxattr(volume / "attribute", "user.old", b"1")
    os.link(volume / "still/file", volume / "still/again")
    for name in ("a-pair", "z-pair"):
        os.link(volume / "pair/file", volume / name)
    (volume / "symlink").symlink_to("same")


def swap(first: Path, second: Path) -> None:
    first.rename(spare := first.with_name("spare"))
    second.rename(first)
    spare.rename(second)


def change(volume: Path) -> None:
    for name in ("rewritten", "backdated"):
        (volume / name).write_bytes(os.urandom(5000))
    os.utime(volume / "backdated", (1e9, 1e9))
    (volume / "deleted").unlink()
    (volume / "renamed").rename(volume / "still/renamed")
    swap(volume / "left", volume / "right")
    swap(volume / "blue", volume / "green")
    (volume / "mode").chmod(0o600)
    os.removexattr(volume / "attribute", "user.old")
    os.link(volume / "linked", volume / "linked-again")
    for size in (0, 1 << 20):  # Its data becomes a hole.
        os.truncate(volume / "shrunk", size)
    for name in ("moved", "pair"):
        (volume / name).rename(volume / f"{name}-elsewhere")
    for name in ("gone", "to-file"):
        shutil.rmtree(volume / name)
    (volume / "to-file").write_text("new")
    for name in ("to-directory", "symlink"):
        (volume / name).unlink()
    (volume / "to-directory/below").mkdir(parents=True)
    (volume / "symlink").symlink_to("left")


def describe(root: Path) -> dict[str, object]:
    """Returns each path's metadata and contents, and the first of its hard links."""
    described: dict[str, object] = {}
    first_names: dict[int, str] = {}
    for path in (root, *sorted(root.rglob("*"))):
        info, name = path.lstat(), str(path.relative_to(root))
        content = hashlib.sha256(path.read_bytes()).hexdigest() if stat.S_ISREG(info.st_mode) else ""
        described[name] = (
            *(info.st_mode, info.st_mtime_ns, os.listxattr(path, follow_symlinks=False)),
            *(os.readlink(path) if path.is_symlink() else content, first_names.setdefault(info.st_ino, name)),
        )
    return described
