"""Runs either controller manager on our API server, and detects when it has nothing left to do."""

import asyncio
import contextlib
import re
import signal
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import httpx

from control_plane.api import resources
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object, uid_of
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from tests.parity import implementations
from tests.parity.api_server import ApiServer, api_server
from tests.parity.controllers.steps import SHARED_NODE
from tests.parity.implementations import Implementation, running_process
from tests.ports import free_port
from tests.support import promises

RESOURCES = {
    resource.kind: resource
    for resource in (
        *(resources.NAMESPACES, resources.NODES, resources.PODS, resources.EVENTS, resources.CONFIG_MAPS),
        *(resources.DEPLOYMENTS, resources.REPLICA_SETS, resources.REPLICATION_CONTROLLERS),
        *(resources.STATEFUL_SETS, resources.DAEMON_SETS, resources.CONTROLLER_REVISIONS),
        *(resources.JOBS, resources.CRON_JOBS, resources.POD_DISRUPTION_BUDGETS),
        *(resources.SERVICES, resources.ENDPOINTS, resources.ENDPOINT_SLICES),
        *(resources.PERSISTENT_VOLUMES, resources.PERSISTENT_VOLUME_CLAIMS, resources.STORAGE_CLASSES),
        *(resources.VOLUME_ATTACHMENTS, resources.CSI_NODES, resources.CSI_DRIVERS),
    )
}
#: A namespace's label that names the write to reject, such as ``UPDATE-jobs.status``.
REJECT_LABEL = "reject"
_USER = "controller-manager"
_CONTROLLERS = (
    "deployment,replicaset,replicationcontroller,statefulset,daemonset,job,cronjob,ttl-after-finished,"
    "disruption,endpoint,endpointslice,endpointslicemirroring,persistentvolume-binder,attachdetach,"
    "pvc-protection,pv-protection,ephemeral-volume,nodeipam,nodelifecycle,taint-eviction-controller,"
    "garbagecollector,namespace"
)
_FLAGS = {
    "leader-elect": "false",
    "bind-address": "127.0.0.1",
    "authorization-always-allow-paths": "/metrics",
    "kube-api-qps": "2000",
    "kube-api-burst": "2000",
    "allocate-node-cidrs": "true",
    "cluster-cidr": "10.128.0.0/12",
    # Steps set the nodes' conditions. No heartbeat is ever missed, and no zone's evictions are slowed.
    "node-monitor-period": "500ms",
    "node-monitor-grace-period": "10h",
    "node-startup-grace-period": "10h",
    "node-eviction-rate": "1000",
    "secondary-node-eviction-rate": "1000",
    "large-cluster-size-threshold": "0",
}
#: Its binder notices a new PV only when it resyncs.
_UPSTREAM_FLAGS = {"pvclaimbinder-sync-period": "1s"}
_QUEUE_METRIC = re.compile(
    r'^workqueue_(adds_total|work_duration_seconds_count)\{name="([^"]*)"\} (\S+)', re.MULTILINE
)
#: These are refilled by timers, and may never be empty on a loaded machine.
_PERIODIC_QUEUES = ("claims", "volumes", "node-monitor", "namespace", "namespace-controller")
_PROBE_NAMESPACE = "default"
_TIMEOUT = 600


