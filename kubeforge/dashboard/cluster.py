"""Keeps the dashboard's data current through watches, the metrics API and SSH."""

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, key_of, name_of
from control_plane.api.resources import EVENTS, NODES, PODS
from control_plane.client import config, rest
from control_plane.client.informer import Informer
from control_plane.lib.datastore_files.record import Record
from control_plane.services.cluster_autoscaler import messages
from kubeforge import api_session, errors, terminal, vault_values, waiting
from kubeforge.backups import record
from kubeforge.dashboard import comparison, events, rows, sources
from kubeforge.inventory import members, model
from kubeforge.membership import removal_plan
from kubeforge.state import local as states
from kubeforge.status import cluster_objects, cluster_status, diagnosis, node_fit, observation
from kubeforge.users import tokens

HEALTH_POLL_SECONDS = 5.0
"""Seconds between API health checks."""
SAMPLE_SECONDS = 15.0
"""Seconds between usage samples, which is the metrics API's resolution."""
MACHINE_POLL_SECONDS = 60.0
_SNAPSHOT_SECONDS = 10
"""How long a snapshot serves while nothing changes. Some of its values depend on age."""
_MAX_SAMPLES = 6 * 3600 // int(SAMPLE_SECONDS)
_METRICS = "/apis/metrics.k8s.io/v1beta1"
_WATCHED = {"nodes": NODES, "pods": PODS, "events": EVENTS}

# Each source's name, what the page calls it, and the seconds after which it is out of date.
_API_SOURCES = (
    ("nodes", "nodes", 2 * sources.WATCH_SECONDS),
    ("pods", "pods", 2 * sources.WATCH_SECONDS),
    ("events", "Events", 2 * sources.WATCH_SECONDS),
    ("metrics", "CPU and memory usage", 2 * SAMPLE_SECONDS),
    ("workloads", "the checks of workloads", 3 * SAMPLE_SECONDS),
)
_INSTALLATION_SOURCES = (
    ("records", "user tokens and manual backups", 6 * HEALTH_POLL_SECONDS),
    ("machines", "the checks of machines, backups and certificates", 3 * MACHINE_POLL_SECONDS),
    ("inventory", "the inventory", 3 * MACHINE_POLL_SECONDS),
)


