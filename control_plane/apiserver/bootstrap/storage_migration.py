"""Storage version migration, which rewrites a resource's objects in the current storage format.

Upstream runs it in the controller manager. Here the API server does, because it can skip objects that are
already up to date. Only the server whose identity Lease sorts first is active.

Source: kubernetes/pkg/controller/storageversionmigrator, KEP-4192.
"""

import asyncio
import logging
from datetime import timedelta
from functools import partial
from typing import Final

from control_plane.api import errors, meta, scheme
from control_plane.api.meta import Object
from control_plane.apiserver.bootstrap import identity, writer
from control_plane.apiserver.registry.catalog import Catalog
from control_plane.apiserver.storage.interface import (
    BackendUnavailable,
    Event,
    NotFound,
    NotRegistered,
    Store,
)
from control_plane.lib import tasks
from control_plane.lib.clock import Clock

log = logging.getLogger(__name__)

_RESOURCE: Final = writer.ResourceId("storagemigration.k8s.io", "v1", "storageversionmigrations")
_CRDS: Final = writer.ResourceId("apiextensions.k8s.io", "v1", "customresourcedefinitions")
_MIGRATING: Final = "StorageMigrating"
RUNNING, SUCCEEDED, FAILED = "Running", "Succeeded", "Failed"
_REASONS: Final = {
    RUNNING: "MigrationRunning",
    SUCCEEDED: "StorageVersionMigrationSucceeded",
    FAILED: "StorageVersionMigrationFailed",
}
_RUNNING_MESSAGE: Final = "The migration is running"
#: The Running condition after a success or a failure.
_COMPLETED: Final = {"status": "False", "reason": "MigrationCompleted", "message": "Migration completed"}
#: How long a migration waits for its resource, whose CRD may have been applied together with it.
_DISCOVERY_TIMEOUT: Final = timedelta(minutes=1)
#: The resync interval in seconds, which detects the loss of the active server.
INTERVAL: Final = 30.0
#: After these responses, as from a conversion webhook that restarts, a migration is retried.
_TRANSIENT_CODES: Final = (429, 500, 503, 504)
#: A server counts as dead when its identity Lease is this many seconds old.
_DEAD_AFTER_SECONDS: Final = 60