class Cluster:
    """An API server with a controller manager. ``objects`` has everything in it, by UID."""

    def __init__(self, implementation: Implementation, server: ApiServer, client: Client) -> None:
        self.client = client
        self.objects: dict[str, Object] = {}
        #: Called with every version of every object.
        self.observe: Callable[[Object], None] = lambda _: None
        #: The versions of the kinds that promises are about, and whether each one is a deletion.
        self.changes: list[tuple[Object, bool]] = []
        self._implementation = implementation
        self._server = server
        self._process_scope = contextlib.ExitStack()
        self._log = server.log.with_name("kube-controller-manager.log")
        self._tls = server.pki.client_context()
        self._changed_at = time.monotonic()
        self._deleted: set[str] = set()

    async def start_controllers(self, *, pod_gc: bool = False) -> None:
        self._port = free_port()
        certificate, key = self._server.pki.issue(_USER, sans=("127.0.0.1",))
        flags = {
            **_FLAGS,
            **(_UPSTREAM_FLAGS if self._implementation.is_upstream else {}),
            "controllers": _CONTROLLERS + (",podgc" if pod_gc else ""),
            "kubeconfig": self._server.kubeconfig(_USER),
            "secure-port": self._port,
            "tls-cert-file": certificate,
            "tls-private-key-file": key,
        }
        command = self._implementation.command("kube-controller-manager")
        command += [f"--{name}={value}" for name, value in flags.items()]
        self._process = self._process_scope.enter_context(running_process(command, self._log))
        await (
            self._wait_for_gc_round_trip()
        )  # The garbage collector is the last to start, because it watches everything.

    async def _wait_for_gc_round_trip(self) -> None:
        """Has an object garbage collected. That lets the controllers' watches and ours catch up."""
        owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"}
        garbage = {"metadata": {"generateName": "garbage-", "ownerReferences": [owner]}}
        uid = uid_of(await self.client.create(resources.CONFIG_MAPS, garbage, _PROBE_NAMESPACE))
        await self.wait_until(lambda: uid in self._deleted, "the garbage collector")

    async def current_version(self) -> int:
        """Returns a resourceVersion between those of all earlier and all later writes."""
        marker = {"metadata": {"generateName": "marker-"}}
        created = await self.client.create(resources.CONFIG_MAPS, marker, _PROBE_NAMESPACE)
        return int(created["metadata"]["resourceVersion"])

    def stop_controllers(self) -> None:
        self._process_scope.close()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Suspends the controllers, so that they do not overtake a step that consists of several writes."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    async def wait_until(self, condition: Callable[[], bool], description: str) -> None:
        deadline = time.monotonic() + _TIMEOUT
        while not condition():
            self._check_deadline(deadline, description)
            await asyncio.sleep(0.05)

    async def settle(self, quiet_seconds: float) -> None:
        """Waits until the work queues were empty before and after ``quiet_seconds`` without any change.

        The seconds cover the controllers' own timers. Load on the machine only makes the wait longer.
        """
        deadline = time.monotonic() + _TIMEOUT
        idle_since = None
        while True:
            self._check_deadline(deadline, "the controllers to settle")
            if not await self._queues_are_empty():
                await asyncio.sleep(0.3)
                continue
            await self._wait_for_gc_round_trip()
            if idle_since is not None and self._changed_at < idle_since:
                return
            idle_since = time.monotonic()
            await asyncio.sleep(quiet_seconds / 4)
            if self._changed_at < idle_since:
                await asyncio.sleep(quiet_seconds * 3 / 4)

    def _check_deadline(self, deadline: float, description: str) -> None:
        assert self._process.poll() is None, f"The controllers exited:\n{self._log.read_text()[-3000:]}"
        assert time.monotonic() < deadline, f"Timed out waiting for {description}; see {self._log}."

    async def _queues_are_empty(self) -> bool:
        async with httpx.AsyncClient(verify=self._tls, trust_env=False, timeout=_TIMEOUT) as http:
            response = await http.get(f"https://127.0.0.1:{self._port}/metrics")
        response.raise_for_status()
        unfinished = 0.0
        for metric, queue, value in _QUEUE_METRIC.findall(response.text):
            if queue not in _PERIODIC_QUEUES:
                unfinished += float(value) if metric == "adds_total" else -float(value)
        return unfinished == 0

    async def watch(self, resource: resources.GroupVersionResource, version: str) -> None:
        while True:
            async for event in self.client.watch(resource, resource_version=version):
                item = event.object
                version = item["metadata"]["resourceVersion"]
                if event.type == "BOOKMARK":
                    continue
                # An Event's count can rise for ever while a write is retried.
                is_repeat = resource.kind == "Event" and event.type != "ADDED"
                is_probe = resource.kind == "ConfigMap" and item["metadata"]["namespace"] == _PROBE_NAMESPACE
                if not is_repeat and not is_probe:
                    self._changed_at = time.monotonic()
                self.observe(item)
                if resource.kind in promises.KINDS:
                    self.changes.append((item, event.type == "DELETED"))
                if event.type == "DELETED":
                    self.objects.pop(uid_of(item), None)
                    self._deleted.add(uid_of(item))
                else:
                    self.objects[uid_of(item)] = item
                if resource.kind == "VolumeAttachment" and event.type == "ADDED":
                    await self._attach(item)

    async def _attach(self, attachment: Object) -> None:
        """Acts as the CSI attacher."""
        with contextlib.suppress(StatusError):  # It may already be deleted.
            await self.client.patch(
                resources.VOLUME_ATTACHMENTS,
                attachment["metadata"]["name"],
                {"status": {"attached": True}},
                subresource="status",
            )


@contextlib.asynccontextmanager
async def cluster(implementation: Implementation, directory: Path) -> AsyncIterator[Cluster]:
    """Both implementations get this checkout's API server, so that only the controllers differ."""
    flags = {"disable-admission-plugins": "ServiceAccount", "enable-priority-and-fairness": "false"}
    with api_server(Implementation("ours", implementations.ROOT), directory, flags) as server:
        async with Client(load_kubeconfig(str(server.kubeconfig()))) as client, asyncio.TaskGroup() as group:
            started = Cluster(implementation, server, client)
            await _create_shared_objects(client)
            versions = {item: (await client.list(item)).resource_version for item in RESOURCES.values()}
            watches = [group.create_task(started.watch(*item)) for item in versions.items()]
            try:
                await started.start_controllers()
                yield started
            finally:
                started.stop_controllers()
                for watch in watches:
                    watch.cancel()


async def _create_shared_objects(client: Client) -> None:
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    await client.create(resources.NODES, {"metadata": {"name": SHARED_NODE}, "status": ready})
    rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}
    write = (
        "request.operation + '-' + request.resource.resource"
        " + (has(request.subResource) && request.subResource != '' ? '.' + request.subResource : '')"
    )
    allowed = f"request.userInfo.username != '{_USER}' || namespaceObject.metadata.labels.reject != {write}"
    policy = {
        "matchConstraints": {
            "resourceRules": [{**rule, "scope": "Namespaced"}],
            "namespaceSelector": {"matchExpressions": [{"key": REJECT_LABEL, "operator": "Exists"}]},
        },
        "validations": [{"expression": allowed, "message": "injected fault", "reason": "Forbidden"}],
    }
    binding = {"policyName": "faults", "validationActions": ["Deny"]}
    metadata = {"name": "faults"}
    await client.create(resources.VALIDATING_ADMISSION_POLICIES, {"metadata": metadata, "spec": policy})
    await client.create(
        resources.VALIDATING_ADMISSION_POLICY_BINDINGS, {"metadata": metadata, "spec": binding}
    )
