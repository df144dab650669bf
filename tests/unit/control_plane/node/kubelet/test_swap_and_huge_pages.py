"""Swap and huge pages: how much containers get, and what is reported."""

import errno
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from control_plane.node.kubelet import host_checks, huge_pages, machine, memory_qos, resource_conversion, swap
from control_plane.node.kubelet.runtime import cgroups, cri_translation
from control_plane.node.kubelet.server import stats
from control_plane.node.kubelet.volumes import mounts
from tests.support import builders

GI = 1 << 30


def pod(requests: str, limits: str = "", **spec: Any) -> dict[str, Any]:
    limited = {"memory": limits} if limits else {}
    return builders.pod("p", "ns", requests={"memory": requests}, limits=limited, **spec)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        pytest.param(pod("2Gi"), GI // 2, id="its-share-of-the-memory"),
        pytest.param(pod("2Gi", "3Gi"), GI // 2, id="whatever-the-limit"),
        pytest.param(pod("2Gi", "2Gi"), 0, id="none-where-the-request-is-the-limit"),
        pytest.param(pod("0"), 0, id="none-without-a-request"),
        pytest.param(pod("9Gi"), 0, id="none-for-more-than-there-is"),
        pytest.param(pod("2Gi", priority=2_000_000_000), 0, id="none-for-critical-pods"),
    ],
)
def test_container_swap_limit_is_computed_from_qos_and_request(given: dict[str, Any], expected: int) -> None:
    node = cri_translation.Node(
        name="n",
        memory_capacity=8 * GI,
        root_dir="/",
        cgroup_v2=True,
        swap_counted=True,
        swap_for_pods=2 * GI,
    )
    [container] = given["spec"]["containers"]
    linux = cri_translation.linux_resources(given, container, node)
    assert linux.unified["memory.swap.max"] == str(expected)


def test_no_swap_for_containers_on_cgroup_v1() -> None:
    node = cri_translation.Node(name="n", memory_capacity=GI, root_dir="/", swap_counted=True)
    pod_object = pod("1Mi", "2Mi")
    linux = cri_translation.linux_resources(pod_object, pod_object["spec"]["containers"][0], node)
    assert linux.memory_swap_limit_in_bytes == linux.memory_limit_in_bytes == 2 << 20


def test_swap_accounting_support_is_detected(tmp_path: Path) -> None:
    proc_cgroup = tmp_path / "cgroup"
    proc_cgroup.write_text("0::/system.slice/kubelet.service\n")
    assert not swap.has_swap_accounting(str(tmp_path), str(proc_cgroup))
    directory = tmp_path / "system.slice/kubelet.service"
    directory.mkdir(parents=True)
    (directory / "memory.swap.max").write_text("max\n")
    assert swap.has_swap_accounting(str(tmp_path), str(proc_cgroup))


def test_container_swap_usage_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    machine_swap = swap.SwapUsage(5, 95)
    files = {"memory.swap.current": "3\n", "memory.swap.max": "10\n"}
    container_swap = swap.container_swap_usage(lambda _, file: files[file], machine_swap)
    assert container_swap == swap.SwapUsage(3, 7)
    files["memory.swap.max"] = "max\n"
    assert swap.container_swap_usage(lambda _, file: files[file], machine_swap) == swap.SwapUsage(3, 95)
    assert swap.container_swap_usage(lambda _, file: "", machine_swap) is None
    usage = stats.Usage(
        pod_uid="u", pod="p", namespace="ns", name="c", id="i", started_at=1, cpu_total=1, cpu_rate=1,
        working_set=1, usage=1, rss=1, page_faults=0, layer_bytes=0, layer_inodes=0, swap=container_swap,
    )  # fmt: skip
    monkeypatch.setattr(swap, "of_machine", lambda: machine_swap)
    text = stats.render_resource_metrics([usage], 1, 1, datetime(2026, 1, 1, tzinfo=UTC))
    lines = {
        line.split()[0]: line.split()[1] for line in text.splitlines() if "_swap_" in line and line[0] != "#"
    }
    labels = '{container="c",namespace="ns",pod="p"}'
    assert lines == {
        f"container_swap_usage_bytes{labels}": "3",
        f"container_swap_limit_bytes{labels}": "10",
        "node_swap_usage_bytes": "5",
        'pod_swap_usage_bytes{namespace="ns",pod="p"}': "3",
    }
    monkeypatch.setattr(swap, "of_machine", lambda: None)
    assert "_swap_" not in stats.render_resource_metrics([usage], 1, 1, datetime(2026, 1, 1, tzinfo=UTC))


