"""Thresholds, the order of eviction, and local storage limits."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.component_base.flags import UsageError
from control_plane.lib.clock import FakeClock
from control_plane.lib.files.disk_usage import DiskUsage
from control_plane.node.kubelet import (
    config,
    ephemeral_storage_limits,
    eviction,
    eviction_order,
    eviction_thresholds,
    local_storage,
)
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from tests.support import builders
from tests.support.fake_runtime import FakeRuntime

GIB = 2**30


def pod(uid: str, memory: str = "", priority: int = 0) -> dict[str, Any]:
    containers = [builders.container(requests={"memory": memory} if memory else None)]
    return builders.pod(uid, uid=uid, priority=priority, containers=containers)


def test_eviction_thresholds_accept_quantities_and_percentages() -> None:
    hard = {"memory.available": "100Mi", "nodefs.available": "10%", "pid.available": "0%"}
    thresholds = eviction_thresholds.parse(
        hard, {"memory.available": "1Gi"}, {"memory.available": "1m30s"}, {}
    )
    observations = {
        "memory.available": eviction_thresholds.Observation(GIB // 2, 4 * GIB),
        "nodefs.available": eviction_thresholds.Observation(GIB, 5 * GIB),
    }
    crossed = eviction_thresholds.thresholds_met(thresholds, observations)
    assert [(threshold.signal, threshold.hard, threshold.grace) for threshold in crossed] == [
        ("memory.available", False, 90.0)
    ]


@pytest.mark.parametrize(
    ("hard", "soft"),
    [({"memory.free": "1Gi"}, {}), ({"memory.available": "lots"}, {}), ({}, {"memory.available": "1Gi"})],
)
def test_invalid_eviction_thresholds_are_rejected(hard: dict[str, str], soft: dict[str, str]) -> None:
    with pytest.raises(UsageError):
        eviction_thresholds.parse(hard, soft, {}, {})


def test_eviction_threshold_stays_met_until_minimum_reclaim() -> None:
    thresholds = eviction_thresholds.parse({"memory.available": "1Gi"}, {}, {}, {"memory.available": "1Gi"})
    observations = {"memory.available": eviction_thresholds.Observation(3 * GIB // 2, 4 * GIB)}
    assert eviction_thresholds.thresholds_met(thresholds, observations) == ()
    assert eviction_thresholds.thresholds_met(thresholds, observations, thresholds) == thresholds
    part = eviction_thresholds.parse({"memory.available": "25%"}, {}, {}, {"memory.available": "25%"})
    assert (
        eviction_thresholds.thresholds_met(part, observations),
        eviction_thresholds.thresholds_met(part, observations, part),
    ) == ((), part)


def test_eviction_ranks_by_exceeding_request_then_priority_then_usage() -> None:
    pods = [pod("within", "2Gi"), pod("important", "1Gi", 10), pod("over", "1Gi"), pod("far-over", "1Gi")]
    usage = {"within": GIB, "important": 4 * GIB, "over": 2 * GIB, "far-over": 3 * GIB}
    ranked = [
        ranked_pod["metadata"]["uid"]
        for ranked_pod in eviction_order.rank_for_eviction(pods, usage, "memory")
    ]
    assert ranked == ["far-over", "over", "important", "within"]


@pytest.mark.parametrize(
    ("spec", "usage", "message"),
    [
        (
            {"volumes": [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}], "containers": []},
            {"volume/v": 2 * 2**20},
            ("emptydirfs.limit", 'Usage of EmptyDir volume "v" exceeds the limit "1Mi". '),
        ),
        (
            {"containers": [{"name": "c", "resources": {"limits": {"ephemeral-storage": "1Mi"}}}]},
            {"container/c": 2 * 2**20},
            (
                "ephemeralpodfs.limit",
                "Pod ephemeral local storage usage exceeds the total limit of containers 1Mi. ",
            ),
        ),
        ({"volumes": [{"name": "v", "emptyDir": {}}], "containers": []}, {"volume/v": 10**12}, None),
    ],
)
def test_ephemeral_storage_violation_has_explanatory_message(
    spec: dict[str, Any], usage: dict[str, int], message: tuple[str, str] | None
) -> None:
    used = {part: DiskUsage(size) for part, size in usage.items()}
    assert ephemeral_storage_limits.storage_violation({"metadata": {}, "spec": spec}, used) == message


class Node:
    """A node whose stats and pods the test sets. It records evictions and their grace periods."""

    def __init__(
        self,
        root: Path,
        pods: list[dict[str, Any]],
        cgroups: Any = None,
        image_fs: str = "",
        **settings: Any,
    ) -> None:
        self.used: dict[str, dict[str, DiskUsage]] = {}
        self.observations: dict[str, eviction_thresholds.Observation] = {}
        self.evicted: list[tuple[str, int]] = []
        self.disrupted: list[str] = []
        self.messages: list[str] = []
        self.reclaimed = False
        self.unmeasured: dict[str, dict[str, DiskUsage]] = {}
        self.measuring_seconds = 0
        self.released = False
        self.annotations: list[dict[str, str]] = []
        self.without_finished_pods: dict[str, eviction_thresholds.Observation] = {}
        self.clock = FakeClock()
        effects = eviction.EvictionCallbacks(
            active=lambda: pods,
            evict=self._evict_pod,
            record=lambda *_: None,
            record_node=lambda *_: None,
            reclaim_disk=self._reclaim_disk,
            disk_usage=lambda pod: self.used.get(pod["metadata"]["uid"], {}),
            running=lambda uid: (),
            on_pressure=lambda: None,
            measure_disk=self._measure,
            released=lambda uids: self.released,
            remove_containers=self._remove_containers,
            record_annotated=lambda *event: self.annotations.append(event[-1]),
        )
        kubelet_config = config.KubeletConfiguration(**settings)
        self.manager = eviction.EvictionManager(
            kubelet_config, str(root), image_fs or str(root), self.clock, cgroups, effects
        )
        self.manager.observe_signals = lambda: self.observations  # type: ignore[method-assign]

    async def _measure(self) -> None:
        if self.measuring_seconds:
            await self.clock.sleep(self.measuring_seconds)
        self.used |= self.unmeasured

    async def _remove_containers(self) -> None:
        self.observations = self.observations | self.without_finished_pods

    async def _reclaim_disk(self) -> None:
        self.reclaimed = True

    def _evict_pod(self, uid: str, text: str, grace: int, disrupted: bool) -> None:
        self.evicted.append((uid, grace))
        self.disrupted += [uid] if disrupted else []
        self.messages.append(text)


async def test_storage_limit_eviction_has_1s_grace_and_spares_critical_and_static_pods(
    tmp_path: Path,
) -> None:
    static = {"annotations": {"kubernetes.io/config.source": "file"}}
    limited = {"volumes": [{"emptyDir": {"sizeLimit": "1Mi"}, "name": "v"}], "containers": []}
    pods = [
        {"metadata": {"name": name, "uid": name, **metadata}, "spec": {"priority": priority, **limited}}
        for name, priority, metadata in (
            ("ordinary", 0, {}),
            ("critical", 2 * 10**9, {}),
            ("static", 0, static),
        )
    ]
    node = Node(tmp_path, pods)
    node.used = {name: {"volume/v": DiskUsage(2**21)} for name in ("ordinary", "critical", "static")}
    assert await node.manager.check() == ["ordinary"]
    assert (node.evicted, node.disrupted) == ([("ordinary", 1)], [])


@pytest.mark.parametrize(
    ("signal", "first", "message"),
    [
        ("nodefs.available", "large", "ephemeral-storage. Threshold quantity: 2Gi, available: 1Gi. "),
        ("nodefs.inodesFree", "many", "inodes. Threshold quantity: 2Gi, available: 1073741824. "),
    ],
)
async def test_pod_using_most_of_starved_resource_is_evicted_first(
    tmp_path: Path, signal: str, first: str, message: str
) -> None:
    node = Node(tmp_path, [pod("large"), pod("many")], eviction_hard={signal: "2Gi"})
    node.used = {"large": {"logs": DiskUsage(2**30, 1)}, "many": {"logs": DiskUsage(2**20, 10**6)}}
    node.observations = {signal: eviction_thresholds.Observation(GIB, 10 * GIB)}
    assert await node.manager.check() == node.disrupted == [first]
    assert node.messages == [f"The node was low on resource: {message}"]


async def test_each_soft_threshold_waits_for_its_own_grace_period(tmp_path: Path) -> None:
    node = Node(
        tmp_path,
        [pod("a")],
        eviction_hard={"memory.available": "1Gi"},
        eviction_soft={"memory.available": "2Gi"},
        eviction_soft_grace_period={"memory.available": "1m"},
        eviction_max_pod_grace_period=20,
    )
    available = {"soft": 3 * GIB // 2, "hard": GIB // 2}

    async def check(kind: str) -> list[tuple[str, int]]:
        node.evicted.clear()
        node.observations = {"memory.available": eviction_thresholds.Observation(available[kind], 4 * GIB)}
        await node.manager.check()
        return list(node.evicted)

    assert await check("soft") == []
    assert await check("hard") == [("a", 1)]
    await node.clock.advance(59)
    assert await check("soft") == []
    await node.clock.advance(1)
    assert await check("soft") == [("a", 20)]


def test_pid_eviction_ranks_by_priority_before_process_count() -> None:
    pods = [pod("few"), pod("many"), pod("important", priority=1)]
    ranked = eviction_order.rank_for_eviction(pods, {"few": 1, "many": 9, "important": 99}, "pids")
    assert [ranked_pod["metadata"]["uid"] for ranked_pod in ranked] == ["many", "few", "important"]


class Cgroups:
    """All pods together have 1 GiB, most of which is in use."""

    v2 = True

    def file(self, name: tuple[str, ...], _: str, file: str) -> str:
        if name != ("kubepods",):
            return ""
        return {"memory.max": f"{GIB}\n", "memory.current": f"{GIB - 10}\n"}.get(file, "inactive_file 5\n")


async def test_pods_are_evicted_when_kubepods_cgroup_is_low_on_memory(tmp_path: Path) -> None:
    settings = {"eviction_hard": {"memory.available": "1Mi"}}
    node = Node(tmp_path, [pod("a")], cgroups=Cgroups(), **settings)
    node.observations = eviction.EvictionManager.observe_signals(node.manager)
    assert node.observations["allocatableMemory.available"] == eviction_thresholds.Observation(15, GIB)
    node.observations["memory.available"] = eviction_thresholds.Observation(GIB, 2 * GIB)
    assert await node.manager.check() == ["a"]
    unenforced = Node(tmp_path, [pod("a")], cgroups=Cgroups(), enforce_node_allocatable=(), **settings)
    unenforced.observations = node.observations
    assert await unenforced.manager.check() == []


@pytest.mark.parametrize("signal", ["nodefs.available", "imagefs.available"])
async def test_dedicated_image_fs_is_reclaimed_only_for_imagefs_signal(tmp_path: Path, signal: str) -> None:
    node = Node(tmp_path, [pod("a")], image_fs="/proc", eviction_hard={signal: "2Gi"})
    node.observations = {signal: eviction_thresholds.Observation(GIB, 10 * GIB)}
    await node.manager.check()
    assert node.reclaimed is (signal == "imagefs.available")


@pytest.mark.parametrize("signal", ["nodefs.available", "nodefs.inodesFree"])
async def test_pods_are_ranked_by_their_current_disk_usage(tmp_path, signal):
    node = Node(tmp_path, [pod("bystander"), pod("hog")], eviction_hard={signal: "2Gi"})
    node.used = {"bystander": {"logs": DiskUsage(4096, 2)}}
    node.unmeasured = {"hog": {"volume/data": DiskUsage(8 * GIB, 10**6)}}
    node.observations = {signal: eviction_thresholds.Observation(GIB, 10 * GIB)}
    assert await node.manager.check() == ["hog"]


async def test_slow_disk_usage_measurement_does_not_block_eviction(tmp_path, monkeypatch):
    monkeypatch.setattr(eviction, "_MEASURE", 0.0)
    node = Node(tmp_path, [pod("bystander"), pod("hog")], eviction_hard={"nodefs.available": "2Gi"})
    node.used, node.measuring_seconds = {"hog": {"logs": DiskUsage(GIB)}}, 3600
    node.observations = {"nodefs.available": eviction_thresholds.Observation(GIB, 10 * GIB)}
    assert await node.manager.check() == ["hog"]


@pytest.mark.parametrize(("signal", "pause"), [("memory.available", 1), ("nodefs.available", 11)])
async def test_next_eviction_waits_until_evicted_pod_volumes_are_released(tmp_path, signal, pause):
    pods = [pod("hog"), pod("bystander", priority=1)]
    node = Node(tmp_path, pods, eviction_hard={signal: "2Gi"})
    node.observations = {signal: eviction_thresholds.Observation(GIB, 10 * GIB)}

    async def evicted_after(seconds):
        for _ in range(seconds):
            await node.clock.advance(1)
        return [uid for uid, _ in node.evicted]

    running = asyncio.create_task(node.manager.run())
    try:
        assert await evicted_after(1) == ["hog"]
        del pods[0]
        assert await evicted_after(20) == ["hog"]
        node.released = True
        assert await evicted_after(pause - 1) == ["hog"]
        assert await evicted_after(1) == ["hog", "bystander"]
    finally:
        running.cancel()


def test_zero_ephemeral_storage_limit_means_unlimited():
    containers = [
        {"name": name, "resources": {"limits": {"ephemeral-storage": limit}}}
        for name, limit in (("a", "0"), ("b", "1Gi"))
    ]
    pod = {"metadata": {}, "spec": {"containers": containers}}
    used = {"container/a": DiskUsage(4096, 1)}
    assert ephemeral_storage_limits.storage_violation(pod, used) is None


LOW_DISK = {"nodefs.available": eviction_thresholds.Observation(GIB, 10 * GIB)}


async def test_terminating_pod_is_evicted_before_a_smaller_one(tmp_path):
    terminating = pod("terminating")
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    node = Node(tmp_path, [pod("small"), terminating], eviction_hard={"nodefs.available": "2Gi"})
    node.used = {"small": {"logs/c": DiskUsage(10 << 20)}, "terminating": {"logs/c": DiskUsage(7 * GIB)}}
    node.observations = LOW_DISK
    await node.manager.check()
    assert node.evicted == [("terminating", 1)]
    assert "Container c was using 7Gi, request is 0" in node.messages[0]
    assert node.annotations == [
        {
            "offending_containers": "c",
            "offending_containers_usage": "7Gi",
            "starved_resource": "ephemeral-storage",
        }
    ]


async def test_storage_limits_apply_to_a_terminating_pod(tmp_path):
    terminating = pod("terminating")
    terminating["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    terminating["spec"]["volumes"] = [{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}]
    node = Node(tmp_path, [terminating])
    node.used = {"terminating": {"volume/v": DiskUsage(GIB)}}
    assert await node.manager.check() == ["terminating"]


async def test_containers_of_finished_pods_are_removed_before_a_pod_is_evicted(tmp_path):
    node = Node(tmp_path, [pod("running")], eviction_hard={"nodefs.available": "2Gi"})
    node.observations = LOW_DISK
    node.without_finished_pods = {"nodefs.available": eviction_thresholds.Observation(5 * GIB, 10 * GIB)}
    assert await node.manager.check() == []


@pytest.mark.parametrize(
    ("used", "dedicated", "offender"),
    [
        pytest.param({"logs/main": 600, "container/main": 600}, False, "main", id="logs-and-layer"),
        pytest.param({"logs/sidecar": 1200}, False, "sidecar", id="sidecar"),
        pytest.param({"logs/main": 600, "container/main": 600}, True, None, id="dedicated-image-fs"),
    ],
)
def test_container_storage_limit_covers_logs_and_sidecars(used, dedicated, offender):
    limited = {"resources": {"limits": {"ephemeral-storage": "1k"}}}
    spec = {
        "containers": [{"name": "main", **limited}],
        "initContainers": [{"name": "sidecar", "restartPolicy": "Always", **limited}],
    }
    usage = {part: DiskUsage(size) for part, size in used.items()}
    violation = ephemeral_storage_limits.storage_violation(
        {"spec": spec}, usage, dedicated_image_fs=dedicated
    )
    message = f'Container {offender} exceeded its local ephemeral storage limit "1k". '
    assert violation == (offender and ("ephemeralcontainerfs.limit", message))


def test_eviction_message_names_sidecars_and_the_pod_level_request():
    large = pod("large")
    large["spec"] |= {"initContainers": [{"name": "proxy"}], "resources": {"requests": {"memory": "1Gi"}}}
    assert eviction_thresholds.offending_containers_message(large, "memory", {"proxy": GIB}).startswith(
        "Container proxy was"
    )
    text = "Pod large was using 2Gi, request is 1Gi, has larger consumption of memory. "
    assert eviction_thresholds.pod_consumption_message(large, "memory", 2 * GIB) == text


def test_eviction_percentages_are_rounded_as_in_upstream():
    (threshold,) = eviction_thresholds.parse({"nodefs.available": "10%"}, {}, {}, {})
    assert threshold.threshold_quantity(10**11) == 10_000_000_149


@pytest.mark.parametrize("text", ["0%", "100%"])
def test_disabled_soft_eviction_threshold_needs_no_grace_period(text):
    assert eviction_thresholds.parse({}, {"nodefs.available": text}, {}, {}) == ()


def test_soft_eviction_threshold_without_grace_period_is_hard():
    (threshold,) = eviction_thresholds.parse({}, {"memory.available": "1Gi"}, {"memory.available": "0s"}, {})
    assert threshold.hard


async def test_pod_disk_usage_counts_etc_hosts_config_maps_and_running_container(tmp_path):
    attributes = {"metadata": {"name": "c"}, "labels": {"io.kubernetes.pod.uid": "p"}}
    stats = [
        cri.ContainerStats(
            attributes={"id": name, **attributes}, writable_layer={"used_bytes": {"value": size}}
        )
        for name, size in (("running", 1), ("exited", GIB))
    ]

    measured = pod("p")
    measured["metadata"]["namespace"] = "n"
    measured["spec"]["volumes"] = [{"name": "v", "configMap": {"name": "settings"}}]
    for file in ("p/etc-hosts", "p/volumes/kubernetes.io~configmap/v/key", "n_p_p/c/0.log"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_bytes(b"x" * 8192)
    storage = local_storage.LocalStorage(
        FakeRuntime(container_stats=stats),
        FakeClock(),
        log_root=str(tmp_path),
        pods=lambda: [measured],
        pod_dir=lambda uid: str(tmp_path / uid),
        is_running=lambda _, container_id: container_id == "running",
    )
    await storage.measure_pod_usage()
    usage = storage.pod_usage(measured)
    assert usage["container/c"].size == 1
    assert [usage[part].inodes for part in ("etc-hosts", "volume/v", "logs/c")] == [1, 1, 1]
    labels = {"uid": "p", "namespace": "n", "pod": "p", "container": "c"}
    assert (
        REGISTRY.get_sample_value("kubelet_container_log_filesystem_used_bytes", labels)
        == usage["logs/c"].size
    )


def test_disk_usage_counts_hard_links_once(tmp_path):
    (tmp_path / "file").write_bytes(b"x" * 65536)
    before = local_storage.directory_usage(str(tmp_path))
    (tmp_path / "link").hardlink_to(tmp_path / "file")
    assert local_storage.directory_usage(str(tmp_path)) == before


@pytest.mark.parametrize("signal", ["nodefs.available", "imagefs.available", "nodefs.inodesFree"])
@pytest.mark.parametrize(
    ("hog_usage", "seconds_later", "available", "evicted"),
    [
        pytest.param(8 * GIB, 60, [GIB], [], id="the space is still being freed"),
        pytest.param(8 * GIB, 121, [GIB], ["bystander"], id="the space never returns"),
        pytest.param(8 * GIB, 60, [GIB // 4], ["bystander"], id="the disk keeps filling"),
        pytest.param(GIB // 2, 60, [GIB], ["bystander"], id="the pod did not use enough"),
        pytest.param(8 * GIB, 60, [9 * GIB, GIB], ["bystander"], id="the disk fills a second time"),
    ],
)
async def test_disk_eviction_waits_for_the_space_of_an_evicted_pod(
    tmp_path, signal, hog_usage, seconds_later, available, evicted
):
    pods = [pod("hog"), pod("bystander")]
    node = Node(tmp_path, pods, eviction_hard={signal: "2Gi"})
    node.used = {
        "hog": {"container/main": DiskUsage(hog_usage, hog_usage)},
        "bystander": {"container/main": DiskUsage(hog_usage // 4, hog_usage // 4)},
    }
    node.observations = {signal: eviction_thresholds.Observation(GIB, 10 * GIB)}
    assert await node.manager.check() == ["hog"]
    del pods[0]
    await node.clock.advance(seconds_later)
    later = []
    for amount in available:
        node.observations = {signal: eviction_thresholds.Observation(amount, 10 * GIB)}
        later += await node.manager.check()
    assert later == evicted


@pytest.mark.parametrize(
    ("bystander_usage", "seconds_later", "available", "evicted"),
    [
        pytest.param(28 << 10, 60, 3 * GIB, [], id="the layer was larger than the runtime reported"),
        pytest.param(28 << 10, 60, GIB, [], id="the pod wrote more before it was killed"),
        pytest.param(28 << 10, 121, GIB, ["bystander"], id="the space never returns"),
        pytest.param(GIB // 4, 60, GIB, ["bystander"], id="the other pod has grown"),
    ],
)
async def test_disk_eviction_spares_small_pods_while_a_large_pod_is_deleted(
    tmp_path, bystander_usage, seconds_later, available, evicted
):
    thresholds = {"nodefs.available": "2Gi", "imagefs.available": "4Gi"}
    pods = [pod("hog"), pod("bystander")]
    node = Node(tmp_path, pods, eviction_hard=thresholds)
    node.used = {"hog": {"container/main": DiskUsage(GIB // 2, 1)}}
    node.observations = dict.fromkeys(thresholds, eviction_thresholds.Observation(3 * GIB, 30 * GIB))
    assert await node.manager.check() == ["hog"]
    del pods[0]
    await node.clock.advance(seconds_later)
    node.used = {"bystander": {"container/main": DiskUsage(bystander_usage, 1)}}
    node.observations = dict.fromkeys(thresholds, eviction_thresholds.Observation(available, 30 * GIB))
    assert await node.manager.check() == evicted


def test_node_reserves_its_hard_eviction_thresholds(tmp_path):
    node = Node(
        tmp_path,
        [],
        kube_reserved={"memory": "1"},
        eviction_hard={"memory.available": "10", "nodefs.available": "20", "pid.available": "30"},
        eviction_soft={"memory.available": "40"},
        eviction_soft_grace_period={"memory.available": "1m"},
    )
    assert node.manager.reserved_resources == {"memory": "11", "ephemeral-storage": "20"}


@pytest.mark.parametrize(
    ("low", "resource", "conditions"),
    [
        (
            ["nodefs.available", "pid.available", "memory.available"],
            "memory",
            "DiskPressure PIDPressure MemoryPressure",
        ),
        (["nodefs.available", "pid.available"], "pids", "DiskPressure PIDPressure"),
    ],
)
@pytest.mark.parametrize("period", [0, 300])
async def test_memory_is_reclaimed_first_and_pressure_outlasts_it(
    tmp_path, low, resource, conditions, period
):
    pods = [pod("critical", priority=2 * 10**9), pod("a")]
    node = Node(
        tmp_path, pods, eviction_hard=dict.fromkeys(low, "2"), eviction_pressure_transition_period=period
    )
    node.observations = dict.fromkeys(low, eviction_thresholds.Observation(1, 10))
    assert (await node.manager.check(), node.reclaimed) == (["a"], False)
    assert f"low on resource: {resource}." in node.messages[0]
    assert node.manager.pressure_conditions == dict.fromkeys(conditions.split(), True)
    pods.pop()
    assert await node.manager.check() == []
    node.observations = {}
    for seconds, has_pressure in ((299, bool(period)), (1, False)):
        await node.clock.advance(seconds)
        await node.manager.check()
        assert node.manager.pressure_conditions == dict.fromkeys(conditions.split(), has_pressure)


def test_signal_that_cannot_be_measured_does_not_hide_the_others():
    thresholds = eviction_thresholds.parse(
        dict.fromkeys(("pid.available", "nodefs.inodesFree", "memory.available"), "2"), {}, {}, {}
    )
    observations = {
        "nodefs.inodesFree": eviction_thresholds.Observation(0, 0),
        "memory.available": eviction_thresholds.Observation(1, 10),
    }
    assert eviction_thresholds.thresholds_met(thresholds, observations) == thresholds[2:]


def test_only_the_hard_memory_threshold_applies_to_allocatable_memory():
    hard, soft = {"memory.available": "1", "pid.available": "2"}, {"memory.available": "3"}
    thresholds = eviction_thresholds.parse(hard, soft, {"memory.available": "1m"}, {})
    assert [item.amount for item in eviction_thresholds.allocatable_memory_thresholds(thresholds)] == [1]


@pytest.mark.parametrize(("image_fs", "is_dedicated"), [("", False), ("/proc", True)])
async def test_storage_limits_depend_on_whether_images_have_their_own_disk(
    tmp_path, monkeypatch, image_fs, is_dedicated
):
    calls = []
    monkeypatch.setattr(
        eviction, "storage_violation", lambda *_, dedicated_image_fs: calls.append(dedicated_image_fs)
    )
    pods = [pod("unlimited"), builders.pod(uid="p", limits={"ephemeral-storage": "1"})]
    assert await Node(tmp_path, pods, image_fs=image_fs).manager.check() == []
    assert calls == [is_dedicated]
