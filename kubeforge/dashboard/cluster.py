"""Keeps the dashboard's data current through watches, the metrics API and SSH."""

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object, name_of
from control_plane.api.resources import EVENTS, NODES, PODS
from control_plane.client import config, rest
from control_plane.client.informer import SharedInformerFactory
from control_plane.services.cluster_autoscaler import messages
from kubeforge import api_session, errors, terminal, vault_values, waiting
from kubeforge.backups import record
from kubeforge.commands import plan
from kubeforge.dashboard import rows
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
_MAX_SAMPLES = 6 * 3600 // int(SAMPLE_SECONDS)
_METRICS = "/apis/metrics.k8s.io/v1beta1"


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The progress and result of a `kubeforge plan` that the user requested."""

    running: bool = False
    step: str = ""
    time: float = 0.0
    error: str = ""
    items: tuple[rows.Row, ...] = ()


class Cluster:
    """The dashboard's live view of a cluster. `revision` increases with every change.

    With a `kubeconfig` instead of an inventory and its state, it has only what the API knows.
    """

    def __init__(
        self,
        inventory: model.Inventory | None = None,
        state: states.ClusterState | None = None,
        *,
        kubeconfig: Path = Path(),
    ) -> None:
        """Raises: errors.ConfigError if `kubeconfig` is unusable."""
        self.revision = 1
        self.plan_status = Comparison()
        self._installation = (inventory, state) if inventory and state else None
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
        self._api_error = ""
        self._informers_synced = False
        self._listers: dict[str, Callable[[], list[Object]]] = {}
        self._latest_usage: dict[str, tuple[float, float]] = {}
        self._usage_samples: deque[tuple[float, dict[str, tuple[float, float]]]] = deque(maxlen=_MAX_SAMPLES)
        self._machine_rows: dict[str, rows.Row] = {}
        self._certificate_rows: list[rows.Row] = []
        self._user_credentials: list[rows.Row] = []
        self._backup_row: rows.Row = {}
        self._status: observation.Status | None = None
        self._related_objects = cluster_objects.Objects()
        self._pending_pod_reasons = messages.Reasons()
        self._cached_key, self._cached_snapshot = (0, 0), b""
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Runs until cancelled."""
        filters = node_fit.PendingReasonsClient(self._kubeconfig)
        try:
            async with api_session.connect(self._api_target, api_session.Patience.BRIEF) as api:
                informers = SharedInformerFactory(api)
                for name, resource in (("nodes", NODES), ("pods", PODS), ("events", EVENTS)):
                    informer = informers.informer(resource)
                    informer.on_change(self._bump_revision)
                    self._listers[name] = informer.lister.list
                async with asyncio.TaskGroup() as group:
                    group.create_task(informers.run())
                    group.create_task(self._wait_for_informers(informers))
                    group.create_task(
                        self._run_periodically(HEALTH_POLL_SECONDS, lambda: self._poll_api_status(api))
                    )
                    group.create_task(self._run_periodically(SAMPLE_SECONDS, lambda: self._sample_usage(api)))
                    group.create_task(
                        self._run_periodically(
                            HEALTH_POLL_SECONDS, lambda: self._explain_pending_pods(filters)
                        )
                    )
                    group.create_task(self._run_periodically(MACHINE_POLL_SECONDS, self._poll_machines))
                    group.create_task(
                        self._run_periodically(SAMPLE_SECONDS, lambda: self._poll_related_objects(api))
                    )
        finally:
            await filters.close()

    def _bump_revision(self, *_: object) -> None:
        self.revision += 1

    async def _wait_for_informers(self, informers: SharedInformerFactory) -> None:
        await informers.wait_for_sync()
        self._informers_synced = True
        self._bump_revision()

    async def _run_periodically(self, seconds: float, operation: Callable[[], Awaitable[None]]) -> None:
        while True:
            await operation()
            await waiting.sleep(seconds)

    # -- polling

    async def _poll_api_status(self, api: rest.Client) -> None:
        """Poll the API's health, the user tokens and the last backup."""
        problem = ""
        try:
            await api.raw("GET", "/readyz", timeout=HEALTH_POLL_SECONDS)
            if self._installation:
                await self._poll_records(api)
        except rest.Unavailable as error:
            problem = f"The API is unavailable: {api_session.failure_reason(error)}"
        except api_errors.StatusError as error:
            problem = f"The API returns an error: {error.message}"
        if problem != self._api_error:
            self._api_error = problem
            self._bump_revision()

    async def _poll_records(self, api: rest.Client) -> None:
        last_backup = await record.read_manual_backup(api)
        now = time.time()
        credentials = await tokens.list_credentials(api, rows.to_datetime(now))
        self._user_credentials = [
            {
                "what": f"token of {credential.user}",
                "ends": credential.expires.timestamp(),
                "renewed": True,
            }
            for credential in credentials
        ]
        self._backup_row = msgspec.to_builtins(last_backup) if last_backup else {}

    async def _poll_related_objects(self, api: rest.Client) -> None:
        """Read the volumes and workloads that explain the problems of nodes and pods."""
        try:
            found = await cluster_objects.read_related(api, self._listers["nodes"](), self._listers["pods"]())
        except rest.Unavailable, api_errors.StatusError:
            return  # The other polls report that.
        self._related_objects = cluster_objects.Objects(pvs=found.pvs, refusals=found.refusals)
        self._bump_revision()

    async def _sample_usage(self, api: rest.Client) -> None:
        """Sample node and pod usage. Without the metrics API, the charts stay empty."""
        usages: list[dict[str, tuple[float, float]]] = []
        for resource in ("nodes", "pods"):
            try:
                response = await api.raw("GET", f"{_METRICS}/{resource}", timeout=SAMPLE_SECONDS)
            except rest.Unavailable, api_errors.StatusError:
                return
            usages.append(rows.parse_usage(msgspec.json.decode(response)))
        self._latest_usage = usages[0] | usages[1]
        self._usage_samples.append((time.time(), usages[0]))
        self._bump_revision()

    async def _explain_pending_pods(self, filters: node_fit.PendingReasonsClient) -> None:
        reasons = await filters.explain(self._listers["pods"]())
        if reasons != self._pending_pod_reasons:
            self._pending_pod_reasons = reasons
            self._bump_revision()

    async def _poll_machines(self) -> None:
        """Run the checks of `kubeforge status`, which ask all machines over SSH."""
        if self._installation is None:
            return
        try:
            self._status = await asyncio.to_thread(
                cluster_status.collect_status,
                *self._installation,
                rows.to_datetime(time.time()),
                lists_pods=False,
            )
        except errors.KubeforgeError:
            return
        statuses = self._status.machines
        self._machine_rows = {
            name: {
                "problem": reported_status.problem,
                "down": reported_status.down,
                "count": reported_status.count,
                "release": reported_status.release,
            }
            for name, reported_status in statuses.items()
        }
        self._certificate_rows = [
            {
                "what": expiry.what,
                "ends": expiry.when.timestamp(),
                "renewed": expiry.renewed,
                "authority": expiry.authority,
            }
            for reported_status in statuses.values()
            for expiry in reported_status.endings
        ]
        self._bump_revision()

    # -- comparing, on request

    def start_plan(self) -> None:
        """Start computing what `kubeforge up` would change, without changing anything."""
        if self.plan_status.running:
            return
        self.plan_status = Comparison(running=True, step="begins")
        self._bump_revision()
        task = asyncio.create_task(self._run_plan())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_plan(self) -> None:
        if self._installation is None:
            self._set_plan_status(Comparison(time=time.time(), error="This cluster has no inventory."))
            return
        inventory, state = self._installation
        loop = asyncio.get_running_loop()

        def report_progress(machine: str, step: str) -> None:
            text = f"{machine}: {step}" if machine else step
            loop.call_soon_threadsafe(self._set_plan_status, Comparison(running=True, step=text))

        try:
            result = await asyncio.to_thread(
                plan.run, inventory, state, rows.to_datetime(time.time()), report_progress
            )
        except errors.KubeforgeError as error:
            self._set_plan_status(Comparison(time=time.time(), error=error.message))
            return
        plans = [*result.plan.machines, ("", result.plan.cluster)]
        items = tuple(
            {"machine": name, "kind": item.kind, "text": item.text, "diff": item.diff}
            for name, changes in plans
            for item in changes
        )
        self._set_plan_status(Comparison(time=time.time(), items=items))

    def _set_plan_status(self, comparison: Comparison) -> None:
        self.plan_status = comparison
        self._bump_revision()

    # -- data for the page

    def snapshot_json(self) -> bytes:
        """Return everything except the usage history as JSON.

        It is cached for each revision, but for at most 30 seconds, because some values depend on age.
        """
        key = (self.revision, int(time.time() // 30))
        if self._cached_key != key:
            snapshot = vault_values.hide_in_data(msgspec.to_builtins(self._build_snapshot(time.time())))
            document = msgspec.json.encode(snapshot).decode()
            self._cached_key, self._cached_snapshot = key, terminal.escape_json_values(document).encode()
        return self._cached_snapshot

    def _build_snapshot(self, now: float) -> dict[str, Any]:
        pods = [
            rows.pod_row(
                pod_object,
                self._latest_usage.get(f"{pod_object['metadata']['namespace']}/{name_of(pod_object)}"),
                now,
            )
            for pod_object in self._listers.get("pods", list)()
        ]
        pods_by_node: dict[str, list[rows.Row]] = {}
        for pod in pods:
            pods_by_node.setdefault(pod["node"], []).append(pod)
        node_objects = sorted(
            self._listers.get("nodes", list)(),
            key=lambda node_object: rows.natural_sort_key(name_of(node_object)),
        )
        nodes = [
            rows.node_row(
                node_object,
                pods_by_node.get(name_of(node_object), ()),
                self._latest_usage.get(name_of(node_object)),
            )
            for node_object in node_objects
        ]
        names = [node["name"] for node in nodes]
        differences: list[str] = []
        schedule = ""
        if self._installation:
            inventory, state = self._installation
            schedule = inventory.settings.backup.schedule
            if self._informers_synced:
                differences += removal_plan.membership_differences(inventory, members.read(state), names)
        backup = self._backup_row
        if self._status:
            report = self._status.backups
            backup = (
                backup | {"known": True, "problems": report.problems} | msgspec.to_builtins(report.last or {})
            )
            backup["proofs"] = msgspec.to_builtins(report.proofs)
            if self._status.inventory.settings.backup.volumes:
                backup["volumes"] = msgspec.to_builtins(self._status.volumes)
        objects = msgspec.structs.replace(
            self._related_objects, nodes=node_objects, pods=self._listers.get("pods", list)()
        )
        problems = diagnosis.find_problems(objects, rows.to_datetime(now), self._status)
        certificates = [*self._certificate_rows, *self._user_credentials]
        return {
            "revision": self.revision,
            "now": now,
            "name": self.name,
            "has_inventory": self._installation is not None,
            "api": self._api_url,
            "problem": self._api_error,
            "loaded": self._informers_synced,
            "nodes": nodes,
            "machines": self._machine_rows,
            "pods": sorted(pods, key=lambda row: (row["namespace"], row["name"])),
            "reasons": self._pending_pod_reasons,
            "events": rows.recent_event_rows(self._listers.get("events", list)()),
            "certificates": sorted(certificates, key=lambda row: float(row["ends"])),
            "backup": backup | {"schedule": schedule},
            "differences": differences,
            "comparison": self.plan_status,
            "attention": list(map(rows.problem_row, problems)),
        }

    def load(self, after: float) -> bytes:
        """Return the samples after a time, each with its time and the CPU and memory by node."""
        return msgspec.json.encode([sample for sample in self._usage_samples if sample[0] > after])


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
