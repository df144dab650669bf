"""Continuous user traffic: object writes through the load balancer, and requests to a Service.

It runs in a separate thread while a test changes the cluster, and then reports what was lost. The kubeconfig
is reloaded when it changes, as it would be for kubectl users.
"""

import asyncio
import itertools
import math
import threading
import time
from collections import Counter
from pathlib import Path
from types import TracebackType
from typing import Self

from control_plane.api import errors, resources
from control_plane.client import config, rest

PACE = 4
"""Writes a second of one writer: so few that the rate holds while answers take a quarter of a second."""
TOGETHER = 13
"""Writers that write at the same instant. etcd then commits for several at once, at a fraction of the CPU."""
BLOCK = 50
"""Writes that go into one ConfigMap: each is a key of its own, so that each can be missed."""
DEADLINE = 5.0


class Traffic:
    """`writes` and `questions` are rates per second. `address` and `port` are the Service's.

    Afterwards, `written` has the times of acknowledged writes, `longest_write_gap` the longest time without
    one, and `lost` the missing writes. `response_count` counts the Service's responses and `unanswered` the
    errors.
    """

    def __init__(
        self, kubeconfig: Path, namespace: str, address: str, port: int, *, writes: int, questions: int
    ) -> None:
        self._kubeconfig = kubeconfig
        self._namespace = namespace
        self._service = (address, port)
        self._writes, self._questions = writes, questions
        self._acknowledged: set[tuple[str, str]] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()), name="traffic")
        self.written: list[float] = []
        self.errors: Counter[str] = Counter()
        self.lost: set[tuple[str, str]] = set()
        self.response_count = 0
        self.unanswered: list[str] = []

    @property
    def longest_write_gap(self) -> float:
        """The longest time without an acknowledged write, in seconds."""
        times = sorted(self.written)
        return max((after - before for before, after in itertools.pairwise(times)), default=float("inf"))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        self._thread.join()

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as group:
            writers, now = math.ceil(self._writes / PACE), time.perf_counter()
            turns = math.ceil(writers / TOGETHER)
            for number in range(writers):
                first = now + number % turns / turns / PACE
                group.create_task(
                    self._write_continuously(f"writer-{number}", first), name=f"writer-{number}"
                )
            group.create_task(self._request_continuously(), name="questions")
        async with rest.Client(config.load_kubeconfig(str(self._kubeconfig)), "traffic") as client:
            maps = (await client.list(resources.CONFIG_MAPS, self._namespace)).items
        stored = {
            (config_map["metadata"]["name"], key)
            for config_map in maps
            for key in config_map.get("data") or ()
        }
        self.lost = self._acknowledged - stored

    async def _write_continuously(self, name: str, due: float) -> None:
        async with rest.Client(config.load_kubeconfig(str(self._kubeconfig)), "traffic") as client:
            loaded_mtime = self._kubeconfig.stat().st_mtime_ns
            for number in itertools.count():
                if self._stop.is_set():
                    return
                loaded_mtime = await self._reload(client, loaded_mtime)
                map_name = f"{name}-{number // BLOCK}"
                try:
                    if number % BLOCK == 0:
                        await self._create_config_map(client, map_name, loaded_mtime)
                    body = f'{{"data":{{"{number}":""}}}}'.encode()
                    await client.raw(
                        "PATCH",
                        resources.CONFIG_MAPS.path(self._namespace, map_name),
                        body=body,
                        content_type="application/merge-patch+json",
                        timeout=DEADLINE,
                    )
                    self._acknowledged.add((map_name, str(number)))
                    self.written.append(time.perf_counter())
                except rest.Unavailable as error:
                    self.errors[type(error.__cause__).__name__] += 1
                except errors.StatusError as error:
                    self.errors[f"{error.code} {error.reason}"] += 1
                due += 1 / PACE
                while due < time.perf_counter() - 2:  # what is missed for longer stays so
                    due += 1 / PACE
                await asyncio.sleep(due - time.perf_counter())

    async def _reload(self, client: rest.Client, loaded_mtime: int) -> int:
        """Reload the kubeconfig if it has changed, and return its modification time."""
        if (mtime := self._kubeconfig.stat().st_mtime_ns) != loaded_mtime:
            await client.reload(config.load_kubeconfig(str(self._kubeconfig)))
        return mtime

    async def _create_config_map(self, client: rest.Client, name: str, loaded_mtime: int) -> None:
        """Create the next ConfigMap, retrying until it succeeds."""
        empty = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": self._namespace},
        }
        while not self._stop.is_set():
            loaded_mtime = await self._reload(client, loaded_mtime)
            try:
                await client.create(resources.CONFIG_MAPS, empty)
                return
            except rest.Unavailable:
                await asyncio.sleep(0.1)
            except errors.StatusError as error:
                if error.reason == "AlreadyExists":
                    return
                await asyncio.sleep(0.1)

    async def _request_continuously(self) -> None:
        async with asyncio.TaskGroup() as group:
            due = time.perf_counter()
            while not self._stop.is_set():
                group.create_task(self._request_service())
                # Those missed are made up for, but never more than a tenth of a second's at once.
                due = max(due + 1 / self._questions, time.perf_counter() - 0.1)
                await asyncio.sleep(due - time.perf_counter())

    async def _request_service(self) -> None:
        """Send one request over a new connection."""
        started_at = time.perf_counter()
        try:
            async with asyncio.timeout(DEADLINE):
                reader, writer = await asyncio.open_connection(*self._service)
                try:
                    writer.write(b"GET / HTTP/1.0\r\n\r\n")
                    response = await reader.read()
                finally:
                    writer.close()
            if not response.startswith(b"HTTP/1.") or b" 200 " not in response.partition(b"\r\n")[0]:
                raise ValueError(response[:80])
            self.response_count += 1
        except (OSError, TimeoutError, ValueError) as error:
            when = f"after {time.perf_counter() - started_at:.1f} s, at {time.strftime('%T')}"
            self.unanswered.append(f"{type(error).__name__} {error} {when}")
