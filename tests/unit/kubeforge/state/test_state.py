"""The state directory is private, is written atomically and allows one run at a time."""

from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.state import local as state


def test_state_lock_error_names_current_holder(tmp_path: Path) -> None:
    cluster = state.ClusterState(tmp_path / ".kubeforge" / "a")
    second_run = state.ClusterState(cluster.root)
    with cluster.lock(), pytest.raises(errors.StateError, match="process"), second_run.lock():
        pass
    with second_run.lock():
        pass


def test_write_atomic_is_no_op_for_same_content(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "file"
    assert state.write_atomic(path, "x")
    inode = path.stat().st_ino
    assert not state.write_atomic(path, "x")
    assert (path.stat().st_ino, path.stat().st_mode & 0o777) == (inode, 0o600)
    assert path.parent.stat().st_mode & 0o777 == 0o700


def test_state_parent_directory_is_removed_only_with_last_cluster(tmp_path: Path) -> None:
    first, second = (state.ClusterState(tmp_path / ".kubeforge" / name) for name in "ab")
    first.create_directory()
    second.create_directory()
    first.remove()
    assert second.exists()
    second.remove()
    assert list(tmp_path.iterdir()) == []


def test_directory_whose_name_is_not_utf_8_is_refused(tmp_path: Path) -> None:
    with pytest.raises(errors.StateError, match=r"ol\\xe9.* is not UTF-8"):
        state.ClusterState.for_inventory(tmp_path / "ol\udce9/inventory.yml", "a")
