"""Figures of the storage layer alone: writes, fresh reads, lists and watch fan-out, over etcd and SQLite.

    python benchmarks/storage.py [--objects 5000] [--clients 16] [--backend etcd|sqlite|both]

Starts an etcd member of its own (Debian package etcd-server; plain HTTP on loopback, folder under $TMPDIR)
and removes it. CPU is that of this process. Disk matters: TMPDIR=/dev/shm shows the software's part.
"""

import argparse
import asyncio
import itertools
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

import uvloop

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from control_plane.apiserver.storage import factory
from control_plane.apiserver.storage.interface import Store

type Step = Callable[[int], Awaitable[Any]]


def labels_and_fields(obj: dict[str, Any]) -> tuple[Mapping[str, str], Mapping[str, str]]:
    metadata = obj["metadata"]
    return metadata.get("labels") or {}, {"spec.nodeName": obj["spec"].get("nodeName", "")}


def build_pod(index: int) -> dict[str, Any]:
    """A pod of about 2.5 KB."""
    env = [{"name": f"VARIABLE_{number}", "value": "v" * 24} for number in range(12)]
    containers = [
        {"name": f"c{number}", "image": "registry.example.com/team/app:1.2.3", "env": env}
        for number in range(3)
    ]
    metadata = {
        "name": f"pod-{index:06}",
        "namespace": f"ns-{index % 10}",
        "uid": f"00000000-0000-0000-0000-{index:012}",
        "labels": {"app": "bench", "index": str(index)},
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": containers}}


async def measure_operation(title: str, count: int, clients: int, step: Step) -> None:
    """Runs ``step`` for 0..count-1 from ``clients`` tasks and prints rate, latency and CPU."""
    numbers, latencies = itertools.count(), []

    async def run_client() -> None:
        for number in numbers:
            if number >= count:
                return
            start_time = time.perf_counter()
            await step(number)
            latencies.append(time.perf_counter() - start_time)

    wall, cpu = time.perf_counter(), time.process_time()
    await asyncio.gather(*(run_client() for _ in range(clients)))
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    latencies.sort()
    print(
        f"  {title:34} {count / wall:>9,.0f}/s   p50 {latencies[count // 2] * 1e3:6.2f} ms"
        f"   p99 {latencies[count * 99 // 100] * 1e3:6.2f} ms   CPU {cpu / count * 1e3:6.3f} ms",
        flush=True,
    )


async def measure_watch_fan_out(store: Store, watchers: int, updates: int, touch: Step) -> None:
    watches = [store.watch("pods") for _ in range(watchers)]

    async def consume_watch_events(watch: Any) -> None:
        received = 0
        while received < updates:
            received += len(await watch.next())

    wall, cpu = time.perf_counter(), time.process_time()
    followers = [asyncio.create_task(consume_watch_events(watch)) for watch in watches]
    await asyncio.gather(*(touch(index) for index in range(updates)))
    await asyncio.gather(*followers)
    wall, cpu = time.perf_counter() - wall, time.process_time() - cpu
    for watch in watches:
        watch.close()
    deliveries = watchers * updates
    print(
        f"  {updates} updates to {watchers} watchers".ljust(36)
        + f" {deliveries / wall:>9,.0f} deliveries/s   CPU {cpu / deliveries * 1e6:.2f} µs each",
        flush=True,
    )


async def run(create_backend: Callable[[], Any], objects: int, clients: int) -> None:
    store = factory.create_store(create_backend())
    store.register("pods", labels_and_fields, namespaced=True)
    await store.start()

    def pod_storage_key(index: int) -> tuple[str, str, str]:
        return "pods", f"ns-{index % 10}", f"pod-{index % objects:06}"

    async def create_pod(index: int) -> None:
        await store.create(*pod_storage_key(index), build_pod(index))

    async def update_pod(index: int) -> None:
        async def modify_pod(obj: Any, revision: int) -> Any:
            obj["metadata"]["labels"]["touched"] = str(revision)
            return obj

        await store.update(*pod_storage_key(index), modify_pod)

    async def list_pods(index: int) -> None:
        await store.wait_until_fresh()
        page = await store.list("pods")
        b",".join([entry.data for entry in page.entries])

    await measure_operation(f"create, {clients} clients", objects, clients, create_pod)
    await measure_operation(
        "create and delete, 1 client", 300, 1, lambda index: create_and_delete_object(store, index)
    )
    await measure_operation(f"update, {clients} clients", objects, clients, update_pod)
    await measure_operation("get fresh, 1 client", 2000, 1, lambda index: store.get(*pod_storage_key(index)))
    await measure_operation(
        f"get fresh, {clients} clients",
        4 * objects,
        clients,
        lambda index: store.get(*pod_storage_key(index)),
    )
    await measure_operation(f"list {objects} fresh, joined", 50, 1, list_pods)
    await measure_watch_fan_out(store, 100, 500, update_pod)
    await measure_watch_fan_out(store, 1000, 200, update_pod)
    await store.close()

    reopened = factory.create_store(create_backend())
    reopened.register("pods", labels_and_fields, namespaced=True)
    start_time = time.perf_counter()
    await reopened.start()
    print(
        f"  start with {reopened.count('pods')} objects".ljust(36)
        + f" {time.perf_counter() - start_time:9.2f} s"
    )

    async def delete_pod(index: int) -> None:
        await reopened.delete(*pod_storage_key(index))

    await measure_operation(f"delete, {clients} clients", objects, clients, delete_pod)
    await reopened.close()


async def create_and_delete_object(store: Store, index: int) -> None:
    await store.create("pods", "single", f"one-{index}", build_pod(index))
    await store.delete("pods", "single", f"one-{index}")


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


async def run_with_etcd(directory: Path, objects: int, clients: int) -> None:
    endpoint, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    flags = {
        "data-dir": directory / "etcd",
        "listen-client-urls": endpoint,
        "advertise-client-urls": endpoint,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": f"default={peer}",
        "log-level": "error",
        "logger": "zap",
    }
    command = ["etcd", *(f"--{flag}={setting}" for flag, setting in flags.items())]
    process = await asyncio.create_subprocess_exec(
        *command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        await run(lambda: factory.create_backend([endpoint]), objects, clients)
    finally:
        process.kill()
        await process.wait()


async def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--objects", type=int, default=5000)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--backend", choices=("etcd", "sqlite", "both"), default="both")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="storage-bench-") as name:
        directory = Path(name)
        if options.backend != "etcd":
            print("SQLite (WAL, synchronous=FULL)", flush=True)
            url = f"sqlite://{directory}/store.db"
            await run(lambda: factory.create_backend(datastore_url=url), options.objects, options.clients)
        if options.backend != "sqlite":
            print("etcd (one member)", flush=True)
            await run_with_etcd(directory, options.objects, options.clients)


if __name__ == "__main__":
    uvloop.run(main())
