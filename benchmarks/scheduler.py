"""How fast kube-scheduler decides, and how fast pods are bound end to end.

    python benchmarks/scheduler.py decide [--nodes 1000,5000] [--pods 2000]
    python benchmarks/scheduler.py bind --kubeconfig admin.conf [--nodes 1000] [--pods 2000]

``decide`` measures decisions alone, in processor time: no API server, each pod assumed where it was put.
``--pods`` is a multiple of 100.
``bind`` needs a running API server and kube-scheduler; it measures from the first creation to the last
binding, makes nodes named ``bench-*`` and a namespace of its own, and removes both.
"""

import argparse
import asyncio
import random
import resource
import time
from typing import Any

import msgspec

from control_plane.api.resources import NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.scheduler import default_spread
from control_plane.scheduler.config import profile_settings
from control_plane.scheduler.config_schema import Profile
from control_plane.scheduler.equivalence_cache import Placer
from control_plane.scheduler.filters import View
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.pod_info import PodInfo, Spread, parse, parse_spread_constraint, slim_pod

#: Other work on the machine disturbs some rounds and not others.
_ROUND = 100
NAMESPACE = f"bench-scheduler-{int(time.time())}"


def build_node(number: int) -> dict[str, Any]:
    name = f"bench-{number}"
    labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % 3}"}
    resources = {"cpu": "32", "memory": "64Gi", "pods": "110", "ephemeral-storage": "100Gi"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "spec": {},
        "status": {
            "allocatable": resources,
            "capacity": resources,
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    }


def build_pod(number: int, variant: str = "plain") -> dict[str, Any]:
    spec: dict[str, Any] = {
        "containers": [
            {"name": "c", "image": "x", "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}
        ]
    }
    selector = {"matchLabels": {"app": "bench"}}
    if variant == "spread":
        spec["topologySpreadConstraints"] = [
            {
                "maxSkew": 5,
                "topologyKey": "topology.kubernetes.io/zone",
                "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": selector,
            }
        ]
    elif variant == "affinity":
        term = {"labelSelector": selector, "topologyKey": "topology.kubernetes.io/zone"}
        spec["affinity"] = {
            "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]},
            "podAntiAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [
                    {"weight": 1, "podAffinityTerm": {**term, "topologyKey": "kubernetes.io/hostname"}}
                ]
            },
        }
    elif variant == "daemon":
        match = {"key": "metadata.name", "operator": "In", "values": [f"bench-{number % 1000}"]}
        terms = {"nodeSelectorTerms": [{"matchFields": [match]}]}
        spec["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": f"pod-{number}",
            "namespace": NAMESPACE,
            "uid": f"uid-{number}",
            "labels": {"app": "bench"},
        },
        "spec": spec,
    }


def default_spread_constraints(info: PodInfo) -> tuple[Spread, ...]:
    """The default topology spread constraints, as pods of a Deployment or Service get them."""
    selector = {"matchLabels": dict(info.labels)}
    items = [
        {**msgspec.to_builtins(item), "labelSelector": selector}
        for item in default_spread.SYSTEM_DEFAULT_CONSTRAINTS
    ]
    return tuple(parse_spread_constraint(item, info.namespace, info.labels, default=True) for item in items)


def measure_scheduling_decisions(nodes: int, pods: int, variant: str) -> None:
    table = NodeTable()
    for number in range(nodes):
        table.set_node(build_node(number))
    placer = Placer(View(table, lambda _: {}), profile_settings(Profile()))
    rng = random.Random(1)
    objects = [build_pod(number, variant) for number in range(pods)]
    start = time.process_time()
    infos = [parse(slim_pod(item)) for item in objects]
    parsed = time.process_time() - start
    if variant == "replicas":
        for info in infos:
            info.spread = default_spread_constraints(info)
    rounds = []
    for first in range(0, pods, _ROUND):
        start = time.process_time()
        for info in infos[first : first + _ROUND]:
            row = placer.select_node(info, lambda rows: int(rows[rng.randrange(len(rows))]))
            table.add_pod(info, table.node_names[row])
        rounds.append(time.process_time() - start)
    print(
        f"{nodes:>6} nodes, {variant:<9} {pods / sum(rounds):>8.0f} decisions/s "
        f"({1e6 * sum(rounds) / pods:.0f} us each, {1e6 * min(rounds) / _ROUND:.0f} us in the best round of "
        f"{_ROUND}, parsing {1e6 * parsed / pods:.0f} us)"
    )


async def measure_binding(kubeconfig: str, nodes: int, pods: int, clients: int) -> None:
    async with Client(load_kubeconfig(kubeconfig), "bench-scheduler") as client:
        await client.create(NAMESPACES, {"metadata": {"name": NAMESPACE}})
        await client.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default", "namespace": NAMESPACE}})
        await _run_concurrently(clients, [_create_node(client, number) for number in range(nodes)])
        try:
            await asyncio.sleep(2)
            version = (await client.list(PODS, NAMESPACE)).resource_version
            watcher = asyncio.create_task(_wait_until_bound(client, version, pods))
            start = time.perf_counter()
            bodies = []
            for number in range(pods):
                body = build_pod(number)
                del body["metadata"]["uid"]
                bodies.append(client.create(PODS, body))
            await _run_concurrently(clients, bodies)
            created = time.perf_counter() - start
            await watcher
            seconds = time.perf_counter() - start
            print(
                f"{nodes} nodes: {pods} pods created in {created:.2f} s ({pods / created:.0f}/s), "
                f"all bound after {seconds:.2f} s: {pods / seconds:.0f} bound/s"
            )
        finally:
            await client.delete_collection(PODS, NAMESPACE)
            await _run_concurrently(
                clients, [client.delete(NODES, f"bench-{number}") for number in range(nodes)]
            )
            await client.delete(NAMESPACES, NAMESPACE)


async def _create_node(client: Client, number: int) -> None:
    created = await client.create(NODES, build_node(number))
    if (created.get("spec") or {}).get("taints"):
        await client.patch(NODES, created["metadata"]["name"], {"spec": {"taints": None}})


async def _wait_until_bound(client: Client, version: str, pods: int) -> None:
    bound: set[str] = set()
    async for event in client.watch(PODS, NAMESPACE, resource_version=version):
        if (event.object.get("spec") or {}).get("nodeName"):
            bound.add(event.object["metadata"]["name"])
            if len(bound) == pods:
                return


async def _run_concurrently(clients: int, calls: list[Any]) -> None:
    limit = asyncio.Semaphore(clients)

    async def call_with_semaphore(call: Any) -> None:
        async with limit:
            await call

    await asyncio.gather(*(call_with_semaphore(call) for call in calls))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("what", choices=["decide", "bind"])
    parser.add_argument("--nodes", default="1000,5000")
    parser.add_argument("--pods", type=int, default=2000)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--kubeconfig", default="")
    options = parser.parse_args()
    for nodes in (int(text) for text in options.nodes.split(",")):
        if options.what == "bind":
            asyncio.run(measure_binding(options.kubeconfig, nodes, options.pods, options.clients))
            continue
        for variant in ("plain", "replicas", "spread", "affinity", "daemon"):
            measure_scheduling_decisions(nodes, options.pods, variant)
    if options.what == "decide":
        print(f"peak memory {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024} MiB")


if __name__ == "__main__":
    main()
