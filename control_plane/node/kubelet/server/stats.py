"""Resource use of the node, its pods and containers: /stats/summary and /metrics/resource.

Figures come from the runtime (containers), the cgroups (pods, node) and the disks.

Source: k8s.io/kubelet/pkg/apis/stats/v1alpha1/types.go, kubernetes pkg/kubelet/stats/cri_stats_provider.go.
"""

import asyncio
import functools
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from control_plane.api import meta, v1
from control_plane.lib.clock import Clock
from control_plane.lib.files.disk_usage import DiskUsage
from control_plane.node.kubelet import local_storage, machine, pod_util, swap
from control_plane.node.kubelet.cri import client, labels, state
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cgroups, pleg
from control_plane.node.kubelet.server import kernel_stats, system_containers
from control_plane.node.kubelet.server.system_containers import psi_stats
from control_plane.node.kubelet.swap import SwapUsage

#: Entries of the CPU time history that are not containers.
_NOT_CONTAINERS: Final = frozenset({"/", "kubelet", "misc", "pods"})


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """One container's resource usage. CPU time is in nanoseconds since it started.

    ``of_pod`` is the CPU time and working set of its pod's cgroup. That includes the sandbox, earlier
    containers and memory-backed volumes.
    """

    pod_uid: str
    pod: str
    namespace: str
    name: str
    id: str
    started_at: float
    cpu_total: int
    cpu_rate: int
    working_set: int
    usage: int
    rss: int
    page_faults: int
    layer_bytes: int
    layer_inodes: int
    swap: SwapUsage | None = None
    available: int = 0
    major_page_faults: int = 0
    of_pod: tuple[int, int] | None = None