class Cluster:
    """The dashboard's live view of a cluster.

    With a `kubeconfig` instead of an inventory and its state, it has only what the API knows.
    """

    def __init__(
        self,
        inventory: model.Inventory | None = None,
        state: states.ClusterState | None = None,
        *,
        kubeconfig: Path = Path(),
        reload_inventory: Callable[[], model.Inventory] | None = None,
    ) -> None:
        """Raises: errors.ConfigError if `kubeconfig` is unusable."""
        self._installation = (inventory, state) if inventory and state else None
        self._reload_inventory = reload_inventory
        self._inventory_lock = asyncio.Lock()
        """Reading an inventory clears Ansible's caches, which all threads share."""
        self._kubeconfig = state.super_admin_kubeconfig if state else kubeconfig
        self._api_target: states.ClusterState | config.ClientConfig
        if inventory and state:
            self._api_target, self.name, self._api_url = state, inventory.settings.name, inventory.api_url
        else:
            try:
                self._api_target = config.load_kubeconfig(str(kubeconfig))
            except config.ConfigError as error:
                raise errors.ConfigError([f"--kubeconfig: {error}"]) from error
            self._api_url = self._api_target.server
            self.name = self._api_url.partition("://")[2]
        self._api_health = sources.Source("api", "the API", 2 * HEALTH_POLL_SECONDS)
        self._sources = {
            fields[0]: sources.Source(*fields)
            for fields in (*_API_SOURCES, *(_INSTALLATION_SOURCES if self._installation else ()))
        }
        self._listers: dict[str, Callable[[], list[Object]]] = dict.fromkeys(_WATCHED, list)
        self._event_rows: list[rows.Row] | None = None
        self._pod_rows = rows.PodRowCache()
        self._has_metrics = True
        self._latest_usage: dict[str, tuple[float, float]] = {}
        self._usage_samples: deque[tuple[float, dict[str, tuple[float, float]]]] = deque(maxlen=_MAX_SAMPLES)
        self._user_credentials: list[rows.Row] = []
        self._manual_backup: Record | None = None
        self._status: observation.Status | None = None
        self._related_objects = cluster_objects.Objects()
        self._pending_pod_reasons = messages.Reasons()
        self._comparison = comparison.Comparison()
        self._comparison_task: asyncio.Task[None] | None = None
        self._revision = 1
        self._seen_state: object = None
        self._cached_revision, self._cached_snapshot = 0, b""

    async def run(self) -> None:
        """Runs until cancelled."""
        source = self._sources
        watched = {resource: source[name] for name, resource in _WATCHED.items()}
        filters = node_fit.PendingReasonsClient(self._kubeconfig)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(filters.close)
            api = await stack.enter_async_context(
                api_session.connect(self._api_target, api_session.Patience.BRIEF)
            )
            watches = await stack.enter_async_context(sources.WatchClient(api.config, watched))
            group = await stack.enter_async_context(asyncio.TaskGroup())
            for name, resource in _WATCHED.items():
                informer: Informer[Object] = Informer(watches, resource)
                informer.on_change(self._on_event_change if name == "events" else self._bump_revision)
                if resource is PODS:
                    informer.on_change(self._pod_rows.forget)
                self._listers[name] = informer.lister.list
                group.create_task(informer.run())

            def poll(polled: sources.Source, seconds: float, read: Callable[[], Awaitable[None]]) -> None:
                group.create_task(self._poll(polled, seconds, read))

            poll(self._api_health, HEALTH_POLL_SECONDS, lambda: _check_health(api))
            poll(source["metrics"], SAMPLE_SECONDS, lambda: self._sample_usage(api))
            poll(source["workloads"], SAMPLE_SECONDS, lambda: self._read_related_objects(api))
            group.create_task(self._explain_pending_pods(filters))
            if self._installation:
                poll(source["records"], HEALTH_POLL_SECONDS, lambda: self._read_records(api))
                poll(source["inventory"], MACHINE_POLL_SECONDS, self._read_inventory)
                poll(source["machines"], MACHINE_POLL_SECONDS, self._check_machines)

    def _bump_revision(self, *_: object) -> None:
        self._revision += 1

    def _on_event_change(self, _: object) -> None:
        self._event_rows = None
        self._bump_revision()

    # -- polling

    async def _poll(
        self, source: sources.Source, seconds: float, read: Callable[[], Awaitable[None]]
    ) -> None:
        while True:
            with source.reading():
                await read()
            self._bump_revision()
            await waiting.sleep(seconds / 3 if source.error else seconds)

    async def _read_records(self, api: rest.Client) -> None:
        self._manual_backup = await record.read_manual_backup(api)
        self._user_credentials = [
            {"what": f"token of {credential.user}", "ends": credential.expires.timestamp(), "renewed": True}
            for credential in await tokens.list_credentials(api, rows.to_datetime(time.time()))
        ]

    async def _read_related_objects(self, api: rest.Client) -> None:
        """Read the volumes and workloads that explain the problems of nodes and pods."""
        while self._is_loading("nodes") or self._is_loading("pods"):
            await waiting.sleep(0.1)
        found = await cluster_objects.read_related(api, self._listers["nodes"](), self._listers["pods"]())
        # Without the nodes, every local volume would seem to be on one that has left the cluster.
        pvs = found.pvs if self._sources["nodes"].read_at else ()
        self._related_objects = cluster_objects.Objects(pvs=pvs, refusals=found.refusals)

    def _is_loading(self, name: str) -> bool:
        gap = self._sources[name].gap(time.time())
        return gap is not None and gap.state == "loading"

    async def _sample_usage(self, api: rest.Client) -> None:
        async def read(resource: str) -> dict[str, tuple[float, float]]:
            response = await api.raw("GET", f"{_METRICS}/{resource}", timeout=SAMPLE_SECONDS)
            return rows.parse_usage(msgspec.json.decode(response))

        try:
            nodes, pods = await read("nodes"), await read("pods")
        except api_errors.StatusError as error:
            is_installed = self._installation and self._installation[0].settings.metrics_server
            if error.code != HTTPStatus.NOT_FOUND or is_installed or self._usage_samples:
                raise
            self._has_metrics = False  # A cluster need not have this API.
            return
        self._has_metrics, self._latest_usage = True, nodes | pods
        if nodes:
            self._usage_samples.append((time.time(), nodes))

    async def _explain_pending_pods(self, filters: node_fit.PendingReasonsClient) -> None:
        while True:
            reasons = await filters.explain(self._listers["pods"]())
            if reasons != self._pending_pod_reasons:
                self._pending_pod_reasons = reasons
                self._bump_revision()
            await waiting.sleep(HEALTH_POLL_SECONDS)

    async def _read_inventory(self) -> None:
        if self._installation and self._reload_inventory:
            async with self._inventory_lock:
                self._installation = await asyncio.to_thread(self._reload_inventory), self._installation[1]

    async def _check_machines(self) -> None:
        """Run the checks of `kubeforge status`, which ask all machines over SSH."""
        assert self._installation
        self._status = await asyncio.to_thread(
            cluster_status.collect_status,
            *self._installation,
            rows.to_datetime(time.time()),
            lists_pods=False,
        )

    # -- comparing, on request

    def start_plan(self) -> None:
        """Start computing what `kubeforge up` would change, without changing anything."""
        if self._installation is None:
            self._set_comparison(
                comparison.Comparison(time=time.time(), error="This cluster has no inventory.")
            )
        elif not self._comparison.running:
            self._set_comparison(comparison.Comparison(running=True, step="starting"))
            self._comparison_task = asyncio.create_task(self._compare())

    async def _compare(self) -> None:
        with self._sources["inventory"].reading():
            await self._read_inventory()
        assert self._installation
        async with self._inventory_lock:
            await comparison.run(*self._installation, self._set_comparison)

    def _set_comparison(self, progress: comparison.Comparison) -> None:
        self._comparison = progress
        self._bump_revision()

    # -- data for the page

    def _gaps(self, now: float) -> list[sources.Gap]:
        return sources.merge(
            source.gap(now, None if name in ("machines", "inventory") else self._api_health)
            for name, source in self._sources.items()
        )

    def current_revision(self) -> int:
        """Return a number that increases whenever the snapshot may have changed."""
        now = time.time()
        if (state := (self._gaps(now), now // _SNAPSHOT_SECONDS)) != self._seen_state:
            self._seen_state = state
            self._bump_revision()
        return self._revision

    def snapshot_json(self) -> bytes:
        """Return everything except the Events and the usage history."""
        if self._cached_revision != (revision := self.current_revision()):
            snapshot = vault_values.hide_in_data(msgspec.to_builtins(self._build_snapshot(time.time())))
            self._cached_revision, self._cached_snapshot = revision, _encode(snapshot)
        return self._cached_snapshot

    def _build_snapshot(self, now: float) -> dict[str, Any]:
        gaps = self._gaps(now)
        outdated = {name: gap for gap in gaps for name in gap.sources}
        usage = {} if "metrics" in outdated else self._latest_usage
        # A pod that was last seen starting must not be reported as stuck.
        seen_at = outdated["pods"].since if "pods" in outdated else now
        node_objects = sorted(self._listers["nodes"](), key=lambda node: rows.natural_sort_key(name_of(node)))
        pod_objects = sorted(self._listers["pods"](), key=key_of)
        objects = msgspec.structs.replace(self._related_objects, nodes=node_objects, pods=pod_objects)
        problems = diagnosis.find_problems(objects, rows.to_datetime(seen_at), self._status)
        nodes, pods = rows.node_and_pod_rows(
            node_objects, pod_objects, usage, problems, seen_at, self._pod_rows.pod_row
        )
        return {
            "revision": self._revision,
            "now": now,
            "name": self.name,
            "api": self._api_url,
            "has_inventory": self._installation is not None,
            "has_metrics": self._has_metrics,
            "gaps": gaps,
            "problems": problems,
            "nodes": nodes,
            "pods": pods,
            "reasons": messages.Reasons()
            if outdated.keys() & {"nodes", "pods"}
            else self._pending_pod_reasons,
            "comparison": self._comparison,
        } | self._installation_data([node["name"] for node in nodes])

    def _installation_data(self, node_names: list[str]) -> dict[str, Any]:
        if self._installation is None:
            return {"machines": {}, "certificates": [], "backup": {}, "differences": []}
        (inventory, state), status = self._installation, self._status
        differences: list[str] = []
        if self._sources["nodes"].read_at:
            differences += removal_plan.membership_differences(inventory, members.read(state), node_names)
        machines = status.machines if status else {}
        certificates = [*rows.certificate_rows(machines.values()), *self._user_credentials]
        return {
            "machines": {name: rows.machine_row(machine) for name, machine in machines.items()},
            "machines_checked": self._sources["machines"].read_at,
            "certificates": sorted(certificates, key=lambda row: float(row["ends"])),
            "backup": rows.backup_row(inventory, status, self._manual_backup),
            "differences": differences,
        }

    def events_json(self, query: events.Query) -> bytes:
        if self._event_rows is None:
            self._event_rows = events.to_rows(self._listers["events"]())
        return _encode(events.select(self._event_rows, query))

    def load(self, after: float) -> bytes:
        """Return the samples after a time, each with its time and the CPU and memory by node."""
        return msgspec.json.encode([sample for sample in self._usage_samples if sample[0] > after])


async def _check_health(api: rest.Client) -> None:
    try:
        await api.raw("GET", "/readyz", timeout=HEALTH_POLL_SECONDS)
    except api_errors.StatusError as error:
        if error.code != HTTPStatus.FORBIDDEN:  # Such a user may still read everything else.
            raise


def _encode(document: object) -> bytes:
    return terminal.escape_json_values(msgspec.json.encode(document).decode()).encode()


@contextlib.asynccontextmanager
async def run_updates(cluster: Cluster) -> AsyncIterator[asyncio.Task[None]]:
    """Keep `cluster` up to date during the block, and yield the task that does so."""
    task = asyncio.create_task(cluster.run())
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
