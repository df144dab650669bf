"""The controllers that update CRD conditions and clean up after a deleted CRD.

They are level-triggered: each sync reads a CRD and its group and writes the desired status. Writes are
optimistic, so several API servers can run them at once.

Source: kubernetes/apiextensions-apiserver pkg/controller (status/naming_controller.go,
establish/establishing_controller.go, finalizer/crd_finalizer.go, nonstructuralschema, apiapproval).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from functools import cached_property

from control_plane.api import errors, meta
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.apiextensions import conditions, crd_info
from control_plane.apiserver.registry import deletion, managed_fields
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.registry.interface import DeleteOptions, ListOptions, Validating
from control_plane.apiserver.registry.strategy import Strategy
from control_plane.apiserver.registry.subresources.base import no_validation
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from control_plane.apiserver.storage.interface import BackendUnavailable, Event, NotFound, Store
from control_plane.lib.clock import Clock
from control_plane.lib.metrics.workqueue import QueueMetrics

log = logging.getLogger(__name__)

_MANAGER = "kube-apiserver"
_USER = UserInfo(name="system:apiserver", groups=("system:masters",))
_RETRY_SECONDS = 1.0
#: The polling interval for custom resources whose finalizers delay their deletion.
_PENDING_SECONDS = 1.0


class Controllers:
    """The naming, establishing and finalizing controllers. They run in one worker of each API server."""

    def __init__(self, store: Store, catalog: Catalog, clock: Clock) -> None:
        self._store = store
        self._catalog = catalog
        self._clock = clock
        self._queue: dict[str, None] = {}
        self._queue_metrics = QueueMetrics("crdEstablishing", clock)
        #: The accepted names of each CRD.
        self._accepted_names: dict[str, Object] = {}
        self._syncing_crds: set[str] = set()
        #: Serializes the assignment of names.
        self._naming_lock = asyncio.Lock()
        self._wake_event = asyncio.Event()
        store.subscribe(crd_info.PREFIX, self._on_event)

    def _on_event(self, event: Event) -> None:
        name = event.entry.name
        self._enqueue(name)
        old_names = self._accepted_names.pop(name, None)
        if event.type != "DELETED":
            try:
                crd = crd_info.decode_without_schemas(event.entry.data)
            except ValueError as error:
                log.error("CRD %s is malformed: %s", name, error)
                crd = {"spec": {"group": name.partition(".")[2]}}
            names = (crd.get("status") or {}).get("acceptedNames") or {}
            self._accepted_names[name] = {
                "spec": {"group": crd["spec"]["group"]},
                "status": {"acceptedNames": names},
            }
        if old_names is not None and old_names != self._accepted_names.get(name):
            # Names may have become free for others of the group.
            group = old_names["spec"]["group"]
            for other_name, names in self._accepted_names.items():
                if other_name != name and names["spec"]["group"] == group:
                    self._enqueue(other_name)

    def _enqueue(self, name: str) -> None:
        self._queue[name] = None
        self._queue_metrics.add(name)
        self._wake_event.set()

    async def run(self) -> None:
        """Syncs each queued CRD in its own task, so that a slow cleanup does not block the others."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._wake_event.wait()
                self._wake_event.clear()
                for name in [name for name in self._queue if name not in self._syncing_crds]:
                    del self._queue[name]
                    self._queue_metrics.get(name)
                    self._syncing_crds.add(name)
                    group.create_task(self._run_sync_task(name), name=f"definition-{name}")

    async def _run_sync_task(self, name: str) -> None:
        try:
            await self._sync_and_requeue(name)
        finally:
            self._syncing_crds.discard(name)
            self._queue_metrics.done(name)
            if name in self._queue:
                self._wake_event.set()

    async def _sync_and_requeue(self, name: str) -> None:
        delay = 0.0
        try:
            delay = await self.reconcile(name)
        except (StatusError, BackendUnavailable, NotFound, ValueError) as error:
            log.warning("CRD %s could not be updated: %s", name, error)
            delay = _RETRY_SECONDS
        except Exception:  # One bad CRD must not stop the others.
            log.exception("CRD %s could not be updated", name)
            delay = _RETRY_SECONDS * 10
        if delay:
            self._queue_metrics.count_retry()
            asyncio.get_running_loop().call_later(delay, self._enqueue, name)

    async def reconcile(self, name: str) -> float:
        """Syncs a CRD and returns the seconds until the next sync, or 0 to wait for a change."""
        entry = self._store.peek(crd_info.PREFIX, "", name)
        if entry is None:
            return 0.0
        obj = crd_info.decode_without_schemas(entry.data)
        if obj["spec"].get("preserveUnknownFields"):
            obj = entry.decode()  # The schemas are needed too.
        async with self._naming_lock:
            if await self._sync_status(name, obj):
                return 0.0  # The update triggers another sync.
        if meta.is_deleting(obj) and crd_info.CLEANUP_FINALIZER in (obj["metadata"].get("finalizers") or ()):
            return await self._finalize(name, obj)
        return 0.0

    def _other_crds_in_group(self, obj: Object) -> Iterable[Object]:
        name, group = obj["metadata"]["name"], obj["spec"]["group"]
        for other_name, other_crd in self._accepted_names.items():
            if other_name != name and other_crd["spec"]["group"] == group:
                yield other_crd

    async def _sync_status(self, name: str, obj: Object) -> bool:
        """Updates the status if necessary, and returns whether it did."""
        now = self._clock.now()
        if conditions.desired_status(obj, list(self._other_crds_in_group(obj)), now) == (
            obj.get("status") or {}
        ):
            return False

        def build_desired_status(current_crd: Object) -> Object:
            return conditions.desired_status(current_crd, list(self._other_crds_in_group(current_crd)), now)

        try:
            await self._update_status(name, build_desired_status)
        except NotFound:
            log.debug("%s is gone", name)
        return True

    async def _update_status(self, name: str, build_status: Callable[[Object], Object]) -> None:
        """Writes the status that ``build_status`` computes, with the API server as its field manager."""

        async def apply_status(current_crd: Object | None, revision: int) -> Object:
            assert current_crd is not None
            # Without the spec, which may be large and does not change.
            old_crd = {"metadata": current_crd["metadata"], "status": current_crd.get("status") or {}}
            new_crd = {"metadata": dict(current_crd["metadata"]), "status": build_status(current_crd)}
            await self._field_manager.update(old_crd, new_crd, _MANAGER)
            return {**current_crd, **new_crd}

        await self._store.update(crd_info.PREFIX, "", name, apply_status)

    @cached_property
    def _field_manager(self) -> managed_fields.FieldManager:
        key = (crd_info.GROUP, "v1", crd_info.RESOURCE)
        registry, resource = self._catalog.lookup_registry(*key, "status"), self._catalog.find_resource(*key)
        assert registry is not None and resource is not None
        return managed_fields.field_manager_for(registry, resource, "status", self._clock)

    async def _set_terminating(self, name: str, status: str, reason: str, message: str) -> None:
        now = self._clock.now()

        def build_terminating_status(current_crd: Object) -> Object:
            new_status = dict(current_crd.get("status") or {})
            conditions.set_condition(new_status, "Terminating", status, reason, message, now)
            return new_status

        await self._update_status(name, build_terminating_status)

    async def _finalize(self, name: str, obj: Object) -> float:
        if not crd_info.is_condition_true(obj, "Established"):
            await self._set_terminating(name, "False", "NeverEstablished", "resource was never established")
            await self._remove_finalizer(name)
            return 0.0
        terminating_condition = crd_info.find_condition(obj, "Terminating") or {}
        if terminating_condition.get("reason") not in (
            "InstanceDeletionInProgress",
            "InstanceDeletionFailed",
        ):
            await self._set_terminating(
                name, "True", "InstanceDeletionInProgress", "CustomResource deletion is in progress"
            )
        parsed_crd = crd_info.parse(obj)
        version = next(
            (version for version in parsed_crd.versions if version.storage and version.served), None
        )
        if version is None:
            remaining_count = await self._delete_unserved_instances(parsed_crd)
        else:
            try:
                remaining_count = await self._delete_instances(parsed_crd, version.name)
            except StatusError as error:
                message = f"could not issue all deletes: {error}"
                await self._set_terminating(name, "True", "InstanceDeletionFailed", message)
                raise
        if remaining_count:
            return _PENDING_SECONDS
        await self._set_terminating(name, "False", "InstanceDeletionCompleted", "removed all instances")
        await self._remove_finalizer(name)
        return 0.0

    async def _delete_instances(self, parsed_crd: crd_info.CrdInfo, version: str) -> int:
        """Deletes the custom resources and returns how many are still held by finalizers."""
        registry = self._catalog.lookup_registry(parsed_crd.group, version, parsed_crd.plural)
        if registry is None:
            raise errors.internal_error(f"{parsed_crd.name} is not served")
        context = _request_context("deletecollection", parsed_crd.group, version, parsed_crd.plural)

        def no_validation_for(obj: Object) -> Validating:
            return no_validation

        await registry.delete_collection(context, "", DeleteOptions(), ListOptions(), no_validation_for)
        return self._store.count(parsed_crd.prefix) if self._store.is_registered(parsed_crd.prefix) else 0

    async def _delete_unserved_instances(self, parsed_crd: crd_info.CrdInfo) -> int:
        """Deletes objects directly when their storage version is not served, so that no webhook is needed.

        Finalizers are ignored if no version is served, because no client could remove them.
        """
        if not self._store.is_registered(parsed_crd.prefix):
            return 0
        can_be_finalized = any(version.served for version in parsed_crd.versions)

        async def mark_terminating(obj: Object | None, revision: int) -> Object:
            assert obj is not None
            plan = deletion.plan_deletion(obj, DeleteOptions(), Strategy(), self._clock.now())
            return plan.object if isinstance(plan, deletion.Keep) else obj

        for entry in self._store.scan(parsed_crd.prefix):
            with contextlib.suppress(NotFound):
                if can_be_finalized and entry.decode()["metadata"].get("finalizers"):
                    await self._store.update(parsed_crd.prefix, entry.namespace, entry.name, mark_terminating)
                else:
                    await self._store.delete(parsed_crd.prefix, entry.namespace, entry.name)
        return self._store.count(parsed_crd.prefix)

    async def _remove_finalizer(self, name: str) -> None:
        """Removes the cleanup finalizer, and the CRD if it has no others. The spec is not validated."""

        async def drop_cleanup_finalizer(current_crd: Object | None, revision: int) -> Object:
            assert current_crd is not None
            metadata = dict(current_crd["metadata"])
            finalizers = metadata.pop("finalizers", None) or ()
            remaining_finalizers = [entry for entry in finalizers if entry != crd_info.CLEANUP_FINALIZER]
            if remaining_finalizers:
                metadata["finalizers"] = remaining_finalizers
            return {**current_crd, "metadata": metadata}

        async def require_no_finalizers(current_crd: Object, revision: int) -> None:
            if current_crd["metadata"].get("finalizers"):
                raise errors.conflict(crd_info.RESOURCE, name, group=crd_info.GROUP)

        with contextlib.suppress(NotFound):  # It was deleted concurrently.
            entry = await self._store.update(crd_info.PREFIX, "", name, drop_cleanup_finalizer)
            if not entry.decode()["metadata"].get("finalizers"):
                await self._store.delete(crd_info.PREFIX, "", name, require_no_finalizers)


def _request_context(verb: str, group: str, version: str, resource: str) -> RequestContext:
    info = RequestInfo(
        is_resource_request=True,
        path=f"/apis/{group}/{version}/{resource}",
        verb=verb,
        api_prefix="apis",
        group=group,
        version=version,
        resource=resource,
    )
    return RequestContext(info=info, user=_USER)