class StatsProvider:
    """Collects resource usage and computes CPU rates between samples."""

    def __init__(
        self,
        runtime: client.RuntimeClient,
        clock: Clock,
        cgroup_manager: cgroups.CgroupManager | None,
        *,
        node_name: str,
        root_dir: str,
        pods: Callable[[], Sequence[v1.Pod]],
        storage: local_storage.LocalStorage,
        status: pleg.RuntimeCache,
        image_fs: str,
        container_fs: str = "",
        claimed: Callable[[str], Sequence[Mapping[str, Any]]],
        system_cgroup: str = "",
        runtime_cgroup: str = "",
    ) -> None:
        self._runtime = runtime
        self._clock = clock
        self._cgroup_manager = cgroup_manager
        self._node_name = node_name
        self._root_dir = root_dir
        self._list_pods = pods
        self._local_storage = storage
        self._pod_status_cache = status
        self._image_fs_path, self._container_fs_path = image_fs, container_fs or image_fs
        self._pvc_volume_stats = claimed
        self._system_cgroup, self._runtime_cgroup = system_cgroup, runtime_cgroup
        self._previous_cpu_samples: dict[str, tuple[int, int]] = {}
        self._start_time = meta.format_time(clock.now())

    async def containers(self) -> list[Usage]:
        """Returns the usage of all running containers. Rates cover the time since the last call."""
        all_stats = await self._runtime.list_container_stats()
        pods = {meta.uid_of(pod): pod for pod in self._list_pods()}
        live_keys = {stats.attributes.id for stats in all_stats} | pods.keys() | _NOT_CONTAINERS
        for stale_key in self._previous_cpu_samples.keys() - live_keys:
            del self._previous_cpu_samples[stale_key]
        usages = [
            usage for usage in (self._usage_from_cri_stats(stats) for stats in all_stats) if usage.started_at
        ]
        if self._cgroup_manager is None:
            return usages
        return await asyncio.to_thread(self._add_cgroup_stats, self._cgroup_manager, usages, pods)

    def _add_cgroup_stats(
        self, manager: cgroups.CgroupManager, usages: Sequence[Usage], pods: Mapping[str, v1.Pod]
    ) -> list[Usage]:
        """Adds what the runtime does not report."""
        machine_swap = swap.of_machine() if manager.v2 else None
        totals = {}
        for uid, pod in pods.items():
            read_file = functools.partial(manager.file, cgroups.pod_cgroup_name(pod))
            if cpu_time := system_containers.cgroup_cpu_nanoseconds(read_file, manager.v2):
                totals[uid] = cpu_time, cgroups.read_memory_usage(read_file, manager.v2).working_set
        result = []
        for usage in usages:
            container_swap = None
            if machine_swap is not None and usage.pod_uid in pods:
                container_swap = swap.container_swap_usage(
                    self._cgroup_reader(pods[usage.pod_uid], usage.id), machine_swap
                )
            result.append(
                msgspec.structs.replace(usage, swap=container_swap, of_pod=totals.get(usage.pod_uid))
            )
        return result

    def _usage_from_cri_stats(self, stats: cri.ContainerStats) -> Usage:
        attributes, cpu, memory = stats.attributes, stats.cpu, stats.memory
        total, timestamp = cpu.usage_core_nano_seconds.value, cpu.timestamp
        rate = cpu.usage_nano_cores.value
        previous_sample = self._previous_cpu_samples.get(attributes.id)
        if not rate and previous_sample is not None and timestamp > previous_sample[1]:
            rate = (total - previous_sample[0]) * 1_000_000_000 // (timestamp - previous_sample[1])
        if previous_sample is None or timestamp > previous_sample[1]:
            self._previous_cpu_samples[attributes.id] = (total, timestamp)
        uid, name = attributes.labels.get(labels.POD_UID, ""), attributes.metadata.name
        return Usage(
            pod_uid=uid,
            pod=attributes.labels.get(labels.POD_NAME, ""),
            namespace=attributes.labels.get(labels.POD_NAMESPACE, ""),
            name=name,
            id=attributes.id,
            started_at=_container_start_time(self._pod_status_cache.get(uid), attributes.id),
            cpu_total=total,
            cpu_rate=max(0, rate),
            working_set=memory.working_set_bytes.value,
            usage=memory.usage_bytes.value,
            rss=memory.rss_bytes.value,
            page_faults=memory.page_faults.value,
            major_page_faults=memory.major_page_faults.value,
            available=memory.available_bytes.value,
            layer_bytes=stats.writable_layer.used_bytes.value,
            layer_inodes=stats.writable_layer.inodes_used.value,
        )

    def node_cpu_usage(self) -> tuple[int, int]:
        """Returns the node's CPU time since boot in nanoseconds, and its current usage in nanocores."""
        total = machine.cpu_nanoseconds()
        return total, self._cpu_usage_rate("/", total)

    def _cpu_usage_rate(self, name: str, total: int) -> int:
        """Returns the CPU usage in nanocores since the stored sample, which is replaced at most once a
        second.
        """
        now, previous_sample, rate = (
            int(self._clock.monotonic() * 1e9),
            self._previous_cpu_samples.get(name),
            0,
        )
        if previous_sample is not None and now > previous_sample[1]:
            rate = (total - previous_sample[0]) * 1_000_000_000 // (now - previous_sample[1])
        if previous_sample is None or now - previous_sample[1] > 1_000_000_000:
            self._previous_cpu_samples[name] = (total, now)
        return max(0, rate)

    # ---- /stats/summary
    async def build_stats_summary(self) -> dict[str, Any]:
        await self._local_storage.measure_if_stale()
        usages = await self.containers()
        images = await self._image_fs_usage()
        now = meta.format_time(self._clock.now())
        node_fs = _fs_summary(machine.disk(self._root_dir), now)
        layer_fs = _fs_summary(machine.disk(self._container_fs_path), now)
        memory = machine.memory_stats()
        total, rate = self.node_cpu_usage()
        max_pids, process_count = machine.pid_stats()
        boot_time = meta.format_time(_utc_datetime(_boot_time()))
        node = {
            "nodeName": self._node_name,
            "startTime": boot_time,
            "cpu": {
                "time": now,
                "usageNanoCores": rate,
                "usageCoreNanoSeconds": total,
                **psi_stats(_read_node_pressure, "cpu"),
            },
            "memory": {
                "time": now,
                **psi_stats(_read_node_pressure, "memory"),
                "availableBytes": memory.available,
                "usageBytes": memory.usage,
                "workingSetBytes": memory.working_set,
                "rssBytes": memory.rss,
                **system_containers.page_faults(lambda *_: kernel_stats.read_proc_file("vmstat"), v2=True),
            },
            "io": {"time": now, **psi_stats(_read_node_pressure, "io")},
            **_swap_summary([swap.of_machine()], now),
            "network": _network_summary(kernel_stats.read_proc_file("net/dev"), _default_interface(), now),
            "fs": node_fs,
            "runtime": {
                "imageFs": _fs_summary(machine.disk(self._image_fs_path), now) | images,
                "containerFs": layer_fs | (images if self._container_fs_path == self._image_fs_path else {}),
            },
            "rlimit": {"time": now, "maxpid": max_pids, "curproc": process_count},
        }
        if self._cgroup_manager is not None:
            node["systemContainers"] = [
                *system_containers.system_container_stats(
                    self._cgroup_manager,
                    self._cpu_usage_rate,
                    now,
                    started=self._start_time,
                    booted=boot_time,
                    system=self._system_cgroup,
                    runtime=self._runtime_cgroup,
                )
            ]
        running_uids = {usage.pod_uid for usage in usages}
        pods = [pod for pod in self._list_pods() if meta.uid_of(pod) in running_uids]
        # This reads several files per container, so keep it off the event loop.
        pod_stats = await asyncio.to_thread(
            lambda: [self._pod_summary(pod, usages, node_fs, layer_fs, now) for pod in pods],
        )
        return {"node": node, "pods": pod_stats}

    async def _image_fs_usage(self) -> dict[str, int]:
        """Returns what the runtime uses of the image filesystem, which it may share with other data."""
        for usage in (await self._runtime.image_fs_info()).image_filesystems:
            return {"usedBytes": usage.used_bytes.value, "inodesUsed": usage.inodes_used.value}
        return {}

    def _pod_summary(
        self,
        pod: v1.Pod,
        usages: Sequence[Usage],
        node_fs: Mapping[str, Any],
        layer_fs: Mapping[str, Any],
        now: str,
    ) -> dict[str, Any]:
        uid = meta.uid_of(pod)
        pod_usages = [usage for usage in usages if usage.pod_uid == uid]
        storage = self._local_storage.pod_usage(pod)
        volumes: list[Mapping[str, Any]] = [*self._pvc_volume_stats(uid)]
        for key, disk_usage in storage.items():
            key_prefix, _, name = key.partition("/")
            if key_prefix == "volume":
                volumes.append({**node_fs, **_disk_usage_fields(disk_usage), "time": now, "name": name})
        sandboxes = self._pod_status_cache.get(uid).sandboxes
        started_at = sandboxes[0].created_at / 1e9 if sandboxes else pod_usages[0].started_at
        result: dict[str, Any] = {
            "podRef": {"name": meta.name_of(pod), "namespace": meta.namespace_of(pod), "uid": uid},
            "startTime": meta.format_time(_utc_datetime(started_at)),
            "containers": [
                {
                    **_container_summary(usage, layer_fs, now, self._cgroup_reader(pod, usage.id)),
                    "logs": {
                        **node_fs,
                        **_disk_usage_fields(storage.get(f"logs/{usage.name}", DiskUsage())),
                    },
                }
                for usage in pod_usages
            ],
            "process_stats": {
                "process_count": sum(
                    len(self._cgroup_reader(pod, usage.id)("memory", "cgroup.procs").split())
                    for usage in pod_usages
                )
            },
            "cpu": {
                "time": now,
                "usageNanoCores": sum(usage.cpu_rate for usage in pod_usages),
                "usageCoreNanoSeconds": sum(usage.cpu_total for usage in pod_usages),
            },
            "memory": {
                "time": now,
                "usageBytes": sum(usage.usage for usage in pod_usages),
                "workingSetBytes": sum(usage.working_set for usage in pod_usages),
                "rssBytes": sum(usage.rss for usage in pod_usages),
                "availableBytes": sum(usage.available for usage in pod_usages),
                "pageFaults": sum(usage.page_faults for usage in pod_usages),
                "majorPageFaults": sum(usage.major_page_faults for usage in pod_usages),
            },
            **_swap_summary([usage.swap for usage in pod_usages], now),
            "ephemeral-storage": {
                **node_fs,
                "time": now,
                **_disk_usage_fields(local_storage.pod_total(storage)),
            },
        }
        if self._cgroup_manager is not None and any(usage.of_pod for usage in pod_usages):
            read_file = functools.partial(self._cgroup_manager.file, cgroups.pod_cgroup_name(pod))
            result |= system_containers.cgroup_stats(
                uid, read_file, self._cgroup_manager.v2, self._cpu_usage_rate, now
            )
        if volumes:
            result["volume"] = volumes
        if sandboxes and not pod_util.is_host_network(pod):
            net_dev = kernel_stats.read_sandbox_net_dev(self._cgroup_reader(pod, sandboxes[0].id))
            if net_dev:
                result["network"] = _network_summary(net_dev, "eth0", now)
        return result

    def _cgroup_reader(self, pod: v1.Pod, container_id: str) -> kernel_stats.Read:
        if self._cgroup_manager is None:
            return lambda _controller, _file: ""
        return self._cgroup_manager.container_file_reader(cgroups.pod_cgroup_name(pod), container_id)


