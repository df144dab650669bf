"""System services stay within their reserved resources, in an imitated cgroup filesystem."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.node.kubelet import config
from control_plane.node.kubelet.node import allocatable_enforcement
from control_plane.node.kubelet.runtime import cgroups

RESERVED = {
    "systemReserved": {"cpu": "500m", "memory": "1Gi", "pid": "1000"},
    "systemReservedCgroup": "/system",
    "kubeReserved": {"cpu": "1", "memory": "2Gi"},
    "kubeReservedCgroup": "/kube",
}


def configuration(*enforced: str, **fields: Any) -> config.KubeletConfiguration:
    head = {"apiVersion": config.API_VERSION, "kind": "KubeletConfiguration"}
    return config.decode({**head, **RESERVED, "enforceNodeAllocatable": [*enforced], **fields}, "c")


@pytest.mark.parametrize(
    ("enforced", "more", "problem"),
    [
        (["everything"], {}, "enforceNodeAllocatable"),
        (["none", "pods"], {}, 'may not contain additional enforcements when "none" is specified'),
        (["kube-reserved"], {"kubeReservedCgroup": ""}, "kubeReservedCgroup must be specified"),
        (["system-reserved", "system-reserved-compressible"], {}, "cannot be specified together"),
        (["pods"], {"cgroupsPerQOS": False}, "not supported unless cgroupsPerQOS is set to true"),
    ],
)
def test_invalid_enforce_node_allocatable_is_rejected(
    enforced: list[str], more: dict[str, Any], problem: str
) -> None:
    with pytest.raises(UsageError, match=problem):
        configuration(*enforced, **more)
    assert configuration("none", cgroupsPerQOS=False).enforce_node_allocatable == ("none",)


def fake_cgroup_manager(root: Path, *names: str) -> cgroups.CgroupManager:
    for directory in (root, *(root / name for name in names)):
        directory.mkdir(exist_ok=True)
        (directory / "cgroup.controllers").write_text("")
        (directory / "cgroup.subtree_control").write_text("")
    return cgroups.CgroupManager("cgroupfs", root=str(root), parent="/elsewhere")


def read_limits(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.iterdir() if not path.name.startswith("cgroup")}


async def test_system_and_kube_reserved_cgroups_get_reserved_limits(tmp_path: Path) -> None:
    manager, events = fake_cgroup_manager(tmp_path, "system", "kube"), list[tuple[str, str, str]]()
    kubelet_config = configuration("pods", "system-reserved", "kube-reserved-compressible")
    await allocatable_enforcement.limit_reserved_cgroups(
        kubelet_config, manager, lambda *event: events.append(event)
    )
    assert read_limits(tmp_path / "system") == {
        "cpu.weight": "20",
        "memory.max": str(1 << 30),
        "pids.max": "1000",
    }
    assert read_limits(tmp_path / "kube") == {"cpu.weight": "39"}
    assert events == [
        ("Normal", "NodeAllocatableEnforced", f"Updated limits on {kind} reserved cgroup /{kind}")
        for kind in ("system", "kube")
    ]


async def test_missing_reserved_cgroup_is_reported_by_name(tmp_path: Path) -> None:
    manager, events = fake_cgroup_manager(tmp_path, "system"), list[str]()
    with pytest.raises(UsageError, match='Kube Reserved Cgroup Limits on "/kube": the cgroup does not exist'):
        await allocatable_enforcement.limit_reserved_cgroups(
            configuration("kube-reserved"), manager, lambda _, reason, __: events.append(reason)
        )
    assert events == ["FailedNodeAllocatableEnforcement"]


def test_systemd_slice_path_is_derived_from_its_last_component() -> None:
    """As in systemd, a slice's name encodes its parents."""
    assert cgroups.CgroupManager("systemd").name_from_absolute_path("/kube.slice/kube-reserved.slice") == (
        "kube",
        "reserved",
    )
    assert cgroups.CgroupManager("cgroupfs").name_from_absolute_path("/kube/reserved") == ("kube", "reserved")