def test_huge_pages_capacity_is_reported_and_container_limits_are_set(tmp_path: Path) -> None:
    for size, count in ((2048, 4), (1048576, 0)):
        directory = tmp_path / f"hugepages-{size}kB"
        directory.mkdir()
        (directory / "nr_hugepages").write_text(f"{count}\n")
    capacity = machine.read_huge_page_capacity(str(tmp_path))
    assert capacity == {"hugepages-1Gi": 0, "hugepages-2Mi": 8 << 20}
    resources = {"resources": {"limits": {"hugepages-2Mi": "4Mi"}}}
    limits = {limit.page_size: limit.limit for limit in huge_pages.huge_page_limits(resources, capacity)}
    assert limits == {"1GB": 0, "2MB": 4 << 20}


def test_huge_pages_volume_uses_page_size_requested_by_pod() -> None:
    def pod_with_huge_pages(*sizes: str) -> dict[str, Any]:
        requests = {f"hugepages-{size}": "1Gi" for size in sizes}
        return {"spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}}

    assert huge_pages.huge_page_size_bytes(pod_with_huge_pages("2Mi"), "HugePages") == 2 << 20
    assert huge_pages.huge_page_size_bytes(pod_with_huge_pages("2Mi", "1Gi"), "HugePages-1Gi") == GI
    with pytest.raises(ValueError, match="multiple huge page sizes"):
        huge_pages.huge_page_size_bytes(pod_with_huge_pages("2Mi", "1Gi"), "HugePages")
    with pytest.raises(ValueError, match="no resource request for huge pages"):
        huge_pages.huge_page_size_bytes(pod_with_huge_pages("2Mi"), "HugePages-1Gi")


def test_memory_qos_sets_container_min_low_and_high() -> None:
    node = cri_translation.Node(
        name="n", memory_capacity=GI, root_dir="/", cgroup_v2=True, tiered_memory=True, throttling=0.5,
        allocatable_memory=lambda: GI,
    )  # fmt: skip

    def files(pod_object: dict[str, Any]) -> dict[str, str]:
        linux = cri_translation.linux_resources(pod_object, pod_object["spec"]["containers"][0], node)
        return {name: value for name, value in linux.unified.items() if name != "memory.oom.group"}

    assert files(pod("256Mi", "512Mi")) == {
        "memory.min": "0",
        "memory.low": str(256 << 20),
        "memory.high": str(384 << 20),
    }
    assert files(pod("512Mi"))["memory.high"] == str(768 << 20)
    amounts = {"cpu": "1", "memory": "1Mi"}
    guaranteed = {"containers": [{"name": "c", "resources": {"requests": amounts, "limits": amounts}}]}
    assert files({"metadata": {}, "spec": guaranteed}) == {"memory.min": str(1 << 20), "memory.low": "0"}


async def test_parent_cgroups_get_sum_of_pod_memory_protection(tmp_path: Path) -> None:
    (tmp_path / "cgroup.controllers").write_text("memory")
    (tmp_path / "cgroup.subtree_control").write_text("memory")
    amounts = {"cpu": "1", "memory": "1Mi"}
    guaranteed = {
        "spec": {"containers": [{"name": "c", "resources": {"requests": amounts, "limits": amounts}}]}
    }
    minimum, low = memory_qos.total_memory_protection([guaranteed, pod("2Mi"), pod("3Mi")])
    manager = cgroups.CgroupManager("cgroupfs", root=str(tmp_path))
    limits = resource_conversion.CgroupLimits(memory_min=minimum, memory_low=low)
    await manager.update_qos_cgroup(("kubepods",), limits)
    assert (tmp_path / "kubepods/memory.min").read_text() == str(1 << 20)
    assert (tmp_path / "kubepods/memory.low").read_text() == str(5 << 20)
    await manager.clear_memory_protection()
    assert [(tmp_path / f"kubepods/memory.{name}").read_text() for name in ("min", "low")] == ["0", "0"]


def test_memory_high_is_a_multiple_of_the_machines_page_size(monkeypatch):
    monkeypatch.setattr("mmap.PAGESIZE", 65536)
    container = {"name": "c", "resources": {"requests": {"memory": "1Mi"}, "limits": {"memory": "2Mi"}}}
    settings = memory_qos.container_cgroup_settings(
        {"spec": {"containers": [container]}}, container, factor=0.9, tiered=False, allocatable=0
    )
    assert settings["memory.high"] == str(30 * 65536)


@pytest.mark.parametrize(("swap_bytes", "has_noswap"), [(GI, False), (GI, True), (0, False)])
def test_node_with_swap_warns_if_secret_volumes_can_be_swapped_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, swap_bytes: int, has_noswap: bool
) -> None:
    mounted = set()

    def mount(source: str, target: str, kind: str, flags: int, data: str) -> None:
        if "noswap" in data and not has_noswap:
            raise OSError(errno.EINVAL, "Invalid argument")
        mounted.add(target)

    monkeypatch.setattr(mounts, "mount", mount)
    monkeypatch.setattr(mounts, "unmount", mounted.remove)
    warning = host_checks.swappable_volumes_warning(swap_bytes, str(tmp_path))
    assert ("might be swapped to disk" in warning) is (swap_bytes > 0 and not has_noswap)
    assert (mounted, list(tmp_path.iterdir())) == (set(), [])
