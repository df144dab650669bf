"""Cgroups of system processes, in directories that imitate the kernel's."""

import os
from pathlib import Path

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet.node.system_cgroups import SystemCgroups

#: In no cgroup: one that cannot be seen, init, a thread of the kernel's, two programs.
LOOSE = "0\n1\n2\n70\n71\n"


def fake_cgroup_and_proc(directory: Path, *, v2: bool) -> tuple[Path, Path]:
    """Returns the fake cgroup root and the fake /proc."""
    root, proc = directory / "cgroup", directory / "proc"
    top = root if v2 else root / "devices"
    for path in (top, root / "memory", *(proc / pid for pid in ("1", "2", "70", "71"))):
        path.mkdir(parents=True, exist_ok=True)
    (top / "cgroup.procs").write_text(LOOSE)
    if v2:
        (root / "cgroup.controllers").write_text("memory")
        (root / "cgroup.subtree_control").write_text("memory")
        (root / "a").mkdir()
        (root / "a" / "cgroup.controllers").write_text("memory")
        (root / "a" / "cgroup.subtree_control").write_text("")
    for pid in ("1", "70", "71"):
        (proc / pid / "exe").symlink_to("/bin/sh")
    return root, proc


@pytest.mark.parametrize("v2", [False, True])
async def test_kubelet_and_root_processes_are_moved_to_configured_cgroups(tmp_path: Path, v2: bool) -> None:
    root, proc = fake_cgroup_and_proc(tmp_path, v2=v2)
    system_cgroups = SystemCgroups("/a/kubelet", "/system", FakeClock(), root=str(root), proc=str(proc))
    await system_cgroups.ensure_process_cgroups()
    for top in (root,) if v2 else (root / "devices", root / "memory"):
        assert (top / "a" / "kubelet" / "cgroup.procs").read_text() == f"{os.getpid()}\n"
        # This kernel moves nobody, so that they are found in every round.
        assert set((top / "system" / "cgroup.procs").read_text().split()) == {"70", "71"}
    if v2:
        assert (root / "a" / "cgroup.subtree_control").read_text() == "+memory"
    else:
        assert not (root / "cpu").exists()


async def test_no_process_is_moved_without_cgroup_settings(tmp_path: Path) -> None:
    root, proc = fake_cgroup_and_proc(tmp_path, v2=True)
    await SystemCgroups("", "/", FakeClock(), root=str(root), proc=str(proc)).ensure_process_cgroups()
    assert not (root / "system").exists()
    assert (root / "cgroup.procs").read_text() == LOOSE
