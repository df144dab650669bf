"""The load of many simulated nodes on one control plane, and their failover to another API server.

    python benchmarks/scale.py [--nodes 100 1000] [--pods 10] [--rate 30] [--seconds 60]
    python benchmarks/scale.py --nodes 1000 --pods 0 --peers /opt/upstream/bin

Each size gets a new API server with etcd, the controller manager and the scheduler. Each node renews its
Lease every ten seconds, reports its status every five minutes, runs its pods, and keeps the watches of our
node services (`node_agents.py`). With `--peers`, each size also runs on upstream's API server, and the ratios
of the failover follow. The rows are:

  joined     the time until all nodes are registered and watching
  at once    the time until `--pods` pods for each node are created and running
  pods/s     `--rate` pods are created and deleted each second for `--seconds`: the time from creation to
             Running, and the API server's own p99 of all requests except watches
  idle       no load, except for the start of a second API server
  fail-over  the first server is killed: the time until the second has all watches and all Leases are renewed,
             and the slowest request of another client

Processes are given in percent of a core and MiB. `nodes` is this process, and `watchers` keeps the watches.
`lists` counts the watches that had to relist, and `not_ready` the nodes that became NotReady. Both must be 0.
"""

import argparse
import asyncio
import contextlib
import gc
import itertools
import math
import os
import re
import resource
import signal
import tempfile
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import compare
import measure
import node_agents
import private_server
import uvloop
from comparison.side import Failure

from control_plane.api import meta, resources
from control_plane.client import config, informer, rest
from control_plane.dev.simulation import fleet, nodes
from control_plane.lib.clock import RealClock
from control_plane.node.kubelet.node import lease

if TYPE_CHECKING:
    from tests.component.apiserver.running_server import RunningServer

_POD_NETWORK = "10.128.0.0/9"
_AT_ONCE = 16
#: Nodes that join before it is asked whether they watch.
_WAVE = 100
#: Seconds in which every watch gets a bookmark, and with it a revision that a new server knows.
_BOOKMARKED = 80.0
_PATIENCE = 600.0
#: Nothing here would start them again.
_ALONE = "--leader-elect=false"
_DURATION = re.compile(r"apiserver_request_duration_seconds_bucket\{(.*?)\} (\S+)")
_EVENTS = re.compile(r'apiserver_request_total\{.*resource="events".*\} (\S+)')
_WATCHING = re.compile(r'apiserver_longrunning_requests\{.*verb="WATCH".*\} (\S+)')


class _BenchmarkFinished(Exception):
    """Ends the tasks of all nodes."""