class Migrator:
    """The controller for StorageVersionMigration objects."""

    def __init__(self, store: Store, catalog: Catalog, clock: Clock, host: str = "") -> None:
        self._store = store
        self._catalog = catalog
        self._clock = clock
        self._writer = writer.Writer(catalog)
        self._lease_name = identity.Identity(store, self._writer, clock, host).name
        self._migrations_changed_event = asyncio.Event()

    def _on_migration_event(self, event: Event) -> None:
        if event.type == "ADDED":
            self._migrations_changed_event.set()

    async def run(self) -> None:
        resource = self._catalog.find_resource(_RESOURCE.group, _RESOURCE.version, _RESOURCE.resource)
        if resource is None:
            await asyncio.Event().wait()
            return
        unsubscribe = self._store.subscribe(resource.storage_prefix, self._on_migration_event)
        try:
            while True:
                self._migrations_changed_event.clear()
                try:
                    if self._is_leader():
                        await self._run_pending_migrations(resource.storage_prefix)
                except (errors.StatusError, BackendUnavailable, NotRegistered, TimeoutError) as error:
                    log.error("storage version migration will be retried: %s", error)
                await tasks.wait_for_event(self._migrations_changed_event, INTERVAL, self._clock)
        finally:
            unsubscribe()

    def _is_leader(self) -> bool:
        """Whether this server's identity Lease sorts first among those of the live API servers."""
        now = self._clock.now()
        for entry in self._store.scan("leases", identity.NAMESPACE):
            if (
                entry.labels.get(identity.IDENTITY_LABEL) != identity.IDENTITY
                or entry.name >= self._lease_name
            ):
                continue
            renew_time = (entry.decode().get("spec") or {}).get("renewTime")
            if renew_time and meta.parse_time(renew_time) + timedelta(seconds=_DEAD_AFTER_SECONDS) > now:
                return False
        return True

    async def _run_pending_migrations(self, prefix: str) -> None:
        for entry in self._store.scan(prefix):
            migration = entry.decode()
            if not any(
                _is_condition_true(migration, condition_type) for condition_type in (SUCCEEDED, FAILED)
            ):
                try:
                    await self._run_migration(migration)
                except errors.StatusError as error:  # It must not hold up the other migrations.
                    log.error("storage version migration %s will be retried: %s", entry.name, error)

    async def _run_migration(self, migration: Object) -> None:
        name = meta.name_of(migration)
        group_resource = (migration.get("spec") or {}).get("resource") or {}
        group, plural = group_resource.get("group") or "", group_resource.get("resource") or ""
        resource = self._find_resource(group, plural)
        if resource is None or not resource.storage_prefix:
            await self._wait_or_fail(migration, resource, errors.qualified_resource(plural, group))
            return
        revision = str(self._store.revision)
        crd = f"{plural}.{group}"
        await self._update_crd_condition(crd, RUNNING, name)
        await self._update_migration_status(name, RUNNING, _RUNNING_MESSAGE, revision)
        target = writer.ResourceId(group, resource.version, plural)
        entries = self._store.scan(resource.storage_prefix)
        count, total = 0, len(entries)
        for position, entry in enumerate(entries):
            try:
                await self._writer.update(target, entry.namespace, entry.name, lambda obj: obj)
            except errors.StatusError as error:
                # After a conflict, another write has stored the object in the current version.
                if errors.is_not_found(error) or errors.is_conflict(error):
                    continue
                remaining = f"{total - position}/{total}"
                if error.code in _TRANSIENT_CODES:
                    progress = f"{_RUNNING_MESSAGE}, {remaining} objects not yet migrated"
                    message = f"{progress}; transient error: {error}"
                    await self._update_migration_status(name, RUNNING, message)
                    raise
                problem = f"unhandled error: {meta.ObjectKey(entry.namespace, entry.name)}: {error}"
                message = f"{remaining} not yet migrated. migration encountered {problem}"
                await self._update_crd_condition(crd, FAILED, name)
                await self._update_migration_status(name, FAILED, message)
                return
            except NotFound:
                continue
            count += 1
        log.info("storage version migration %s has seen %d objects of %s", name, count, plural)
        await self._update_crd_condition(crd, SUCCEEDED, name)
        await self._update_migration_status(name, SUCCEEDED, _COMPLETED["message"])

    async def _wait_or_fail(self, migration: Object, resource: scheme.Resource | None, wanted: str) -> None:
        """Handles a migration whose resource is not stored. An unknown resource may still appear."""
        name = meta.name_of(migration)
        if not _is_condition_true(migration, RUNNING):
            await self._update_migration_status(name, RUNNING, _RUNNING_MESSAGE)
        if resource is not None:
            described = f"{resource.group}/{resource.version}, Resource={resource.resource}"
            message = f'resource "{described}" does not support discovery operations: [update patch list]'
            await self._update_migration_status(name, FAILED, message)
        elif (
            self._clock.now()
            >= meta.parse_time(migration["metadata"]["creationTimestamp"]) + _DISCOVERY_TIMEOUT
        ):
            await self._update_migration_status(name, FAILED, f"resource {wanted} is not stored here")

    async def _update_crd_condition(self, crd: str, state: str, migration: str) -> None:
        """Records the migration's state on the CRD. Does nothing for a built-in resource."""
        if await self._writer.get(_CRDS, "", crd) is not None:
            now = meta.format_time(self._clock.now())
            change = partial(_with_migration_state, state=state, migration=migration, now=now)
            await self._writer.update(_CRDS, "", crd, change, subresource="status")

    def _find_resource(self, group: str, plural: str) -> scheme.Resource | None:
        for version in self._catalog.served_versions(group):
            resource = self._catalog.find_resource(group, version, plural)
            if resource is not None:
                return resource
        return None

    async def _update_migration_status(
        self, name: str, condition_type: str, message: str, revision: str = ""
    ) -> None:
        now = meta.format_time(self._clock.now())

        def set_migration_status(existing_obj: Object) -> Object:
            status = dict(existing_obj.get("status") or {})
            conditions = [
                {**item, **_COMPLETED, "lastTransitionTime": now}
                if item.get("type") == RUNNING and condition_type != RUNNING
                else item
                for item in status.get("conditions") or ()
                if item.get("type") != condition_type
            ]
            condition = {
                "type": condition_type,
                "status": "True",
                "reason": _REASONS[condition_type],
                "message": message,
            }
            status["conditions"] = [*conditions, {**condition, "lastTransitionTime": now}]
            if revision and not status.get("resourceVersion"):
                status["resourceVersion"] = revision
            return {**existing_obj, "status": status}

        try:
            await self._writer.update(_RESOURCE, "", name, set_migration_status, subresource="status")
        except errors.StatusError as error:
            if not errors.is_not_found(error):
                raise


def _with_migration_state(crd: Object, *, state: str, migration: str, now: str) -> Object:
    """Sets the CRD's StorageMigrating condition.

    After a success only the storage version remains in ``storedVersions``, unless the CRD changed meanwhile.
    """
    status, generation = dict(crd.get("status") or {}), crd["metadata"].get("generation")
    other_conditions = [item for item in status.get("conditions") or () if item.get("type") != _MIGRATING]
    previous_condition: Object = next(
        (item for item in status.get("conditions") or () if item.get("type") == _MIGRATING), {}
    )
    if state == RUNNING:
        message = f"Migration {migration} is running"
    elif state == FAILED:
        message = "The migration has failed"
    elif previous_condition.get("observedGeneration") == generation:
        message = "The migration has succeeded and the stored versions have been updated"
        status["storedVersions"] = [item["name"] for item in crd["spec"]["versions"] if item.get("storage")]
    else:
        message = "The migration has succeeded but the stored versions have not been updated"
        message += " due to a generation mismatch"
    condition = {"type": _MIGRATING, "status": str(state == RUNNING), "reason": f"Migration{state}"}
    condition |= {"message": message, "lastTransitionTime": now, "observedGeneration": generation}
    return {**crd, "status": {**status, "conditions": [*other_conditions, condition]}}


def _is_condition_true(migration: Object, condition_type: str) -> bool:
    conditions = (migration.get("status") or {}).get("conditions") or ()
    return any(item.get("type") == condition_type and item.get("status") == "True" for item in conditions)
