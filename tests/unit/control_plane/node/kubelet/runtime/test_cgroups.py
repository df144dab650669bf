"""The kubelet's cgroups, in a directory that imitates the cgroup filesystem."""

import signal
import subprocess
from pathlib import Path

import pytest

from control_plane.node.kubelet.runtime import cgroups


async def test_stray_processes_in_pod_cgroup_are_killed_on_removal(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("")
    manager = cgroups.CgroupManager("cgroupfs", root=str(tmp_path))
    with subprocess.Popen(["sleep", "100"]) as stray:  # noqa: ASYNC220 - nothing else runs on this loop
        (path,) = manager.cgroup_directories(("kubepods", "podx"))
        Path(path).mkdir(parents=True)
        Path(path, "cgroup.procs").write_text(f"0\n{stray.pid}\n")
        with pytest.raises(cgroups.CgroupError):
            await manager.remove(("kubepods", "podx"))
        assert stray.wait(10) == -signal.SIGKILL


@pytest.mark.parametrize("form", ["{}", "cri-containerd-{}.scope"])
def test_only_container_cgroups_unknown_to_runtime_are_reported_as_stray(tmp_path: Path, form: str) -> None:
    (tmp_path / "cgroup.controllers").write_text("")
    manager = cgroups.CgroupManager("cgroupfs", root=str(tmp_path))
    known_id, stray_id, exited_id = ("a" * 64, "b" * 64, "c" * 64)
    for name, processes in ((known_id, "1"), (stray_id, "2"), (exited_id, ""), ("crio-" + stray_id, "3")):
        cgroup_dir = tmp_path / "kubepods" / "podx" / form.format(name)
        cgroup_dir.mkdir(parents=True)
        (cgroup_dir / "cgroup.procs").write_text(processes)
    assert manager.untracked_container_cgroups(("kubepods", "podx"), [known_id]) == [
        str(cgroup_dir.parent / form.format(stray_id))
    ]
    assert manager.untracked_container_cgroups(("kubepods", "pody"), []) == []


@pytest.mark.parametrize(
    ("driver", "name"),
    [
        ("cgroupfs", "abc"),
        ("cgroupfs", "crio-abc"),
        ("systemd", "cri-containerd-abc.scope"),
        ("systemd", "crio-abc.scope"),
    ],
)
def test_container_cgroups_of_containerd_and_cri_o_are_found(tmp_path: Path, driver: str, name: str) -> None:
    (tmp_path / "cgroup.controllers").write_text("")
    manager, pod = cgroups.CgroupManager(driver, root=str(tmp_path)), ("kubepods", "podx")
    (path,) = manager.cgroup_directories(pod)
    Path(path, name).mkdir(parents=True)
    Path(path, name, "memory.current").write_text("7")
    assert manager.container_file_reader(pod, "abc")("memory", "memory.current") == "7"
