"""The concurrent clients of a chaos run, and the check that the cluster recovers afterwards.

Most clients send competing requests to all API servers at once, because that is where a lost or delayed
message can break an invariant.
"""

import asyncio
import contextlib
import functools
import ipaddress
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Sequence
from typing import Any

from tests.chaos import objects
from tests.chaos.api import Object, Server, Watcher, resource_version_of
from tests.chaos.history import History

#: The ConfigMap that measures write gaps. Its client gives up on a connection after PROBE_TIMEOUT seconds.
PROBE = "probe"
PROBE_TIMEOUT = 2.0
_REGISTERS = 3
_PATIENCE = 300.0


async def wait_until(condition: Callable[[], Awaitable[object]], deadline: float) -> bool:
    while not await condition():
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(0.5)
    return True


class Workload:
    """``load_balancer`` is the API's address, and ``servers`` are the API servers behind it."""

    def __init__(self, load_balancer: Server, servers: Sequence[Server], history: History, seed: int) -> None:
        self._load_balancer, self._servers, self._history, self._seed = load_balancer, servers, history, seed
        self._all_servers = [load_balancer, *servers]
        self._namespace = f"chaos-{int(time.time())}"
        self._serial = itertools.count()
        core = f"/api/v1/namespaces/{self._namespace}"
        self._config_maps, self._quotas = f"{core}/configmaps", f"{core}/resourcequotas"
        self._stateful_sets = f"/apis/apps/v1/namespaces/{self._namespace}/statefulsets"
        watch = functools.partial(Watcher, servers=servers, history=history)
        self._secrets = watch(f"{core}/secrets")
        self._services = watch(f"{core}/services", summarize=objects.summarize_service)
        self._pods = watch(f"{core}/pods", summarize=objects.summarize_pod)
        self._jobs = watch(
            f"/apis/batch/v1/namespaces/{self._namespace}/jobs", summarize=objects.summarize_job
        )
        self._nodes = watch(objects.NODES, summarize=objects.summarize_node)
        self._leases = watch(objects.LEASES, summarize=objects.summarize_lease)
        self._register_watchers = [watch(self._config_maps, servers=[server]) for server in self._all_servers]
        self._register_watchers.append(watch(self._config_maps))
        self._requests: asyncio.TaskGroup
        self._last_write = 0

    def _rng(self, purpose: object) -> random.Random:
        return random.Random(f"{self._seed} {purpose}")

    def _next_name(self) -> str:
        return f"{self._namespace}-{next(self._serial)}"

    async def _create_until_exists(self, collection: str, obj: Object, deadline: float) -> bool:
        async def exists() -> bool:
            outcome, _ = await self._load_balancer.request("create", collection, obj["metadata"]["name"], obj)
            return outcome in ("ok", "conflict")

        return await wait_until(exists, deadline)

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Creates the namespace and watches it. Afterwards it deletes everything that the run created."""
        deadline = time.monotonic() + _PATIENCE
        for collection, obj in (
            ("/api/v1/namespaces", {"metadata": {"name": self._namespace}}),
            (self._quotas, objects.quota()),
            (self._config_maps, objects.register_config_map(PROBE, "")),
            (self._stateful_sets, objects.stateful_set("db")),
        ):
            assert await self._create_until_exists(collection, obj, deadline), f"cannot create {obj}"
        for is_ready in (self._is_quota_exact, self._is_stateful_set_ready):
            assert await wait_until(is_ready, deadline), (
                f"{is_ready.__name__} is false before the first fault"
            )
        kubernetes = await self._load_balancer.get(
            "/api/v1/namespaces/default/services", "kubernetes", timeout=60
        )
        self._first_ip = ipaddress.ip_address(kubernetes["spec"]["clusterIP"])
        watchers = [self._secrets, self._services, self._pods, self._jobs, self._nodes, self._leases]
        watchers += self._register_watchers
        async with run_in_background(watcher.run(self._rng(index)) for index, watcher in enumerate(watchers)):
            for watcher in watchers:
                assert await wait_until(watcher.has_started, deadline), f"cannot watch {watcher.collection}"
            yield
        await wait_until(self._delete_nodes, time.monotonic() + 30)
        await self._load_balancer.request("delete", "/api/v1/namespaces", self._namespace)

    @contextlib.asynccontextmanager
    async def run_writers(self) -> AsyncIterator[None]:
        """Runs the clients, each with the average pause in seconds between its steps."""
        steps = [
            *((functools.partial(self._write_register, f"register-{n}"), 0.5) for n in range(_REGISTERS)),
            (functools.partial(self._write_register, "register-0"), 0.5),
            *[(self._read_register, 0.2)] * 2,
            (self._probe_write_availability, 0.2),
            (self._fill_quota, 1.0),
            (self._allocate_services, 1.0),
            (self._replace_node, 2.0),
            (self._run_job, 1.5),
            (self._restart_pod, 3.0),
        ]

        async def repeat(step: Callable[[random.Random], Awaitable[None]], pause: float, index: int) -> None:
            rng = self._rng(f"client {index}")
            while True:
                await step(rng)
                await asyncio.sleep(rng.uniform(0.5, 1.5) * pause)

        async with (
            asyncio.TaskGroup() as self._requests,
            run_in_background(repeat(step, pause, index) for index, (step, pause) in enumerate(steps)),
        ):
            yield

    async def _send_concurrently(self, requests: Iterable[Coroutine[Any, Any, object]]) -> None:
        """Sends requests at once. Slow ones continue in the background, so that one server stalls nobody."""
        await asyncio.wait([self._requests.create_task(request) for request in requests], timeout=1.5)

    # -- clients

    async def _write_register(self, name: str, rng: random.Random) -> None:
        outcome, current = await rng.choice(self._all_servers).request(
            "get", self._config_maps, name, timeout=2
        )
        version = resource_version_of(current)
        if outcome == "not-found":
            verb, body = "create", objects.register_config_map(name, self._next_name())
        elif outcome != "ok":
            return
        elif rng.random() < 0.15:
            verb, body = "delete", {"preconditions": {"resourceVersion": str(version)}}
        else:
            verb, body = "update", objects.register_config_map(name, self._next_name(), version)
        await self._send_concurrently(
            server.request(verb, self._config_maps, name, body) for server in self._servers
        )

    async def _read_register(self, rng: random.Random) -> None:
        name = f"register-{rng.randrange(_REGISTERS)}"
        await self._send_concurrently([rng.choice(self._all_servers).get(self._config_maps, name)])

    async def _probe_write_availability(self, rng: random.Random) -> None:
        body = {"data": {"value": self._next_name()}}
        await self._load_balancer.request("patch", self._config_maps, PROBE, body, timeout=PROBE_TIMEOUT)

    async def _create_on_every_server(self, watcher: Watcher, build: Callable[[str], Object]) -> None:
        names = [(server, self._next_name()) for server in self._servers]
        await self._send_concurrently(
            server.request("create", watcher.collection, name, build(name)) for server, name in names
        )

    async def _delete(self, watcher: Watcher, names: Iterable[str], rng: random.Random) -> None:
        options = {"propagationPolicy": "Background"}
        requests = [
            rng.choice(self._all_servers).request("delete", watcher.collection, name, options)
            for name in names
        ]
        if requests:
            await self._send_concurrently(requests)

    async def _fill_quota(self, rng: random.Random) -> None:
        await self._create_on_every_server(self._secrets, lambda name: {"metadata": {"name": name}})
        if len(self._secrets.objects) >= objects.QUOTA and rng.random() < 0.5:
            await self._delete(self._secrets, list(self._secrets.objects)[:1], rng)

    async def _allocate_services(self, rng: random.Random) -> None:
        # A failed request can leak its allocation for minutes, so the contested values move on.
        offset = 20 + (int(time.time() / 10) + rng.randrange(2)) % 60
        requested = rng.choice(
            [{"cluster_ip": str(self._first_ip + offset)}, {"node_port": 30000 + offset}, {}]
        )
        await self._create_on_every_server(self._services, functools.partial(objects.service, **requested))
        await self._delete(self._services, list(self._services.objects)[:-4], rng)

    def _workload_node_names(self) -> list[str]:
        return [name for name in self._nodes.objects if name.startswith(self._namespace)]

    async def _replace_node(self, rng: random.Random) -> None:
        name = self._next_name()
        await self._send_concurrently(
            [
                rng.choice(self._all_servers).request(
                    "create", objects.NODES, name, {"metadata": {"name": name}}
                )
            ]
        )
        await self._delete(self._nodes, self._workload_node_names()[:-4], rng)

    async def _run_job(self, rng: random.Random) -> None:
        complete = [name for name, job in self._jobs.objects.items() if job["complete"]]
        if len(self._jobs.objects) - len(complete) < 2:
            name = self._next_name()
            await self._send_concurrently(
                [self._load_balancer.request("create", self._jobs.collection, name, objects.job(name))]
            )
        await self._delete(self._jobs, complete[:-1], rng)

    async def _restart_pod(self, rng: random.Random) -> None:
        name = f"db-{rng.randrange(objects.REPLICAS)}"
        if self._pods.objects.get(name, {}).get("phase") == "Running":
            await self._delete(self._pods, [name], rng)

    # -- recovery

    async def unrecovered_problems(self) -> list[str]:
        """Waits until everything works again, and returns what does not."""
        deadline = time.monotonic() + _PATIENCE
        name = self._next_name()
        await self._create_until_exists(self._jobs.collection, objects.job(name), deadline)
        await self._create_until_exists(objects.NODES, {"metadata": {"name": name}}, deadline)

        async def jobs_complete() -> bool:
            return name in self._jobs.objects and all(job["complete"] for job in self._jobs.objects.values())

        async def nodes_have_cidrs() -> bool:
            return name in self._nodes.objects and all(
                node["podCIDR"] for node in self._nodes.objects.values()
            )

        conditions = {
            "an API server is not ready or accepts no writes": self._can_all_servers_write,
            "a watch does not catch up": self._have_watches_caught_up,
            "a Job does not complete": jobs_complete,
            "a Node gets no pod CIDR": nodes_have_cidrs,
            "the StatefulSet's pods do not run": self._is_stateful_set_ready,
            "the quota's usage differs from the number of Secrets": self._is_quota_exact,
        }
        return [
            problem for problem, condition in conditions.items() if not await wait_until(condition, deadline)
        ]

    async def _can_all_servers_write(self) -> bool:
        for server in self._all_servers:
            outcome, obj = await server.request(
                "patch", self._config_maps, PROBE, {"data": {"value": self._next_name()}}
            )
            if outcome != "ok" or not await server.is_ready():
                return False
            self._last_write = resource_version_of(obj)
        return True

    async def _have_watches_caught_up(self) -> bool:
        return all(watcher.version >= self._last_write for watcher in self._register_watchers)

    async def _is_stateful_set_ready(self) -> bool:
        pods = map(
            objects.summarize_pod, (await self._load_balancer.get(self._pods.collection)).get("items", ())
        )
        ready = [pod for pod in pods if pod["phase"] == "Running" and not pod["job"] and not pod["deleting"]]
        return len(ready) == objects.REPLICAS

    async def _is_quota_exact(self) -> bool:
        """Asks every server, because a quota only applies once it is in the server's cache."""
        secrets = await self._load_balancer.get(self._secrets.collection)
        quotas = [await server.get(self._quotas, "secrets") for server in self._servers]
        used = {quota.get("status", {}).get("used", {}).get("count/secrets") for quota in quotas}
        return bool(secrets) and used == {str(len(secrets["items"]))}

    async def _delete_nodes(self) -> bool:
        outcomes = [
            (await self._load_balancer.request("delete", objects.NODES, name))[0]
            for name in self._workload_node_names()
        ]
        return set(outcomes) <= {"ok", "not-found"}


@contextlib.asynccontextmanager
async def run_in_background(loops: Iterable[Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    """Runs endless coroutines during the block. If one fails, so does the block."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(loop) for loop in loops]
        yield
        while pending := [task for task in tasks if not task.done()]:
            for task in pending:  # Repeated, because httpx can swallow a cancellation while it connects.
                task.cancel()
            await asyncio.wait(pending, timeout=1)