def _container_start_time(pod: state.PodRuntimeStatus, container_id: str) -> float:
    """When a running container started; 0 for any other, such as an earlier instance of the same name."""
    return next(
        (status.started_at / 1e9 for status in pod.running_containers if status.id == container_id), 0.0
    )


def _container_summary(
    usage: Usage, layer_fs: Mapping[str, Any], now: str, read_file: kernel_stats.Read
) -> dict[str, Any]:
    return {
        "name": usage.name,
        "startTime": meta.format_time(_utc_datetime(usage.started_at)),
        "cpu": {
            "time": now,
            "usageNanoCores": usage.cpu_rate,
            "usageCoreNanoSeconds": usage.cpu_total,
            **psi_stats(read_file, "cpu"),
        },
        "io": {"time": now, **psi_stats(read_file, "io")},
        "memory": {
            "time": now,
            **psi_stats(read_file, "memory"),
            "usageBytes": usage.usage,
            "workingSetBytes": usage.working_set,
            "rssBytes": usage.rss,
            "pageFaults": usage.page_faults,
            "majorPageFaults": usage.major_page_faults,
            **({"availableBytes": usage.available} if usage.available else {}),
        },
        **_swap_summary([usage.swap], now),
        "rootfs": {**layer_fs, "usedBytes": usage.layer_bytes, "inodesUsed": usage.layer_inodes},
    }


