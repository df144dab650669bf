"""Control files of both cgroup versions as metrics."""

from typing import Any

import pytest

from control_plane.node.kubelet.server import kernel_stats, system_containers

V1 = {
    "cpu.stat": "nr_periods 10\nnr_throttled 4\nthrottled_time 2500000000\n",
    "cpuacct.stat": "user 200\nsystem 100\n",
    "memory.stat": "cache 1\ntotal_cache 4096\ntotal_rss 8192\ntotal_swap 0\ntotal_pgmajfault 3\n",
    "memory.max_usage_in_bytes": "9999\n",
    "memory.failcnt": "7\n",
    "memory.oom_control": "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
    "blkio.throttle.io_serviced": "0:999 Read 5\n0:999 Write 6\n0:999 Total 11\nTotal 11\n",
}
V2 = {
    "cpu.stat": "usage_usec 3\nuser_usec 2000000\nsystem_usec 1000000\nnr_periods 10\nnr_throttled 4\n"
    "throttled_usec 2500000\n",
    "cpu.pressure": "some avg10=1.50 avg60=0.00 avg300=0.00 total=3000000\n"
    "full avg10=0.00 avg60=0.00 avg300=0.00 total=0\n",
    "memory.stat": "anon 8192\nfile 4096\npgmajfault 3\n",
    "memory.swap.current": "0\n",
    "memory.peak": "9999\n",
    "memory.events": "low 0\nhigh 0\nmax 7\noom 2\noom_kill 2\n",
    "io.stat": "0:999 rbytes=0 wbytes=0 rios=5 wios=6 dbytes=0 dios=0\n",
}


@pytest.mark.parametrize(("files", "v2"), [(V1, False), (V2, True)])
def test_cgroup_v1_and_v2_give_same_metrics(files: dict[str, str], v2: bool) -> None:
    actual = {
        (name, *labels.values()): value
        for name, labels, value in kernel_stats.cgroup_samples(lambda _, file: files.get(file, ""), v2)
    }
    expected = {
        ("cpu_user_seconds_total",): 2.0,
        ("cpu_cfs_periods_total",): 10,
        ("cpu_cfs_throttled_periods_total",): 4,
        ("cpu_cfs_throttled_seconds_total",): 2.5,
        ("memory_cache",): 4096,
        ("memory_rss",): 8192,
        ("memory_swap",): 0,
        ("memory_max_usage_bytes",): 9999,
        ("memory_failcnt",): 7,
        ("memory_failures_total", "pgmajfault", "hierarchy"): 3,
        ("oom_events_total",): 2,
        ("fs_reads_total", "0:999"): 5,
        ("fs_writes_total", "0:999"): 6,
    }
    assert {key: actual.get(key) for key in expected} == expected
    assert actual.get(("pressure_cpu_waiting_seconds_total",)) == (3.0 if v2 else None)


def test_container_without_cpu_limit_has_no_cfs_period_metrics() -> None:
    names = [name for name, _, _ in kernel_stats.cgroup_samples(lambda _, _file: "", v2=True)]
    assert "cpu_cfs_periods_total" not in names


@pytest.mark.parametrize("v2", [False, True])
def test_stats_include_kubelet_and_pods_system_containers(v2: bool) -> None:
    files = {
        "memory.current": "100\n",
        "memory.usage_in_bytes": "100\n",
        "memory.max": "max\n" if v2 else "",
        "memory.limit_in_bytes": "9223372036854771712\n",
        "memory.stat": "anon 60\ninactive_file 30\ntotal_rss 60\ntotal_inactive_file 30\n",
        "cpu.stat": "usage_usec 2\n",
        "cpuacct.usage": "2000\n",
    }

    class Manager:
        def __init__(self) -> None:
            self.v2 = v2

        def at(self, _: str, __: str, file: str) -> str:
            return files.get(file, "")

        def file(self, name: tuple[str, ...], _: str, file: str) -> str:
            assert name == ("kubepods",)
            return {**files, "memory.max": "1000\n", "memory.limit_in_bytes": "1000\n"}.get(file, "")

    cgroup_manager: Any = Manager()
    kubelet, pods, misc, runtime = system_containers.system_container_stats(
        cgroup_manager,
        lambda _, total: total,
        "now",
        started="s",
        booted="b",
        system="/system",
        runtime="/cri",
    )
    assert (kubelet["name"], kubelet["startTime"], pods["name"], pods["startTime"]) == (
        "kubelet",
        "s",
        "pods",
        "b",
    )
    assert kubelet["cpu"] == {"time": "now", "usageNanoCores": 2000, "usageCoreNanoSeconds": 2000}
    memory = {"time": "now", "usageBytes": 100, "workingSetBytes": 70, "rssBytes": 60}
    memory |= {"pageFaults": 0, "majorPageFaults": 0}
    assert kubelet["memory"] == memory
    assert pods["memory"] == {**memory, "availableBytes": 930}
    assert (misc["name"], misc["memory"]) == ("misc", memory)
    assert (runtime["name"], runtime["memory"]) == ("runtime", memory)


def test_proc_cgroup_file_is_parsed_for_v1_and_v2() -> None:
    text = "4:cpu,cpuacct:/a\n3:name=systemd:/b:c\n0::/d\n"
    assert system_containers.parse_proc_cgroup(text) == {
        "cpu": "/a",
        "cpuacct": "/a",
        "name=systemd": "/b:c",
        "": "/d",
    }
