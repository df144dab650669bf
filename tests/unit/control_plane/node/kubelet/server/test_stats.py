"""The Summary API and resource metrics, from a runtime's figures and imitated cgroup files."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import local_storage
from control_plane.node.kubelet.cri import labels, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cgroups
from control_plane.node.kubelet.server import stats
from tests.support.fake_runtime import FakeRuntime

POD: Any = {"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": {"containers": [{"name": "c"}]}}
CGROUP = {
    "cpu.stat": "usage_usec 9000000",
    "memory.current": "7000",
    "memory.max": "10000",
    "memory.stat": "inactive_file 1000\npgmajfault 3",
    "new/cgroup.procs": "10\n11\n",
}


def runtime_with_restarted_container() -> FakeRuntime:
    """Has a running container and its exited predecessor."""
    pod = {labels.POD_UID: "u", labels.POD_NAME: "p", labels.POD_NAMESPACE: "n"}
    usage = [
        cri.ContainerStats(
            attributes={"id": container_id, "metadata": {"name": "c"}, "labels": pod},
            cpu={"usage_core_nano_seconds": {"value": 10**9}},
            memory={"working_set_bytes": {"value": 100}, "available_bytes": {"value": 50}},
        )
        for container_id in ("old", "new")
    ]
    filesystem = cri.FilesystemUsage(used_bytes={"value": 1234})
    return FakeRuntime(container_stats=usage, image_filesystems=[filesystem])


@pytest.fixture
def provider(tmp_path: Path) -> stats.StatsProvider:
    (tmp_path / "cgroup.controllers").touch()
    (tmp_path / "kubepods/besteffort/podu/new").mkdir(parents=True)
    for file, text in CGROUP.items():
        (tmp_path / "kubepods/besteffort/podu" / file).write_text(text)
    (tmp_path / "n_p_u/c").mkdir(parents=True)
    (tmp_path / "n_p_u/c/0.log").write_text("a line")
    containers = tuple(
        state.ContainerStatus(id=name, name="c", sandbox_id="s", state=phase, started_at=10**9)
        for name, phase in (("new", state.State.RUNNING), ("old", state.State.EXITED))
    )
    runtime, clock, root = runtime_with_restarted_container(), FakeClock(), str(tmp_path)
    storage = local_storage.LocalStorage(
        runtime, clock, log_root=root, pods=lambda: [POD], pod_dir=lambda _: root
    )
    storage.measure_if_stale = storage.measure_pod_usage
    return stats.StatsProvider(
        runtime,
        clock,
        cgroups.CgroupManager("cgroupfs", root=root),
        node_name="node",
        root_dir=root,
        pods=lambda: [POD],
        storage=storage,
        status=SimpleNamespace(get=lambda uid: state.PodRuntimeStatus(uid=uid, containers=containers)),
        image_fs=root,
        claimed=lambda _: (),
    )


async def test_exited_instance_of_a_running_container_is_not_reported(provider: stats.StatsProvider) -> None:
    assert [usage.id for usage in await provider.containers()] == ["new"]


async def test_pod_metrics_come_from_the_pod_cgroup(provider: stats.StatsProvider) -> None:
    text = stats.render_resource_metrics(await provider.containers(), 0, 0, FakeClock().now())
    assert 'pod_cpu_usage_seconds_total{namespace="n",pod="p"} 9.0 ' in text
    assert 'pod_memory_working_set_bytes{namespace="n",pod="p"} 6000 ' in text


async def test_summary_has_logs_processes_available_memory_and_image_usage(
    provider: stats.StatsProvider,
) -> None:
    summary = await provider.build_stats_summary()
    (pod,) = summary["pods"]
    (container,) = pod["containers"]
    assert (pod["memory"]["availableBytes"], pod["memory"]["majorPageFaults"]) == (4000, 3)
    assert pod["process_stats"] == {"process_count": 2}
    assert (container["logs"]["inodesUsed"], container["memory"]["availableBytes"]) == (1, 50)
    assert summary["node"]["runtime"]["imageFs"]["usedBytes"] == 1234
