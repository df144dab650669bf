"""Keeps the dashboard's data current through watches, the metrics API and SSH."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent import futures
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, name_of
from control_plane.api.resources import EVENTS, NODES, PODS
from control_plane.client import rest
from control_plane.client.informer import SharedInformerFactory
from control_plane.services.cluster_autoscaler import messages
from kubeforge import errors
from kubeforge.inventory import members, model
from kubeforge.operations import machine_status, users
from kubeforge.operations.backup import record
from kubeforge.operations.dashboard import alerts, pending, rows
from kubeforge.operations.membership import removal_plan
from kubeforge.stages.builtin_objects import admin_client
from kubeforge.stages.plan import stage as plan
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import local as states

ALIVE = 5.0
"""Seconds between API health checks."""
SAMPLE = 15.0
"""Seconds between usage samples, which is the metrics API's resolution."""
MACHINES = 60.0
_KEPT = 6 * 3600 // int(SAMPLE)
_METRICS = "/apis/metrics.k8s.io/v1beta1"


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The progress and result of a `kubeforge plan` that the user requested."""

    running: bool = False
    step: str = ""
    time: float = 0.0
    error: str = ""
    items: tuple[rows.Row, ...] = ()


class Cluster:
    """The dashboard's live view of a cluster. `revision` increases with every change."""

    def __init__(self, inventory: model.Inventory, state: states.ClusterState) -> None:
        self.revision = 1
        self.comparison = Comparison()
        self._inventory = inventory
        self._state = state
        self._problem = ""
        self._synced = False
        self._lists: dict[str, Callable[[], list[Object]]] = {}
        self._usage: dict[str, tuple[float, float]] = {}
        self._samples: deque[tuple[float, dict[str, tuple[float, float]]]] = deque(maxlen=_KEPT)
        self._machines: dict[str, rows.Row] = {}
        self._certificates: list[rows.Row] = []
        self._people: list[rows.Row] = []
        self._backup: rows.Row = {}
        self._reasons = messages.Reasons()
        self._built: tuple[int, int, bytes] = (0, 0, b"")
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Runs until cancelled."""
        filters = pending.Reasons(self._state.super_kubeconfig)
        try:
            async with admin_client.client(self._state) as api:
                informers = SharedInformerFactory(api)
                for name, resource in (("nodes", NODES), ("pods", PODS), ("events", EVENTS)):
                    informer = informers.informer(resource)
                    informer.on_change(self._changed)
                    self._lists[name] = informer.lister.list
                async with asyncio.TaskGroup() as group:
                    group.create_task(informers.run())
                    group.create_task(self._sync(informers))
                    group.create_task(self._every(ALIVE, lambda: self._look(api)))
                    group.create_task(self._every(SAMPLE, lambda: self._sample(api)))
                    group.create_task(self._every(ALIVE, lambda: self._explain(filters)))
                    group.create_task(self._every(MACHINES, self._visit))
        finally:
            await filters.close()

    def _changed(self, *_: object) -> None:
        self.revision += 1

    async def _sync(self, informers: SharedInformerFactory) -> None:
        await informers.wait_for_sync()
        self._synced = True
        self._changed()

    async def _every(self, seconds: float, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            await work()
            await asyncio.sleep(seconds)

    # -- polling

    async def _look(self, api: rest.Client) -> None:
        """Poll the API's health, the user tokens and the last backup."""
        problem = ""
        try:
            await api.raw("GET", "/readyz", timeout=ALIVE)
            last = await record.last(api)
            now = time.time()
            people = await users.credentials(api, rows.moment(now))
            self._people = [
                {"what": f"token of {one.user}", "ends": one.expires.timestamp(), "renewed": True}
                for one in people
            ]
            self._backup = {"known": True} | (msgspec.to_builtins(last) if last else {})
        except rest.Unavailable as error:
            problem = f"The API is unavailable: {admin_client.reason(error)}"
        except api_errors.StatusError as error:
            problem = f"The API returns an error: {error.message}"
        if problem != self._problem:
            self._problem = problem
            self._changed()

    async def _sample(self, api: rest.Client) -> None:
        """Sample node and pod usage. Without the metrics API, the charts stay empty."""
        found: list[dict[str, tuple[float, float]]] = []
        for kind in ("nodes", "pods"):
            try:
                answer = await api.raw("GET", f"{_METRICS}/{kind}", timeout=SAMPLE)
            except (rest.Unavailable, api_errors.StatusError):
                return
            found.append(rows.usage(msgspec.json.decode(answer)))
        self._usage = found[0] | found[1]
        self._samples.append((time.time(), found[0]))
        self._changed()

    async def _explain(self, filters: pending.Reasons) -> None:
        waiting = any(not one["spec"].get("nodeName") for one in self._lists["pods"]())
        found = await filters.ask() if waiting else messages.Reasons()
        if found != self._reasons:
            self._reasons = found
            self._changed()

    async def _visit(self) -> None:
        """Ask all machines over SSH, as `kubeforge status` does."""
        loop = asyncio.get_running_loop()
        try:
            reached = provisioning.with_connections(self._inventory, self._state)
        except errors.KubeforgeError:
            return
        with futures.ThreadPoolExecutor(max_workers=min(16, len(reached.machines))) as pool:
            asked = {
                machine.name: loop.run_in_executor(pool, machine_status.read, reached, machine, self._state)
                for machine in reached.machines
            }
            found = {name: await answer for name, answer in asked.items()}
        self._machines = {
            name: {"problem": one.problem, "down": one.down, "count": one.count, "release": one.release}
            for name, one in found.items()
        }
        self._certificates = [
            {
                "what": ending.what,
                "ends": ending.when.timestamp(),
                "renewed": ending.renewed,
                "authority": ending.authority,
            }
            for one in found.values()
            for ending in one.endings
        ]
        self._changed()

    # -- comparing, on request

    def compare(self) -> None:
        """Start computing what `kubeforge up` would change, without changing anything."""
        if self.comparison.running:
            return
        self.comparison = Comparison(running=True, step="begins")
        self._changed()
        task = asyncio.create_task(self._compare())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _compare(self) -> None:
        loop = asyncio.get_running_loop()

        def tell(machine: str, step: str) -> None:
            text = f"{machine}: {step}" if machine else step
            loop.call_soon_threadsafe(self._compared, Comparison(running=True, step=text))

        try:
            found = await asyncio.to_thread(
                plan.run, self._inventory, self._state, rows.moment(time.time()), tell
            )
        except errors.KubeforgeError as error:
            self._compared(Comparison(time=time.time(), error=error.message))
            return
        plans = [(one.name, one.items) for one in found.machines] + [("", found.cluster)]
        items = tuple(
            {"machine": name, "kind": item.kind, "text": item.text, "diff": item.diff}
            for name, own in plans
            for item in own
        )
        self._compared(Comparison(time=time.time(), items=items))

    def _compared(self, comparison: Comparison) -> None:
        self.comparison = comparison
        self._changed()

    # -- data for the page

    def snapshot(self) -> bytes:
        """Return everything except the usage history as JSON.

        It is cached for each revision, but for at most 30 seconds, because some values depend on age.
        """
        key = (self.revision, int(time.time() // 30))
        if self._built[:2] != key:
            self._built = (*key, msgspec.json.encode(self._snapshot(time.time())))
        return self._built[2]

    def _snapshot(self, now: float) -> dict[str, Any]:
        pods = [
            rows.pod(one, self._usage.get(f"{one['metadata']['namespace']}/{name_of(one)}"), now)
            for one in self._lists.get("pods", list)()
        ]
        on: dict[str, list[rows.Row]] = {}
        for one in pods:
            on.setdefault(one["node"], []).append(one)
        found = sorted(self._lists.get("nodes", list)(), key=lambda one: rows.natural(name_of(one)))
        nodes = [rows.node(one, on.get(name_of(one), ()), self._usage.get(name_of(one))) for one in found]
        names = [one["name"] for one in nodes]
        present = members.read(self._state)
        differences = list(removal_plan.differences(self._inventory, present, names)) if self._synced else []
        certificates = [*self._certificates, *self._people]
        return {
            "revision": self.revision,
            "now": now,
            "name": self._inventory.settings.name,
            "api": self._inventory.api_url,
            "problem": self._problem,
            "loaded": self._synced,
            "nodes": nodes,
            "machines": self._machines,
            "pods": sorted(pods, key=lambda one: (one["namespace"], one["name"])),
            "reasons": self._reasons,
            "events": rows.events(self._lists.get("events", list)()),
            "certificates": sorted(certificates, key=lambda one: float(one["ends"])),
            "backup": self._backup | {"schedule": self._inventory.settings.backup.schedule},
            "differences": differences,
            "comparison": self.comparison,
            "attention": alerts.of(nodes, pods, self._machines, certificates, self._backup, differences, now),
        }

    def load(self, after: float) -> bytes:
        """Return the samples after a time, each with its time and the CPU and memory by node."""
        return msgspec.json.encode([one for one in self._samples if one[0] > after])


@contextlib.asynccontextmanager
async def updating(cluster: Cluster) -> AsyncIterator[asyncio.Task[None]]:
    """Keep `cluster` up to date during the block, and yield the task that does so."""
    task = asyncio.create_task(cluster.run())
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
