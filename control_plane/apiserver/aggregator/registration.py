"""Registers the APIServices of built-in groups at startup, and those of CRDs as they appear.

Source: k8s.io/kube-aggregator/pkg/controllers/autoregister, kubernetes/pkg/controlplane/controller/
crdregistration, kubernetes/pkg/controlplane/apiserver/aggregator.go (apiServicesToRegister).
"""

import asyncio
import logging

from control_plane.api import errors, meta
from control_plane.api.meta import Object
from control_plane.apiserver.aggregator import priorities, services
from control_plane.apiserver.aggregator.availability import API_SERVICES
from control_plane.apiserver.bootstrap import writer
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.storage.interface import BackendUnavailable
from control_plane.lib.clock import Clock
from control_plane.lib.metrics.workqueue import QueueMetrics

log = logging.getLogger(__name__)

LABEL = "kube-aggregator.kubernetes.io/automanaged"
ON_START = "onstart"
ALWAYS = "true"
RETRY_SECONDS = 1.0
#: The only key of the work queue, because each sync covers every APIService.
_ALL_API_SERVICES = "*"


def desired_api_service(group: str, version: str) -> Object | None:
    """Returns the desired APIService of a local group version, or None if it needs none."""
    if group == priorities.APIREGISTRATION_GROUP:
        return None
    is_builtin = (group, version) in priorities.BUILTIN_PRIORITIES
    rank = priorities.local_priority(group, version)
    spec: Object = {
        "version": version,
        "groupPriorityMinimum": rank.group_priority,
        "versionPriority": rank.version_priority,
    }
    if group:
        spec = {"group": group, **spec}
    return {
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": {"name": rank.name, "labels": {LABEL: ON_START if is_builtin else ALWAYS}},
        "spec": spec,
    }


class Registration:
    """The controller that keeps local APIServices in sync with the served group versions."""

    def __init__(
        self, catalog: Catalog, api_services: services.Services, write: writer.Writer, clock: Clock
    ) -> None:
        self._catalog = catalog
        self._api_services = api_services
        self._api_writer = write
        self._clock = clock
        self._synced_names: set[str] = set()
        self._names_at_startup: frozenset[str] = frozenset()
        self._sync_needed_event = asyncio.Event()
        self._queue_metrics = QueueMetrics("autoregister", clock)
        #: The last synced state of each APIService: its revision (0 if absent) and whether it is desired.
        self._last_synced_states: dict[str, tuple[int, bool]] = {}

    def unsynced_api_services(self) -> list[str]:
        """Returns the built-in APIServices that have not been synced yet."""
        return sorted(
            obj["metadata"]["name"]
            for group, version in priorities.BUILTIN_PRIORITIES
            if self._catalog.resources_in_group_version(group, version)
            and (obj := desired_api_service(group, version)) is not None
            and obj["metadata"]["name"] not in self._synced_names
        )

    def _desired_api_services(self) -> dict[str, Object]:
        candidates = (
            desired_api_service(group, version) for group, version in self._catalog.group_versions()
        )
        return {obj["metadata"]["name"]: obj for obj in candidates if obj is not None}

    async def start(self) -> None:
        """Runs the initial sync. Datastore errors propagate."""
        self._names_at_startup = frozenset(
            entry.name for entry in self._api_services.store.scan(services.PREFIX)
        )
        await self._sync_all()

    async def run(self) -> None:
        """Syncs after each change, until cancelled."""
        self._catalog.subscribe(self._request_sync)
        self._api_services.subscribe(lambda name: self._request_sync())
        while True:
            await self._sync_needed_event.wait()
            self._sync_needed_event.clear()
            self._queue_metrics.get(_ALL_API_SERVICES)
            try:
                await self._sync_all()
            except (errors.StatusError, BackendUnavailable) as error:
                log.error("unable to reconcile this server's APIServices: %s", error)
                self._queue_metrics.count_retry()
                await self._clock.sleep(RETRY_SECONDS)
                self._request_sync()
            finally:
                self._queue_metrics.done(_ALL_API_SERVICES)

    def _request_sync(self) -> None:
        self._queue_metrics.add(_ALL_API_SERVICES)
        self._sync_needed_event.set()

    async def _sync_all(self) -> None:
        desired_by_name = self._desired_api_services()
        names = dict.fromkeys(
            [*desired_by_name, *(entry.name for entry in self._api_services.store.scan(services.PREFIX))]
        )
        for name in names:
            desired_service = desired_by_name.get(name)
            if self._last_synced_states.get(name) == (
                self._stored_revision(name),
                desired_service is not None,
            ):
                continue
            await self._sync_api_service(name, desired_service)
            self._synced_names.add(name)
            self._last_synced_states[name] = (self._stored_revision(name), desired_service is not None)
        for name in self._last_synced_states.keys() - names.keys():
            del self._last_synced_states[name]
            if name not in self._names_at_startup:
                self._synced_names.discard(name)

    def _stored_revision(self, name: str) -> int:
        entry = self._api_services.store.peek(services.PREFIX, "", name)
        return 0 if entry is None else entry.revision

    async def _sync_api_service(self, name: str, desired_service: Object | None) -> None:
        current_service = self._api_services.get(name)
        was_synced = name in self._synced_names
        if (
            desired_service is not None
            and was_synced
            and desired_service["metadata"]["labels"][LABEL] == ON_START
        ):
            return
        if current_service is None:
            if desired_service is not None:
                await self._api_writer.create(API_SERVICES, desired_service)
            return
        managed_label = meta.labels_of(current_service).get(LABEL)
        if managed_label not in (ON_START, ALWAYS):
            return
        if managed_label == ON_START and (name not in self._names_at_startup or was_synced):
            return
        if desired_service is None:
            await self._api_writer.delete(API_SERVICES, "", name)
            return
        if current_service.get("spec") != desired_service["spec"]:
            spec = desired_service["spec"]
            await self._api_writer.update(API_SERVICES, "", name, lambda old: {**old, "spec": spec})
