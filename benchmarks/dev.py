"""How long `kubeforge dev` takes to be ready, what it takes, and how fast pods come up on its nodes.

    python benchmarks/dev.py [--rounds 5] [--pods 1000]

Each round is a new cluster. Pods are those of one Deployment on 100 nodes, from its creation until all are
Running and ready. `calibration_s` is what a loop in pure Python takes then: a busy host shows.
"""

import argparse
import asyncio
import statistics
import time

import measure

from control_plane.api.resources import DEPLOYMENTS, PODS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from kubeforge.dev import launch


def calibration_cpu_seconds() -> float:
    """CPU time of a loop of five million iterations."""
    started_at, total = time.process_time(), 0
    for number in range(5_000_000):
        total += number
    return time.process_time() - started_at


def start(report: measure.Report, nodes: int, rounds: int) -> None:
    """Measure rounds of starting and stopping."""
    ready, cpu, memory, stop = [], [], [], []
    for _ in range(rounds):
        started_at = time.perf_counter()
        with launch.start(launch.Options(nodes=nodes)) as running:
            ready.append(time.perf_counter() - started_at)
            cpu.append(measure.cpu_seconds(running.pid))
            memory.append(measure.memory_mib(running.pid))
            started_at = time.perf_counter()
        stop.append(time.perf_counter() - started_at)
    report.add(
        f"ready, {nodes} nodes",
        p50_s=statistics.median(ready),
        max_s=max(ready),
        cpu_s=statistics.median(cpu),
        rss_mib=statistics.median(memory),
        stop_s=statistics.median(stop),
        calibration_s=calibration_cpu_seconds(),
    )


async def measure_pod_startup(report: measure.Report, count: int) -> None:
    """Measure a Deployment from its creation to its last ready pod."""
    labels = {"app": "bench"}
    container = {"name": "c", "image": "x", "resources": {"requests": {"cpu": "10m"}}}
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "bench", "namespace": "default"},
        "spec": {
            "replicas": count,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    }
    with launch.start(launch.Options(nodes=100)) as running:
        async with Client(load_kubeconfig(str(running.kubeconfig))) as client:
            version = (await client.list(PODS, "default")).resource_version
            before, started_at = measure.cpu_seconds(running.pid), time.perf_counter()
            await client.create(DEPLOYMENTS, deployment)
            ready: set[str] = set()
            async for event in client.watch(PODS, "default", resource_version=version):
                conditions = (event.object.get("status") or {}).get("conditions") or ()
                if any(
                    condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions
                ):
                    ready.add(event.object["metadata"]["name"])
                if len(ready) == count:
                    break
            report.add(
                f"{count} pods Running",
                s=time.perf_counter() - started_at,
                cpu_s=measure.cpu_seconds(running.pid) - before,
                rss_mib=measure.memory_mib(running.pid),
                calibration_s=calibration_cpu_seconds(),
            )


def main() -> None:
    """Run all benchmarks."""
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="starts that are measured (default 5)")
    parser.add_argument("--pods", type=int, default=1000, help="replicas of the Deployment (default 1000)")
    options: argparse.Namespace = parser.parse_args()
    report = measure.Report(options.out)
    for nodes in (1, 100):
        start(report, nodes, options.rounds)
    asyncio.run(measure_pod_startup(report, options.pods))
    report.write()


if __name__ == "__main__":
    main()
