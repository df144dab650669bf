"""The owner of a volume's directory can change its project ID, which must not affect other volumes.

The kernel's two calls are simulated, because many kernels are built without project quotas.
"""

import ctypes
import errno
import os
from pathlib import Path

import pytest

from control_plane.lib.files import atomic_write
from control_plane.node.storage import copies, project_quota
from control_plane.node.storage.directories import VolumeDirectories

MEBI = 1 << 20
#: The simulated kernel's limits in bytes by project ID, and its attributes by directory name.
LIMITS: dict[int, int] = {}
ATTRIBUTES: dict[str, bytes] = {}


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    def quotactl(_: int, command: int, project: int, data: ctypes.Array[ctypes.c_char]) -> None:
        assert command == project_quota._SET_QUOTA
        LIMITS[project] = project_quota._QUOTA.unpack(data.raw)[0] * 1024

    def ioctl(descriptor: int, command: int, data: bytes) -> bytes:
        name = Path(os.readlink(f"/proc/self/fd/{descriptor}")).name.removeprefix("new-")
        if command == project_quota._SET_ATTRIBUTES:
            ATTRIBUTES[name] = data
        return ATTRIBUTES.get(name, data)

    LIMITS.clear()
    ATTRIBUTES.clear()
    monkeypatch.setattr(project_quota, "is_quota_enforced", lambda _: True)
    monkeypatch.setattr(project_quota, "_quotactl", quotactl)
    monkeypatch.setattr(project_quota.fcntl, "ioctl", ioctl)
    return tmp_path


def limit_of(path: Path) -> int:
    return LIMITS[project_quota.project_id(str(path))]


def two_volumes(root: Path) -> VolumeDirectories:
    """Creates pvc-a and pvc-b, and gives pvc-a the project ID of pvc-b, as its pod could."""
    disk = VolumeDirectories(str(root))
    disk.create_volume("pvc-a", 4 * MEBI)
    disk.create_volume("pvc-b", 8 * MEBI)
    ATTRIBUTES["pvc-a"] = ATTRIBUTES["pvc-b"]
    return disk


@pytest.mark.parametrize("recorded", [True, False], ids=["recorded", "from-an-earlier-release"])
def test_expansion_does_not_change_the_quota_of_another_volume(root: Path, recorded: bool) -> None:
    two_volumes(root)
    for record in () if recorded else root.glob(".*"):
        record.unlink()
    disk = VolumeDirectories(str(root))
    disk.resize("pvc-a", 5 * MEBI)
    assert (limit_of(root / "pvc-a"), limit_of(root / "pvc-b")) == (5 * MEBI, 8 * MEBI)


async def test_removal_does_not_lift_the_quota_of_another_volume(root: Path) -> None:
    await two_volumes(root).remove("pvc-a")
    assert limit_of(root / "pvc-b") == 8 * MEBI


def test_sweep_does_not_lift_the_quota_of_another_volume(root: Path) -> None:
    assert two_volumes(root).remove_if_empty("pvc-a")
    assert limit_of(root / "pvc-b") == 8 * MEBI


async def test_clone_keeps_its_quota_and_nothing_is_left_after_the_last_volume(root: Path) -> None:
    disk = two_volumes(root)
    store = copies.Copies(disk)
    for name in ("pvc-c", "pvc-discarded"):
        await store.start_clone(name, 9 * MEBI, "pvc-b", 9 * MEBI)
    store.finish_clone("pvc-c")
    await store.discard_clone("pvc-discarded")
    VolumeDirectories(str(root)).resize("pvc-c", 10 * MEBI)
    assert limit_of(root / "pvc-c") == 10 * MEBI
    for name in disk.volume_names():
        await disk.remove(name)
    assert list(root.iterdir()) == [] and not any(LIMITS.values())


async def test_driver_starts_on_a_full_disk_after_an_upgrade(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_to_full_disk(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    disk = VolumeDirectories(str(root))
    disk.create_volume("pvc-a", MEBI)
    (root / ".project-ids.json").unlink()
    monkeypatch.setattr(atomic_write, "write", write_to_full_disk)
    await VolumeDirectories(str(root)).remove("pvc-a")
    assert not any(LIMITS.values())


def test_restored_files_keep_the_quota_that_another_process_gave_them(root: Path) -> None:
    driver, restore = two_volumes(root), VolumeDirectories(str(root))
    (staging := root / "incoming-pvc-b").mkdir()
    restore.apply_quota(staging.name, str(staging), 6 * MEBI)
    project, old_project = (project_quota.project_id(str(path)) for path in (staging, root / "pvc-b"))
    driver.release_unused_quotas()
    restore.transfer_quota(staging.name, "pvc-b")
    staging.rmdir()
    driver.release_unused_quotas()
    assert (LIMITS[project], LIMITS[old_project]) == (6 * MEBI, 0)
    driver.resize("pvc-b", 9 * MEBI)
    assert LIMITS[project] == 9 * MEBI
