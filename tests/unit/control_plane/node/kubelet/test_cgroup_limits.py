"""Limits of the kubepods and pod cgroups, in directories that imitate the cgroup filesystem."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import machine, resource_conversion
from control_plane.node.kubelet.node import allocatable_enforcement
from control_plane.node.kubelet.runtime import cgroups

MIB = 1 << 20
HUGETLB_V2 = ("hugetlb.2MB.max", "hugetlb.2MB.rsvd.max", "hugetlb.1GB.max", "hugetlb.2MB.current")


class RecordedSlices:
    def __init__(self) -> None:
        self.properties: dict[str, dict[str, int]] = {}

    async def start_slice(self, name: str, properties: dict[str, int]) -> None:
        self.properties[name] = properties

    async def stop_slice(self, name: str) -> None:
        del self.properties[name]


def cgroup_v2(path: Path, *files: str, controllers: str = "hugetlb") -> Path:
    path.mkdir(exist_ok=True)
    (path / "cgroup.controllers").write_text(controllers)
    for file in ("cgroup.subtree_control", *files):
        (path / file).write_text("")
    return path


def pod_with(*limits: dict[str, str]) -> Any:
    return {"spec": {"containers": [{"name": "app", "resources": {"limits": limit}} for limit in limits]}}


@pytest.mark.parametrize(("cpu", "per_second"), [("101m", 110_000), ("250m", 250_000), ("1005m", 1_010_000)])
async def test_systemd_cpu_quota_is_rounded_up_to_a_percent(
    tmp_path: Path, cpu: str, per_second: int
) -> None:
    slices = RecordedSlices()
    manager = cgroups.CgroupManager("systemd", slices, root=str(cgroup_v2(tmp_path, controllers="cpu")))
    limits = resource_conversion.pod_cgroup_limits(pod_with({"cpu": cpu}), enforce_cpu=True)
    await manager.ensure(("kubepods", "podx"), limits)
    assert slices.properties["kubepods-podx.slice"]["CPUQuotaPerSecUSec"] == per_second


@pytest.mark.parametrize(("enforced", "tasks"), [(True, 3000), (False, 4000)])
async def test_kubepods_slice_gets_pid_and_huge_page_limits(
    tmp_path: Path, enforced: bool, tasks: int
) -> None:
    slices = RecordedSlices()
    manager = cgroups.CgroupManager("systemd", slices, root=str(cgroup_v2(tmp_path)))
    kubepods = cgroup_v2(tmp_path / "kubepods.slice", *HUGETLB_V2)
    reserved = allocatable_enforcement.sum_reservations({"pid": "600"}, {"pid": "400"})
    limits = allocatable_enforcement.kubepods_limits(
        2, 1024 * MIB, reserved, enforced=enforced, pids=4000, huge_pages={"hugepages-2Mi": 8 * MIB}
    )
    await manager.ensure(("kubepods",), limits)
    assert slices.properties["kubepods.slice"]["TasksMax"] == tasks
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+hugetlb"
    assert [(kubepods / file).read_text() for file in HUGETLB_V2] == [str(8 * MIB), str(8 * MIB), "0", ""]


async def test_pod_cgroup_v1_is_limited_to_the_requested_huge_pages(tmp_path: Path) -> None:
    (tmp_path / "cpu").mkdir()
    directory = tmp_path / "hugetlb/kubepods/podx"
    directory.mkdir(parents=True)
    files = [directory / f"hugetlb.{size}.limit_in_bytes" for size in ("2MB", "1GB")]
    for file in files:
        file.touch()
    pod = pod_with({"hugepages-2Mi": "4Mi"}, {"hugepages-2Mi": "2Mi"})
    limits = resource_conversion.pod_cgroup_limits(pod, enforce_cpu=True)
    await cgroups.CgroupManager("cgroupfs", root=str(tmp_path)).ensure(("kubepods", "podx"), limits)
    assert [file.read_text() for file in files] == [str(6 * MIB), "0"]


def test_zero_container_limit_leaves_pod_cgroup_unlimited() -> None:
    pod = pod_with({"cpu": "1", "memory": "1Gi"}, {"cpu": "0", "memory": "0"})
    limits = resource_conversion.pod_cgroup_limits(pod, enforce_cpu=True)
    assert (limits.cpu_quota, limits.memory) == (None, None)


def test_apparmor_detection_requires_kernel_module_and_securityfs(tmp_path: Path) -> None:
    enabled = tmp_path / "module/apparmor/parameters/enabled"
    enabled.parent.mkdir(parents=True)
    enabled.write_text("Y\n")
    assert not machine.is_apparmor_enabled(str(tmp_path))
    (tmp_path / "kernel/security/apparmor").mkdir(parents=True)
    assert machine.is_apparmor_enabled(str(tmp_path))
    enabled.write_text("N\n")
    assert not machine.is_apparmor_enabled(str(tmp_path))