def _swap_summary(swap_usages: Sequence[swap.SwapUsage | None], now: str) -> dict[str, Any]:
    reported_swaps = [item for item in swap_usages if item is not None]
    if not reported_swaps:
        return {}
    used_bytes, available_bytes = (
        sum(item.used for item in reported_swaps),
        sum(item.available for item in reported_swaps),
    )
    return {"swap": {"time": now, "swapAvailableBytes": available_bytes, "swapUsageBytes": used_bytes}}


def _utc_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def _fs_summary(disk: machine.Disk, now: str) -> dict[str, Any]:
    return {
        "time": now,
        "availableBytes": disk.available,
        "capacityBytes": disk.capacity,
        "usedBytes": disk.used,
        "inodesFree": disk.inodes_free,
        "inodes": disk.inodes,
        "inodesUsed": disk.inodes - disk.inodes_free,
    }


def _disk_usage_fields(disk_usage: DiskUsage) -> dict[str, int]:
    return {"usedBytes": disk_usage.size, "inodesUsed": disk_usage.inodes}


def _network_summary(text: str, default: str, now: str) -> dict[str, Any]:
    """Builds network statistics, with the ``default`` interface's counters at the top level."""
    interfaces = kernel_stats.parse_interfaces(text)
    default_interface: dict[str, Any] = next((item for item in interfaces if item["name"] == default), {})
    return {"time": now, **default_interface, "interfaces": interfaces}


def _read_node_pressure(resource: str, _: str) -> str:
    return kernel_stats.read_proc_file(f"pressure/{resource}")


def _default_interface() -> str:
    with open("/proc/net/route", encoding="ascii") as stream:
        for line in stream.readlines()[1:]:
            fields = line.split()
            if fields[1] == "00000000":
                return fields[0]
    return ""


def _boot_time() -> int:
    with open("/proc/stat", encoding="ascii") as stream:
        return next((int(line.split()[1]) for line in stream if line.startswith("btime")), 0)


