"""How many worker processes there are by default, and how they share the concurrency limits."""

import os
from types import SimpleNamespace

import pytest

from control_plane.apiserver.filters import inflight, shared_limits
from control_plane.apiserver.filters.audit import log_backend
from control_plane.apiserver.filters.exchange import EarlyResponse
from control_plane.apiserver.filters.flowcontrol.queueset import QueueSet
from control_plane.apiserver.filters.flowcontrol.statistics import FlowStatistics
from control_plane.apiserver.server import options, workers
from control_plane.component_base import capacity
from control_plane.component_base.flags import UsageError

GIB = 1 << 30
ETCD = "--etcd-servers=https://127.0.0.1:1"


@pytest.mark.parametrize(
    ("cpus", "gib", "count"),
    [
        (0.5, 64, 1),
        (2, 64, 1),
        (4, 3.8, 1),
        (4, 7.6, 2),
        (8, 15.3, 4),
        (16, 7.6, 2),
        (16, 31, 8),
        (96, 512, 8),
    ],
)
def test_default_worker_count_depends_on_cpus_and_memory(cpus, gib, count):
    assert workers.default_worker_count(cpus, int(gib * GIB)) == count


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000", "a/cpu.max": "250000 100000", "a/b/memory.max": "4096"}),
        ("0::/", {"cpu.max": "125000 50000", "memory.max": "max", "memory.high": "4096"}),
        (
            "4:cpu,cpuacct:/a\n3:memory:/not/mounted",
            {
                "cpu,cpuacct/a/cpu.cfs_quota_us": "250000",
                "cpu,cpuacct/a/cpu.cfs_period_us": "100000",
                "cpu,cpuacct/cpu.cfs_quota_us": "-1",
                "cpu,cpuacct/cpu.cfs_period_us": "100000",
                "memory/memory.limit_in_bytes": "4096",
            },
        ),
    ],
    ids=["slice", "container", "v1"],
)
def test_capacity_respects_cpu_affinity_and_parent_cgroup_limits(membership, files, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(6)))
    assert capacity.cpus(tmp_path) == 6
    paths = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (paths | {"proc/self/cgroup": membership}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert (capacity.cpus(tmp_path), capacity.memory(tmp_path)) == (2.5, 4096)


def test_flags_and_environment_override_default_worker_count(monkeypatch):
    def count(*flags):
        return options.check(options.FLAG_SET.parse(["--advertise-address=127.0.0.1", *flags])).workers

    monkeypatch.setattr(capacity, "cpus", lambda: 8)
    monkeypatch.setattr(capacity, "memory", lambda: 32 * GIB)
    monkeypatch.delenv(options.WORKERS_VARIABLE, raising=False)
    assert count(ETCD) == 4
    assert count("--datastore=sqlite:///a") == count(ETCD, "--faults=a") == count(ETCD, "--workers=1") == 1
    monkeypatch.setenv(options.WORKERS_VARIABLE, "2")
    assert (count(ETCD), count(ETCD, "--workers=3")) == (2, 3)
    monkeypatch.setenv(options.WORKERS_VARIABLE, "many")
    with pytest.raises(UsageError, match="must be a positive number"):
        count(ETCD)


async def test_apf_seats_are_borrowed_and_returned_between_worker_processes():
    table, statistics = shared_limits.Table(2), FlowStatistics("level", "schema")
    levels = [QueueSet("level", lambda: 1.0, shared=table.get_usage(number, "level")) for number in range(2)]
    tickets = []
    for level in levels:
        level.configure(1, 1, 50)
        level.set_seat_limit(10)
        tickets += [level.start_request(statistics, (1, 0, 0.0), (0,), None, 1.0) for _ in range(20)]
    assert [level.executing_count for level in levels] == [10, 5]
    for ticket in tickets[:10]:
        ticket.finish()
    assert [level.executing_count for level in levels] == [5, 5]
    for ticket in tickets[10:21]:
        ticket.finish()
    assert [level.executing_count for level in levels] == [0, 10]


async def test_max_in_flight_limit_is_shared_between_workers():
    table = shared_limits.Table(4)
    user, info = SimpleNamespace(groups=()), SimpleNamespace(verb="get")
    exchange = SimpleNamespace(long_running=False, info=info, user=user, release=[])
    for number, admitted in enumerate((8, 2)):
        limit = inflight.MaxInFlight(8, 8, lambda name, number=number: table.get_usage(number, name))
        for _ in range(admitted):
            await limit(exchange)
        with pytest.raises(EarlyResponse):
            await limit(exchange)
    for release in exchange.release:
        release()
    assert table.get_usage(3, "readOnly").available_capacity(8) == 8


def test_a_full_audit_log_is_rotated_by_one_worker_only(tmp_path):
    files = [log_backend.RotatingFile(str(tmp_path / "audit.log"), log_backend.Rotation()) for _ in range(2)]
    files[0].write(b"old\n")
    for file in files:  # Both have seen that the file is full.
        file._rotate_with_lock()
        file.write(b"new\n")
        file.close()
    assert sorted(path.read_text() for path in tmp_path.iterdir()) == ["new\nnew\n", "old\n"]
