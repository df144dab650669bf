"""Pod start latency on a cluster, as a watch sees it: creation to Ready, in seconds.

    python benchmarks/pod_latency.py [--kubeconfig FILE] [--image IMAGE] [--steps serial,burst,deployment]

Steps: `serial` creates one pod after the other (`--serial 20`) and deletes each: bound, running, Ready and
gone; `burst` creates `--burst 30` pods over six connections at once; `deployment` scales a Deployment from 0
to `--burst` and deletes it.  `burst` and `deployment` run `--repeat 3` times and print medians.  Times are
taken on this computer's clock when the watch's event arrives.  The image must be on the nodes already; the
default is the one KubeForge brings to every node.  Everything happens in a namespace of its own, which is
removed at the end.
"""

import argparse
import asyncio
import statistics
import sys
import time
from collections.abc import Callable, Collection

import measure
import uvloop

from control_plane.api import errors, meta, resources
from control_plane.client import config, rest

NAMESPACE = "bench-pod-latency"
IMAGE = "localhost/kubeforge/busybox:1"
_COMMAND = ["/bin/sh", "-c", 'trap "exit 0" TERM; sleep 3600 & wait']
_WRITERS = 6


class PodStateTimes:
    """Records from one watch when each pod first reached each state."""

    def __init__(self) -> None:
        self.state_times_by_pod: dict[str, dict[str, float]] = {}
        self._state_changed_event = asyncio.Event()

    def record_event(self, event: rest.WatchEvent) -> None:
        now = time.perf_counter()
        pod = event.object
        if event.type == "BOOKMARK":
            return
        times = self.state_times_by_pod.setdefault(pod["metadata"]["name"], {})
        status = pod.get("status") or {}
        conditions = {condition["type"]: condition["status"] for condition in status.get("conditions") or ()}
        reached_states = {
            "bound": bool(pod["spec"].get("nodeName")),
            "running": status.get("phase") == "Running",
            "ready": conditions.get("Ready") == "True",
            "gone": event.type == "DELETED",
        }
        for state, is_so in reached_states.items():
            if is_so:
                times.setdefault(state, now)
        self._state_changed_event.set()

    def times_reached(self, names: Collection[str], state: str) -> list[float]:
        """The times at which `names` reached `state`, omitting those that did not."""
        return [
            self.state_times_by_pod[name][state]
            for name in names
            if state in self.state_times_by_pod.get(name, {})
        ]

    async def wait(self, names: Callable[[], Collection[str]], count: int, state: str, limit: float) -> None:
        """Wait until `count` of `names` reached `state`.

        Raises: SystemExit after `limit` seconds.
        """
        try:
            async with asyncio.timeout(limit):
                while len(self.times_reached(names(), state)) < count:
                    self._state_changed_event.clear()
                    await self._state_changed_event.wait()
        except TimeoutError:
            reached_count = len(self.times_reached(names(), state))
            sys.exit(f"only {reached_count} of {count} pods were {state} after {limit:.0f} s")


def pod_spec(image: str) -> meta.Object:
    container = {"name": "c", "image": image, "command": _COMMAND, "imagePullPolicy": "IfNotPresent"}
    return {"terminationGracePeriodSeconds": 30, "containers": [container]}