class Scale:
    """One control plane and its nodes."""

    def __init__(
        self,
        server: RunningServer,
        pids: dict[str, int],
        count: int,
        options: argparse.Namespace,
        report: measure.Report,
    ) -> None:
        self.server, self.node_count, self.options, self.report = server, count, options, report
        self.agents = node_agents.Agents(server, share=options.share)
        self.pids = {**pids, "nodes": os.getpid(), "watchers": self.agents.watchers.pid}
        self.client = rest.Client(config.load_kubeconfig(str(server.kubeconfig("bench", "system:masters"))))
        clock = RealClock()
        self.informer_factory = informer.SharedInformerFactory(self.client, clock)
        self.node_fleet = fleet.Fleet(
            self.client, self.informer_factory, clock, lease_seconds=40, client_of=self.agents.kubelet
        )
        self.node_informer = self.informer_factory.informer(resources.NODES)
        self.node_informer.add_handler(on_update=self._on_node_update)
        self.informer_factory.informer(resources.PODS).add_handler(on_update=self._on_pod_update)
        self.not_ready_nodes: set[str] = set()
        self.pod_creation_times: dict[str, float] = {}
        self.pod_start_latencies: list[float] = []
        self.pod_name_generator = (f"p{number}" for number in itertools.count())
        self.pod_names: deque[str] = deque()

    def _on_node_update(self, _: meta.Object, new: meta.Object) -> None:
        if not meta.is_condition_true(new, "Ready"):
            self.not_ready_nodes.add(meta.name_of(new))

    def _on_pod_update(self, _: meta.Object, new: meta.Object) -> None:
        if new["status"].get("phase") == "Running" and (
            start_time := self.pod_creation_times.pop(meta.name_of(new), None)
        ):
            self.pod_start_latencies.append(time.monotonic() - start_time)

    async def run(self) -> None:
        """All measurements in turn."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.informer_factory.run())
                group.create_task(self.node_fleet.run())
                await self.informer_factory.wait_for_sync()
                await self._measure_node_join(group)
                if self.options.pods:
                    await self._measure_pod_burst()
                    await self._measure_churn()
                with private_server.start_second_server(self.server) as second_pid:
                    await self._measure_idle()
                    if not self.options.no_fail_over:
                        await self._measure_failover(second_pid)
                raise _BenchmarkFinished
        except* _BenchmarkFinished:
            await self.agents.close()
            await self.client.close()

    async def _measure_node_join(self, group: asyncio.TaskGroup) -> None:
        start_time = time.monotonic()
        machines = list(nodes.expand_pools([nodes.Pool(count=self.node_count)]))
        await self.node_fleet.register_nodes(machines, _POD_NETWORK)
        await self._wait_until(self._are_nodes_untainted)
        baseline = await self._open_watch_count()
        for first in range(0, self.node_count, _WAVE):
            version = (await self.client.list(resources.NODES, limit=1)).resource_version
            for machine in machines[first : first + _WAVE]:
                self.agents.join(machine.name, version, group)
            await self._wait_for_watches(baseline + self.agents.watches)
            gc.freeze()  # on a machine of its own, no node would wait for all others' objects to be looked at
        self.report.add(
            f"{self.node_count} nodes joined", s=time.monotonic() - start_time, watches=self.agents.watches
        )

    async def _are_nodes_untainted(self) -> bool:
        node_list = self.node_informer.lister.list()
        return len(node_list) == self.node_count and not any(node["spec"].get("taints") for node in node_list)

    async def _measure_pod_burst(self) -> None:
        start_time = time.monotonic()
        await _run_concurrently([self._create_pod() for _ in range(self.node_count * self.options.pods)])
        await self._wait_until(self._are_all_pods_running)
        self.report.add(f"{len(self.pod_names)} pods at once", s=time.monotonic() - start_time)

    async def _are_all_pods_running(self) -> bool:
        return not self.pod_creation_times

    async def _measure_churn(self) -> None:
        self.pod_start_latencies.clear()
        buckets, events = await self._request_latency_buckets(), self.agents.counts.events.value
        start_time, turns = time.monotonic(), int(self.options.rate * self.options.seconds)
        with self._measure_process_usage(f"{self.options.rate:g} pods/s"):
            await _run_concurrently(
                [self._replace_pod(start_time + index / self.options.rate) for index in range(turns)]
            )
            await self._wait_until(self._are_all_pods_running)
        self.report.add(
            "",
            reached_per_s=turns / (time.monotonic() - start_time),
            **measure.latency_summary(self.pod_start_latencies),
            api_p99_s=histogram_quantile(await self._request_latency_buckets() - buckets, 0.99),
            events=self.agents.counts.events.value - events,
            **self._relist_and_not_ready_counts(),
        )

    async def _replace_pod(self, start_at: float) -> None:
        await asyncio.sleep(max(0.0, start_at - time.monotonic()))
        await self._create_pod()
        await self.client.delete(resources.PODS, self.pod_names.popleft(), "default")

    async def _measure_idle(self) -> None:
        await self._wait_until(self._are_all_events_written)
        with self._measure_process_usage("idle"):
            await asyncio.sleep(max(self.options.seconds, _BOOKMARKED))
        self.report.add("", **self._relist_and_not_ready_counts())

    async def _are_all_events_written(self) -> bool:
        """Events about pods are written long after."""
        before = _EVENTS.findall(await self._fetch_metrics())
        await asyncio.sleep(2.0)
        return before == _EVENTS.findall(await self._fetch_metrics())

    async def _measure_failover(self, second_pid: int) -> None:
        pids = {**self.pids, "apiserver": second_pid}
        before = {name: measure.cpu_seconds(pid, children=False) for name, pid in pids.items()}
        self.server.stop(signal.SIGKILL)
        start_time, since, longest = time.monotonic(), meta.format_micro_time(RealClock().now()), 0.0

        async def track_longest_request(check: Callable[[], Awaitable[bool]]) -> bool:
            nonlocal longest
            sent_at = time.monotonic()
            result = await check()
            longest = max(longest, time.monotonic() - sent_at)
            return result

        async def are_all_watches_open() -> bool:
            return await self._open_watch_count() >= self.agents.watches

        async def are_all_leases_renewed() -> bool:
            leases = (await self.client.list(resources.LEASES, lease.NAMESPACE)).items
            return all(node_lease["spec"]["renewTime"] > since for node_lease in leases)

        async def seconds_until_done(awaitable: Awaitable[None]) -> float:
            await awaitable
            return time.monotonic() - start_time

        watching, renewed = await asyncio.gather(
            seconds_until_done(self._wait_until(lambda: track_longest_request(are_all_watches_open), 1.0)),
            seconds_until_done(self._wait_until(are_all_leases_renewed, 2.0)),
        )
        self.report.add(
            "fail-over",
            watching_s=watching,
            renewed_s=renewed,
            longest_request_s=longest,
            **self._relist_and_not_ready_counts(),
        )
        cpu_seconds = {
            name: measure.cpu_seconds(pid, children=False) - before[name] for name, pid in pids.items()
        }
        self.report.add(
            "", **{f"{name}_cpu_s": cpu for name, cpu in cpu_seconds.items()}, load=os.getloadavg()[0]
        )

    async def _create_pod(self) -> None:
        name = next(self.pod_name_generator)
        container = {"name": "c", "image": "x", "resources": {"requests": {"cpu": "10m"}}}
        pod = {
            "metadata": {"name": name},
            "spec": {"containers": [container], "terminationGracePeriodSeconds": 1},
        }
        self.pod_creation_times[name] = time.monotonic()
        await self.client.create(resources.PODS, pod, "default")
        self.pod_names.append(name)

    async def _wait_until(self, check: Callable[[], Awaitable[bool]], pause: float = 0.25) -> None:
        async with asyncio.timeout(_PATIENCE):
            while True:
                with contextlib.suppress(rest.Unavailable):
                    if await check():
                        return
                await asyncio.sleep(pause)

    async def _wait_for_watches(self, count: int) -> None:
        async def has_enough_watches() -> bool:
            # Watches end and begin anew all the time.
            return await self._open_watch_count() >= count * 0.995

        await self._wait_until(has_enough_watches, 1.0)  # writing all metrics is work for the server too

    # -- figures

    def _relist_and_not_ready_counts(self) -> dict[str, int]:
        return {"lists": self.agents.counts.lists.value, "not_ready": len(self.not_ready_nodes)}

    @contextlib.contextmanager
    def _measure_process_usage(self, name: str) -> Iterator[None]:
        start_time = time.monotonic()
        before = {process: measure.cpu_seconds(pid, children=False) for process, pid in self.pids.items()}
        yield
        percent = 100 / (time.monotonic() - start_time)
        metrics = {}
        for process, pid in self.pids.items():
            metrics[f"{process}_cpu"] = (measure.cpu_seconds(pid, children=False) - before[process]) * percent
            metrics[f"{process}_mib"] = measure.memory_mib(pid, children=False)
        self.report.add(name, **metrics)

    async def _fetch_metrics(self) -> str:
        return (await self.client.raw("GET", "/metrics")).decode()

    async def _open_watch_count(self) -> int:
        return int(sum(map(float, _WATCHING.findall(await self._fetch_metrics()))))

    async def _request_latency_buckets(self) -> Counter[float]:
        """How many requests took at most so long, over all verbs but watches."""
        buckets: Counter[float] = Counter()
        for labels, value in _DURATION.findall(await self._fetch_metrics()):
            fields = dict(re.findall(r'(\w+)="(.*?)"', labels))
            if fields["verb"] not in ("WATCH", "CONNECT"):
                buckets[float(fields["le"])] += int(float(value))
        return buckets


async def _run_concurrently(work: list[Coroutine[Any, Any, None]]) -> None:
    pending_work = iter(work)

    async def run_pending_work() -> None:
        for coroutine in pending_work:
            await coroutine

    await asyncio.gather(*(run_pending_work() for _ in range(_AT_ONCE)))


def histogram_quantile(buckets: Counter[float], share: float) -> float:
    """The upper end of the bucket that it lies in."""
    total = max(buckets.values(), default=0)
    return next((end for end in sorted(buckets) if buckets[end] >= total * share), math.nan)


def measure_node_count(count: int, options: argparse.Namespace, report: measure.Report) -> None:
    """Start a control plane, measure, end it."""
    from tests.component.controller_manager.manager import Manager
    from tests.component.scheduler.scheduler_bench import Bench

    with (
        private_server.start_server(options, permit_port_sharing="true") as (server, pids),
        tempfile.TemporaryDirectory(prefix="bench-scale-") as directory,
    ):
        manager, scheduler = Manager(server, Path(directory)), Bench(server, Path(directory))
        try:
            manager.start("--allocate-node-cidrs=false", _ALONE)
            assert manager.process is not None
            pids |= {"controllers": manager.process.pid, "scheduler": scheduler.start(_ALONE).pid}
            uvloop.run(Scale(server, pids, count, options, report).run())
        finally:
            manager.stop(signal.SIGKILL)
            for process in scheduler.processes:
                process.kill()
            scheduler.close()
            gc.unfreeze()


def compare_with_peer(count: int, options: argparse.Namespace, report: measure.Report) -> None:
    """Repeats the last measurement on ``options.program``, and reports the ratios of the failover."""

    def latest_failover_metrics() -> dict[str, float]:
        latest = {name: value for row in report.figures for name, value in row.items()}
        names = ("watching_s", "renewed_s", "longest_request_s", "apiserver_cpu_s")
        return {name: float(latest[name]) for name in names if name in latest}

    our_metrics = latest_failover_metrics()
    report.add("peer", program=options.program)
    measure_node_count(count, options, report)
    if peer := latest_failover_metrics():
        report.add("fail-over, ours/peer", **{name: our_metrics[name] / peer[name] for name in our_metrics})


def main() -> None:
    """Each number of nodes in turn."""
    parser = measure.build_argument_parser(__doc__, start="etcd", workers=0)
    parser.add_argument("--nodes", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--pods", type=int, default=10, help="on each node; 0: idle nodes alone")
    parser.add_argument("--rate", type=float, default=30, help="pods a second")
    parser.add_argument("--seconds", type=float, default=60, help="of each measurement")
    parser.add_argument("--program", help="another API server's command, upstream's for instance")
    parser.add_argument("--peers", nargs="+", type=Path, help="directories with upstream's kube-apiserver")
    parser.add_argument("--share", action="store_true", help="three connections per node instead of five")
    parser.add_argument("--no-fail-over", action="store_true", help="the first server is not killed")
    options: argparse.Namespace = parser.parse_args()
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if (needed_fds := max(options.nodes) * (3 if options.share else 5) + 500) > hard_limit:
        parser.error(
            f"{needed_fds} open files are needed, {hard_limit} allowed: raise `ulimit -Hn`, or use --share"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    gc.set_threshold(20_000, 20, 100)  # Collections are rare, as in the services.
    try:
        peer = options.peers and compare.find_peer_binary("kube-apiserver", options.peers)
    except Failure as error:
        parser.error(str(error))
    report = measure.Report(options.out)
    for count in options.nodes:
        measure_node_count(count, options, report)
        if peer:
            compare_with_peer(count, argparse.Namespace(**vars(options) | {"program": peer}), report)
    report.write()


if __name__ == "__main__":
    main()
