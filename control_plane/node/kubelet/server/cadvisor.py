"""Serves /metrics/cadvisor, the container and pod metrics that dashboards and alerts rely on.

CPU time and memory come from the runtime, network counters from the sandbox's namespace, and the rest from
cgroups.

Source: google/cadvisor metrics/prometheus.go, kubernetes pkg/kubelet/server/server.go (labels).
"""

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from control_plane.api import meta, v1
from control_plane.node.kubelet import machine, pod_util
from control_plane.node.kubelet.cri import state
from control_plane.node.kubelet.runtime import cgroups, pleg
from control_plane.node.kubelet.server import filesystem_stats, kernel_stats
from control_plane.node.kubelet.server.stats import Usage, format_sample

_CFS_PERIOD: Final = 100_000
#: The only name that ends like a counter's without being one.
_INODES: Final = "container_fs_inodes_total"

type Families = dict[str, list[str]]


class _LayerFilesystem(NamedTuple):
    device: str
    capacity: int = 0


class Cadvisor:
    """Collects cAdvisor-compatible metrics. Without a cgroup ``manager``, it reports only the runtime's.

    ``container_fs`` is a path on the filesystem with the containers' writable layers.
    """

    def __init__(
        self,
        manager: cgroups.CgroupManager | None,
        status: pleg.RuntimeCache,
        facts: machine.Machine,
        container_fs: str = "/",
    ) -> None:
        self._cgroup_manager = manager
        self._pod_status_cache = status
        self._machine_info = facts
        self._container_fs_path = container_fs

    def render_metrics(self, pods: Sequence[v1.Pod], usages: Sequence[Usage], node_cpu: int) -> str:
        """Renders the metrics. It reads files, so call it in a thread. ``node_cpu`` is nanoseconds since
        boot.
        """
        families: Families = defaultdict(list)
        by_pod: dict[str, list[Usage]] = defaultdict(list)
        for usage in usages:
            by_pod[usage.pod_uid].append(usage)
        host_mounts = filesystem_stats.read_mounts()
        layers = _LayerFilesystem(filesystem_stats.device_for_path(self._container_fs_path, host_mounts))
        with contextlib.suppress(OSError):  # The runtime may create the directory with its first image.
            layers = layers._replace(capacity=machine.disk(self._container_fs_path).capacity)
        for pod in pods:
            self._add_pod_samples(pod, by_pod.get(meta.uid_of(pod), ()), layers, families)
        self._add_node_samples(node_cpu, host_mounts, families)
        text = []
        for name, lines in sorted(families.items()):
            is_counter = name.endswith("_total") and name != _INODES
            text.append(f"# TYPE {name} {'counter' if is_counter else 'gauge'}")
            text += lines
        return "\n".join(text) + "\n"

    def _add_pod_samples(
        self, pod: v1.Pod, usages: Sequence[Usage], layers: _LayerFilesystem, families: Families
    ) -> None:
        status = self._pod_status_cache.get(meta.uid_of(pod))
        name = cgroups.pod_cgroup_name(pod)
        pod_labels = {"namespace": meta.namespace_of(pod), "pod": meta.name_of(pod)}
        for usage in usages:
            container = status.find(usage.name)
            labels = {
                "container": usage.name,
                "id": self._cgroup_manager.container_path(name, usage.id)
                if self._cgroup_manager
                else f"/{usage.id}",
                "image": container.image if container is not None else "",
                "name": usage.id,
                **pod_labels,
            }
            _add_samples(families, labels, _runtime_samples(usage))
            _add_samples(families, labels, _writable_layer_samples(usage, layers))
            if container is not None:
                _add_samples(families, labels, _limit_samples(container))
            if self._cgroup_manager is not None:
                read_file = self._cgroup_manager.container_file_reader(name, usage.id)
                _add_samples(
                    families, labels, kernel_stats.cgroup_samples(read_file, self._cgroup_manager.v2)
                )
        if self._cgroup_manager is None:
            return
        labels = {
            "container": "",
            "id": self._cgroup_manager.cgroup_parent(name),
            "image": "",
            "name": "",
            **pod_labels,
        }
        if usages and usages[0].of_pod:
            cpu_time, working_set = usages[0].of_pod
            _add_samples(families, labels, [("cpu_usage_seconds_total", {"cpu": "total"}, cpu_time / 1e9)])
            _add_samples(families, labels, [("memory_working_set_bytes", {}, working_set)])
        if status.sandboxes and not pod_util.is_host_network(pod):
            net_dev = kernel_stats.read_sandbox_net_dev(
                self._cgroup_manager.container_file_reader(name, status.sandboxes[0].id)
            )
            _add_samples(families, labels, kernel_stats.network_samples(net_dev))

    def _add_node_samples(
        self, cpu: int, host_mounts: Sequence[filesystem_stats.Mount], families: Families
    ) -> None:
        labels = {"container": "", "id": "/", "image": "", "name": "", "namespace": "", "pod": ""}
        memory = machine.memory_stats()
        node_samples: tuple[kernel_stats.Sample, ...] = (
            ("cpu_usage_seconds_total", {"cpu": "total"}, cpu / 1e9),
            ("memory_working_set_bytes", {}, memory.working_set),
            ("memory_usage_bytes", {}, memory.usage),
            ("spec_memory_limit_bytes", {}, self._machine_info.memory),
        )
        _add_samples(families, labels, node_samples)
        _add_samples(
            families,
            labels,
            filesystem_stats.node_samples(host_mounts, kernel_stats.read_proc_file("diskstats")),
        )
        labels = {
            "machine_id": self._machine_info.machine_id,
            "system_uuid": self._machine_info.system_uuid,
            "boot_id": self._machine_info.boot_id,
        }
        families["machine_cpu_cores"].append(
            format_sample("machine_cpu_cores", labels, self._machine_info.cpus)
        )
        families["machine_memory_bytes"].append(
            format_sample("machine_memory_bytes", labels, self._machine_info.memory)
        )


def _add_samples(
    families: Families, labels: Mapping[str, str], samples: Iterable[kernel_stats.Sample]
) -> None:
    for name, extra_labels, value in samples:
        full_name = f"container_{name}"
        families[full_name].append(format_sample(full_name, {**labels, **extra_labels}, value))


def _runtime_samples(usage: Usage) -> Iterator[kernel_stats.Sample]:
    yield "cpu_usage_seconds_total", {"cpu": "total"}, usage.cpu_total / 1e9
    yield "memory_working_set_bytes", {}, usage.working_set
    yield "memory_usage_bytes", {}, usage.usage
    yield "start_time_seconds", {}, usage.started_at


def _writable_layer_samples(usage: Usage, layers: _LayerFilesystem) -> Iterator[kernel_stats.Sample]:
    yield "fs_usage_bytes", {"device": layers.device}, usage.layer_bytes
    if layers.capacity:
        yield "fs_limit_bytes", {"device": layers.device}, layers.capacity


def _limit_samples(status: state.ContainerStatus) -> Iterator[kernel_stats.Sample]:
    yield "spec_memory_limit_bytes", {}, status.memory_limit
    yield "spec_cpu_shares", {}, status.cpu_shares
    yield "spec_cpu_period", {}, status.cpu_period or _CFS_PERIOD
    if status.cpu_quota > 0:
        yield "spec_cpu_quota", {}, status.cpu_quota