class Bench:
    def __init__(self, kubeconfig: str, image: str, limit: float, report: measure.Report) -> None:
        self.client_config = config.load_kubeconfig(kubeconfig)
        self.client = rest.Client(self.client_config, "bench")
        self.image = image
        self.limit = limit
        self.report = report
        self.state_times = PodStateTimes()

    async def prepare(self) -> None:
        """Create the namespace and wait for its ServiceAccount, without which pods are rejected."""
        try:
            await self.client.create(
                resources.NAMESPACES,
                {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}},
            )
        except errors.StatusError as error:
            if not errors.is_already_exists(error):
                raise
        async with asyncio.timeout(self.limit):
            while True:
                try:
                    await self.client.get(resources.SERVICE_ACCOUNTS, "default", NAMESPACE)
                    return
                except errors.StatusError as error:
                    if not errors.is_not_found(error):
                        raise
                await asyncio.sleep(0.05)

    async def watch(self, version: str) -> None:
        async for event in self.client.watch(
            resources.PODS, NAMESPACE, resource_version=version, timeout_seconds=3600
        ):
            self.state_times.record_event(event)

    async def run(self, options: argparse.Namespace) -> None:
        steps = {
            "serial": lambda: self.measure_serial_pod_starts(options.serial),
            "burst": lambda: self.measure_pod_burst(options.burst, options.repeat),
            "deployment": lambda: self.measure_deployment(options.burst, options.repeat),
        }
        selected_steps = options.steps.split(",")
        if unknown := sorted(set(selected_steps) - set(steps)):
            sys.exit(f"unknown step {unknown[0]!r}; the steps are: {', '.join(steps)}")
        try:
            await self.prepare()
            version = (await self.client.list(resources.PODS, NAMESPACE)).resource_version
            watcher = asyncio.create_task(self.watch(version), name="watch")
            for step in selected_steps:
                work = asyncio.ensure_future(steps[step]())
                done, _ = await asyncio.wait((work, watcher), return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
                if work not in done:
                    work.cancel()
                    sys.exit("the watch ended before the step did")
            watcher.cancel()
        finally:
            await self.client.delete(resources.NAMESPACES, NAMESPACE)
            await self.client.close()

    async def create(self, client: rest.Client, name: str, label: str) -> float:
        """Create a pod; return when the request began."""
        start_time = time.perf_counter()
        await client.create(
            resources.PODS,
            {
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"bench": label}},
                "spec": pod_spec(self.image),
            },
        )
        return start_time

    async def measure_serial_pod_starts(self, count: int) -> None:
        """Measure one pod at a time: created, Ready, deleted, gone."""
        waits: dict[str, list[float]] = {"bound": [], "running": [], "ready": [], "gone": []}
        for number in range(count):
            name = f"serial-{number}"
            start_time = await self.create(self.client, name, "serial")
            await self.state_times.wait(lambda name=name: (name,), 1, "ready", self.limit)  # type: ignore[misc]
            for state in ("bound", "running", "ready"):
                waits[state].append(self.state_times.state_times_by_pod[name][state] - start_time)
            start_time = time.perf_counter()
            await self.client.delete(resources.PODS, name, NAMESPACE)
            await self.state_times.wait(lambda name=name: (name,), 1, "gone", self.limit)  # type: ignore[misc]
            waits["gone"].append(self.state_times.state_times_by_pod[name]["gone"] - start_time)
            await asyncio.sleep(0.2)  # the node settles, so that one pod does not disturb the next
        for state, values in waits.items():
            self.report.add(f"serial {state}", n=count, **measure.latency_summary(values))

    async def measure_pod_burst(self, count: int, repeat: int) -> None:
        """Create many pods at once, then delete them with deletecollection."""
        everyone, per_pod, deletions = [], [], []
        for iteration in range(repeat):
            names = [f"burst-{iteration}-{number}" for number in range(count)]
            clients = [rest.Client(self.client_config, "bench") for _ in range(_WRITERS)]
            for client in clients:  # connections stand before the clock starts
                await client.raw("GET", "/version")
            start_time = time.perf_counter()

            async def create_pod_batch(
                position: int, clients: list[rest.Client], names: list[str]
            ) -> dict[str, float]:
                batch = names[position::_WRITERS]
                return {name: await self.create(clients[position], name, "burst") for name in batch}

            parts = await asyncio.gather(*(create_pod_batch(i, clients, names) for i in range(_WRITERS)))
            await self.state_times.wait(lambda names=names: names, count, "ready", self.limit)  # type: ignore[misc]
            everyone.append(max(self.state_times.times_reached(names, "ready")) - start_time)
            starts = {name: created_at for batch_starts in parts for name, created_at in batch_starts.items()}
            per_pod += [
                self.state_times.state_times_by_pod[name]["ready"] - created_at
                for name, created_at in starts.items()
            ]
            for client in clients:
                await client.close()
            start_time = time.perf_counter()
            await self.client.delete_collection(resources.PODS, NAMESPACE, label_selector="bench=burst")
            await self.state_times.wait(lambda names=names: names, count, "gone", self.limit)  # type: ignore[misc]
            deletions.append(max(self.state_times.times_reached(names, "gone")) - start_time)
            await asyncio.sleep(2)
        self.report.add(
            f"burst {count} all Ready", n=repeat, median_s=statistics.median(everyone), max_s=max(everyone)
        )
        self.report.add(f"burst {count} each Ready", n=len(per_pod), **measure.latency_summary(per_pod))
        self.report.add(
            f"burst {count} all gone", n=repeat, median_s=statistics.median(deletions), max_s=max(deletions)
        )

    async def measure_deployment(self, count: int, repeat: int) -> None:
        """Scale a Deployment up from zero, then delete it."""
        first, everyone, deletions = [], [], []
        for iteration in range(repeat):
            name = f"deployment-{iteration}"
            labels = {"bench": name}
            template = {"metadata": {"labels": labels}, "spec": pod_spec(self.image)}
            spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}
            await self.client.create(
                resources.DEPLOYMENTS,
                {
                    "apiVersion": "apps/v1",
                    "kind": "Deployment",
                    "metadata": {"name": name, "namespace": NAMESPACE},
                    "spec": spec,
                },
            )
            await asyncio.sleep(1)  # the ReplicaSet exists before the clock starts
            start_time = time.perf_counter()
            await self.client.patch(
                resources.DEPLOYMENTS, name, {"spec": {"replicas": count}}, NAMESPACE, subresource="scale"
            )

            def deployment_pod_names(prefix: str = name) -> list[str]:
                return [
                    pod_name
                    for pod_name in self.state_times.state_times_by_pod
                    if pod_name.startswith(prefix)
                ]

            await self.state_times.wait(deployment_pod_names, count, "ready", self.limit)
            ready = self.state_times.times_reached(deployment_pod_names(), "ready")
            first.append(min(ready) - start_time)
            everyone.append(max(ready) - start_time)
            start_time = time.perf_counter()
            await self.client.delete(resources.DEPLOYMENTS, name, NAMESPACE, propagation_policy="Background")
            await self.state_times.wait(deployment_pod_names, count, "gone", self.limit)
            deletions.append(max(self.state_times.times_reached(deployment_pod_names(), "gone")) - start_time)
            await asyncio.sleep(2)
        self.report.add(
            f"deployment 0->{count}",
            n=repeat,
            median_s=statistics.median(everyone),
            max_s=max(everyone),
            first_pod_s=statistics.median(first),
        )
        self.report.add(
            f"deployment {count} gone", n=repeat, median_s=statistics.median(deletions), max_s=max(deletions)
        )


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--kubeconfig", default=measure.default_kubeconfig())
    parser.add_argument("--image", default=IMAGE, help="an image with a shell that the nodes have")
    parser.add_argument("--steps", default="serial,burst,deployment")
    parser.add_argument("--serial", type=int, default=20, help="pods one after the other")
    parser.add_argument("--burst", type=int, default=30, help="pods at once, and replicas")
    parser.add_argument("--repeat", type=int, default=3, help="runs of burst and deployment")
    parser.add_argument("--limit", type=float, default=180, help="give up after this many seconds a step")
    options = parser.parse_args()
    report = measure.Report(options.out)
    bench = Bench(options.kubeconfig, options.image, options.limit, report)
    uvloop.run(bench.run(options))
    report.write()


if __name__ == "__main__":
    main()
