"""Custom resources on a private API server: how soon a definition is served, and what its objects cost.

    python benchmarks/custom_resources.py --start sqlite [--objects 1000] [--clients 16] [--out FILE]

`served` is the time from sending a definition until its collection answers 200 (the issue's limit is 200 ms),
while other definitions are there already. The other rows compare a small custom resource with a schema, a
default and a rule to a ConfigMap of the same size: requests for each second, latency in milliseconds, CPU of
the server for each request in milliseconds.
"""

import argparse
import asyncio
import json
import time
from typing import Any

import measure
import private_server
import uvloop

from control_plane.client import rest

_CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


def build_crd(number: int) -> dict[str, Any]:
    spec = {
        "type": "object",
        "required": ["schedule"],
        "properties": {
            "schedule": {"type": "string", "pattern": "^[^ ]+( [^ ]+){4}$"},
            "image": {"type": "string", "default": "busybox", "maxLength": 100},
            "replicas": {"type": "integer", "minimum": 1, "maximum": 100},
            "ports": {
                "type": "array",
                "items": {
                    "type": "object",
                    "properties": {"name": {"type": "string"}, "port": {"type": "integer"}},
                },
            },
        },
        "x-kubernetes-validations": [{"rule": "self.replicas < 50", "message": "too many"}],
    }
    group = f"bench{number}.example.com"
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
    }
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"jobs.{group}"},
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": {"plural": "jobs", "kind": "BenchJob"},
            "versions": [version],
        },
    }


def build_custom_resource(number: int) -> dict[str, Any]:
    return {
        "apiVersion": "bench0.example.com/v1",
        "kind": "BenchJob",
        "metadata": {"name": f"job-{number}", "labels": {"app": "bench"}},
        "spec": {"schedule": "* * * * *", "replicas": 3, "ports": [{"name": "web", "port": 80}]},
    }


def build_config_map(number: int) -> dict[str, Any]:
    data = {"schedule": "* * * * *", "replicas": "3", "image": "busybox", "ports": "web:80"}
    return {"metadata": {"name": f"job-{number}", "labels": {"app": "bench"}}, "data": data}


async def wait_until_served(client: rest.Client, body: dict[str, Any]) -> float:
    start = time.perf_counter()
    await client.raw("POST", _CRDS, body=json.dumps(body).encode(), content_type="application/json")
    path = f"/apis/{body['spec']['group']}/v1/jobs"
    while True:
        try:
            await client.raw("GET", path)
            return time.perf_counter() - start
        except rest.StatusError as error:
            if error.code != 404:
                raise


async def create(
    client: rest.Client, path: str, build_object: Any, count: int, clients: int, pid: int
) -> dict[str, float]:
    numbers = iter(range(count))
    seconds: list[float] = []

    async def create_pending_objects() -> None:
        for number in numbers:
            body = json.dumps(build_object(number)).encode()
            start = time.perf_counter()
            await client.raw("POST", path, body=body, content_type="application/json")
            seconds.append(time.perf_counter() - start)

    cpu, start = measure.cpu_seconds(pid), time.perf_counter()
    async with asyncio.TaskGroup() as group:
        for _ in range(clients):
            group.create_task(create_pending_objects())
    elapsed = time.perf_counter() - start
    return {
        "per_s": count / elapsed,
        **measure.latency_summary(seconds, unit="ms"),
        "cpu_ms": (measure.cpu_seconds(pid) - cpu) / count * 1000,
    }


async def measure_list(client: rest.Client, path: str, rounds: int, pid: int) -> dict[str, float]:
    cpu, start = measure.cpu_seconds(pid), time.perf_counter()
    for _ in range(rounds):
        await client.raw("GET", path)
    return {
        "ms": (time.perf_counter() - start) / rounds * 1000,
        "cpu_ms": (measure.cpu_seconds(pid) - cpu) / rounds * 1000,
    }


async def run(options: argparse.Namespace, report: measure.Report) -> None:
    with private_server.start_control_plane(options) as (config, pids):
        pid = pids["apiserver"]
        async with rest.Client(config) as client:
            waits = [
                await wait_until_served(client, build_crd(number)) for number in range(options.definitions)
            ]
            report.add("definition served", **measure.latency_summary(waits, unit="ms"))
            for name, path, build_object in (
                (
                    "custom resource",
                    "/apis/bench0.example.com/v1/namespaces/default/jobs",
                    build_custom_resource,
                ),
                ("ConfigMap", "/api/v1/namespaces/default/configmaps", build_config_map),
            ):
                created = await create(client, path, build_object, options.objects, options.clients, pid)
                report.add(f"create {name}", **created)
                report.add(f"list {name}", **await measure_list(client, path, 20, pid))
            report.add("memory", rss_mib=measure.memory_mib(pid))


def main() -> None:
    parser = measure.build_argument_parser(__doc__)
    parser.add_argument("--start", choices=("sqlite", "etcd"), default="sqlite")
    parser.add_argument("--workers", type=int, default=0, help="worker processes")
    parser.add_argument("--definitions", type=int, default=30)
    parser.add_argument("--objects", type=int, default=1000)
    parser.add_argument("--clients", type=int, default=16)
    options = parser.parse_args()
    report = measure.Report(options.out)
    uvloop.run(run(options, report))
    report.write()


if __name__ == "__main__":
    main()
