"""One run of the density test: one side, with one number of nodes."""

import argparse
import http.client
import math
import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import measure
from comparison import client
from comparison.side import Failure, cpu_seconds

from density import clusterloader, processes, slos
from density.observer import Observer

_DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
_CLOSED_WATCHES = re.compile(r"^apiserver_terminated_watchers_total\S* (\S+)", re.MULTILINE)
_NODE_BATCH = 20
_MAX_STARTING_NODES = 300
_HOPELESS_CALL_SECONDS = 10
#: With this many slow writes, if they are a tenth of all so far, their p99 is not going to meet the SLO.
_HOPELESS_SLOW_CALLS = 10


@dataclass
class Result:
    """``misses`` names the missed SLOs. ``unfinished`` says why the run stopped without a verdict."""

    figures: dict[str, float] = field(default_factory=dict)
    calls: dict[str, int] = field(default_factory=dict)
    misses: list[str] = field(default_factory=list)
    unfinished: str = ""

    @property
    def holds(self) -> bool:
        return not self.misses and not self.unfinished

    @property
    def verdict(self) -> str:
        if self.misses:
            return f"missed: {'; '.join(self.misses)}"
        return f"unknown: {self.unfinished}" if self.unfinished else "met"


class _Hopeless(Exception):
    """The cluster is so overloaded that the rest of the test is skipped."""


def run(setup: processes.Setup, options: argparse.Namespace, directory: Path, deadline: float) -> Result:
    """Runs the test on a new cluster, and stops at ``deadline`` on the monotonic clock."""
    result = Result()
    if setup.side == "peer":
        result.figures["Client rate limit (requests/s)"] = setup.client_qps
    try:
        with (
            processes.running(setup, options, directory) as cluster,
            Observer(cluster.server).running() as seen,
        ):
            trial = _Trial(cluster, seen, result, deadline)
            trial.register_nodes(setup.nodes)
            processes.start_controllers_and_scheduler(cluster, setup, options)
            trial.warm_up()
            if options.profile and setup.side == "ours":
                cluster.profile()
            trial.run_test(setup.nodes, options)
    except _Hopeless as error:
        result.misses.append(str(error))
    except (Failure, OSError, http.client.HTTPException) as error:
        result.unfinished = str(error)
    return result