# ---- Prometheus text
def _escape_label_value(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")


def format_sample(name: str, labels_: Mapping[str, str], value: float | int, stamp: str = "") -> str:
    text = ",".join(f'{key}="{_escape_label_value(item)}"' for key, item in labels_.items())
    return f"{name}{{{text}}} {value}{stamp}" if text else f"{name} {value}{stamp}"


def _format_metric_family(
    name: str,
    metric_type: str,
    text: str,
    samples: Sequence[tuple[Mapping[str, str], float | int]],
    stamp: str = "",
    stability: str = "STABLE",
) -> list[str]:
    header_lines = [f"# HELP {name} [{stability}] {text}", f"# TYPE {name} {metric_type}"]
    return [*header_lines, *(format_sample(name, labels_, value, stamp) for labels_, value in samples)]


def _swap_metrics(
    node_swap: swap.SwapUsage,
    containers: Sequence[tuple[Mapping[str, str], swap.SwapUsage | None]],
    pods: Sequence[tuple[Mapping[str, str], Sequence[Usage]]],
    format_family: Callable[..., list[str]],
) -> list[str]:
    reported_swaps = [(labels_, item) for labels_, item in containers if item is not None]
    by_pod = [
        (labels_, sum(item.swap.used for item in pod_usages if item.swap is not None))
        for labels_, pod_usages in pods
        if any(item.swap is not None for item in pod_usages)
    ]
    lines: list[str] = []
    for owner, metric, samples in (
        ("container", "usage", [(labels_, item.used) for labels_, item in reported_swaps]),
        ("container", "limit", [(labels_, item.used + item.available) for labels_, item in reported_swaps]),
        ("node", "usage", [({}, node_swap.used)]),
        ("pod", "usage", by_pod),
    ):
        text = f"Current amount of the {owner} swap {metric} in bytes. Reported only on non-windows systems"
        lines += format_family(f"{owner}_swap_{metric}_bytes", "gauge", text, samples, stability="ALPHA")
    return lines


def pod_cpu_and_memory_totals(containers: Sequence[Usage]) -> tuple[int, int]:
    """Returns a pod's CPU time and working set. Unlike the sums, its cgroup's survive a container restart."""
    totals = sum(usage.cpu_total for usage in containers), sum(usage.working_set for usage in containers)
    return containers[0].of_pod or totals


def render_resource_metrics(usages: Sequence[Usage], node_cpu: int, node_memory: int, now: datetime) -> str:
    """Renders /metrics/resource. Samples are stamped with ``now``, because clients derive rates from them.

    Source: pkg/kubelet/metrics/collectors/resource_metrics.go.
    """
    format_family = functools.partial(_format_metric_family, stamp=f" {int(now.timestamp() * 1000)}")

    def container_labels(usage: Usage) -> dict[str, str]:
        return {"container": usage.name, "namespace": usage.namespace, "pod": usage.pod}

    by_pod: dict[tuple[str, str], list[Usage]] = {}
    for usage in usages:
        by_pod.setdefault((usage.namespace, usage.pod), []).append(usage)
    pods = [
        ({"namespace": namespace, "pod": pod}, pod_usages) for (namespace, pod), pod_usages in by_pod.items()
    ]
    lines = format_family(
        "container_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the container in core-seconds",
        [(container_labels(usage), usage.cpu_total / 1e9) for usage in usages],
    )
    lines += format_family(
        "container_memory_working_set_bytes",
        "gauge",
        "Current working set of the container in bytes",
        [(container_labels(usage), usage.working_set) for usage in usages],
    )
    lines += _format_metric_family(
        "container_start_time_seconds",
        "gauge",
        "Start time of the container since unix epoch in seconds",
        [(container_labels(usage), usage.started_at) for usage in usages],
    )
    lines += format_family(
        "node_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the node in core-seconds",
        [({}, node_cpu / 1e9)],
    )
    lines += format_family(
        "node_memory_working_set_bytes",
        "gauge",
        "Current working set of the node in bytes",
        [({}, node_memory)],
    )
    lines += format_family(
        "pod_cpu_usage_seconds_total",
        "counter",
        "Cumulative cpu time consumed by the pod in core-seconds",
        [(labels_, pod_cpu_and_memory_totals(pod_usages)[0] / 1e9) for labels_, pod_usages in pods],
    )
    lines += format_family(
        "pod_memory_working_set_bytes",
        "gauge",
        "Current working set of the pod in bytes",
        [(labels_, pod_cpu_and_memory_totals(pod_usages)[1]) for labels_, pod_usages in pods],
    )
    node_swap = swap.of_machine()
    if node_swap is not None:
        lines += _swap_metrics(
            node_swap, [(container_labels(usage), usage.swap) for usage in usages], pods, format_family
        )
    return "\n".join(lines) + "\n" + render_scrape_error(failed=False)


def render_scrape_error(*, failed: bool) -> str:
    """Renders the metric that is all of /metrics/resource if the runtime did not report its containers."""
    lines = _format_metric_family(
        "resource_scrape_error",
        "gauge",
        "1 if there was an error while getting container metrics, 0 otherwise",
        [({}, int(failed))],
    )
    return "\n".join(lines) + "\n"