@dataclass
class _Trial:
    cluster: processes.Processes
    observer: Observer
    result: Result
    deadline: float
    gives_up_early: bool = False

    def register_nodes(self, nodes: int) -> None:
        """Spreads the nodes over at least one renewal interval.

        A Lease keeps the phase of its creation, so a faster server would otherwise get renewals in bursts.
        """
        with client.job_sender(self.cluster.server) as send:
            for first in range(0, nodes, _NODE_BATCH):
                self._wait_for_nodes(first - _MAX_STARTING_NODES)
                next_batch = time.monotonic() + processes.LEASE_RENEWAL_SECONDS * _NODE_BATCH / nodes
                processes.create_nodes(send, range(first, first + _NODE_BATCH), nodes)
                time.sleep(max(0, next_batch - time.monotonic()))
        self._wait_for_nodes(nodes)

    def warm_up(self) -> None:
        """Waits until the controllers and the scheduler can run a Deployment."""
        admin, labels = self.cluster.server.admin, {"app": "warm-up"}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "pause"}]}}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        admin.post(_DEPLOYMENTS, {"metadata": {"name": "warm-up"}, "spec": spec})
        self._wait(lambda: self._count_ready_pods(_DEPLOYMENTS) > 0, "the first pod")

    def run_test(self, nodes: int, options: argparse.Namespace) -> None:
        cluster, figures, pods = self.cluster, self.result.figures, nodes * options.pods_per_node
        command = clusterloader.prepare(options, nodes, cluster.server.kubeconfig("load"), cluster.directory)
        metrics = self._read_metrics()
        cpu = {name: cpu_seconds(pid) for name, pid in cluster.pids.items()}
        self.observer.latencies.clear()
        self.gives_up_early = nodes != min(options.nodes)  # The first size is compared even after a miss.
        loader = cluster.start("clusterloader", [*processes.LOAD_TOOL_PREFIX, *command])

        def wait(condition: Callable[[], bool], description: str) -> float:
            self._wait(lambda: loader.poll() is not None or condition(), description)
            return time.monotonic()

        began = wait(lambda: clusterloader.SATURATION_STARTED in cluster.log("clusterloader"), "the test")
        saturated = wait(
            lambda: self._count_ready_pods(clusterloader.SATURATION_DEPLOYMENTS) >= pods,
            "the saturation pods",
        )
        if loader.poll() is None:
            figures["Pods per second (more is better)"] = pods / (saturated - began)
        memory = {name: measure.memory_mib(cluster.pids[name]) for name in processes.COMPONENTS}
        figures["Duration of the test (s)"] = wait(lambda: False, "the end of the test") - began
        cpu = {name: cpu_seconds(pid) - cpu[name] for name, pid in cluster.pids.items()}
        final_metrics = self._read_metrics()
        self._record_calls(slos.calls_between(metrics, final_metrics))
        self._record_startup()
        # KWOK reopens a watch at resourceVersion 0, and then fails to start the pending pods a second time.
        figures["Watches closed as too slow"] = sum(map(float, _CLOSED_WATCHES.findall(final_metrics)))
        figures["Errors in KWOK's log"] = cluster.log("kwok").count('"level":"ERROR"')
        for title, values in (("CPU of {} (s)", cpu), ("RSS of {} (MiB)", memory)):
            figures |= {title.format(name): value for name, value in sorted(values.items())}
            figures[title.format("the control plane")] = sum(values[name] for name in processes.COMPONENTS)
        if loader.returncode and not self.result.misses:
            raise Failure(f"ClusterLoader2 failed:\n{cluster.log('clusterloader')[-2000:]}")

    def _record_calls(self, calls: dict[slos.Call, slos.Buckets]) -> None:
        self.result.calls = {f"{call} ({call.scope})": buckets[math.inf] for call, buckets in calls.items()}
        self.result.figures["API calls"] = sum(self.result.calls.values())
        # A client drops Events when its queue is full, which saves work.
        self.result.figures["Events created"] = self.result.calls.get("POST events (resource)", 0)
        self.result.figures["p99 of all API calls (s)"] = slos.p99(calls.values())
        for title, limit in (("single-object call", slos.CALL_SECONDS), ("list", slos.LIST_SECONDS)):
            kinds = [(slos.p99([buckets]), call) for call, buckets in calls.items() if call.limit == limit]
            if kinds:
                seconds, call = max(kinds)
                subject = f"{calls[call][math.inf]} calls of {call}"
                self._record_p99(f"the slowest kind of {title}", seconds, limit, subject)
        seconds = measure.percentile(self.observer.latencies, 0.99)
        self._record_p99("a write, timed by the client", seconds, slos.CALL_SECONDS)

    def _record_startup(self) -> None:
        for title, identifier, limit in (
            ("pod startup", "PodStartupLatency", slos.STARTUP_SECONDS),
            ("pod startup during saturation", "SaturationPodStartupLatency", math.inf),
        ):
            seconds = clusterloader.startup_p99(self.cluster.directory, identifier)
            if seconds is None:
                raise Failure(f"ClusterLoader2 wrote no report:\n{self.cluster.log('clusterloader')[-2000:]}")
            self._record_p99(title, seconds, limit)

    def _record_p99(self, title: str, seconds: float, limit: float, subject: str = "") -> None:
        self.result.figures[f"p99 of {title} (s)"] = seconds
        if seconds > limit:
            self.result.misses.append(f"a p99 of {seconds:.2f} s for {subject or title}")

    def _read_metrics(self) -> str:
        response = self.cluster.server.admin.get("/metrics")
        if response.status != 200:
            raise Failure(f"/metrics returned {response.status}.")
        return response.body.decode()

    def _count_ready_pods(self, path: str) -> int:
        items = self.cluster.server.admin.get(path).json.get("items")
        return sum(item["status"].get("readyReplicas", 0) for item in items or ())

    def _wait_for_nodes(self, count: int) -> None:
        self._wait(lambda: len(self.observer.ready) >= count, f"{count} Ready nodes")

    def _wait(self, condition: Callable[[], bool], description: str) -> None:
        while True:
            self.cluster.check()
            if self.observer.lost:
                raise _Hopeless(f"nodes became NotReady while waiting for {description}")
            if max(self.observer.latencies, default=0) > _HOPELESS_CALL_SECONDS:
                raise _Hopeless(f"a write failed or took over {_HOPELESS_CALL_SECONDS} s")
            slow = [seconds > slos.CALL_SECONDS for seconds in self.observer.latencies]
            if self.gives_up_early and sum(slow) >= max(_HOPELESS_SLOW_CALLS, len(slow) / 10):
                raise _Hopeless(f"{sum(slow)} of {len(slow)} writes took over {slos.CALL_SECONDS} s")
            if condition():
                return
            if time.monotonic() > self.deadline:
                raise Failure(f"time ran out while waiting for {description}")
            time.sleep(0.5)
