"""Deletes the contents of a terminating namespace, then removes its finalizer.

Source: k8s.io/kubernetes/pkg/controller/namespace (namespace_controller.go,
deletion/namespaced_resources_deleter.go).
"""

import asyncio
import logging

import msgspec

from control_plane.api import scheme, v1
from control_plane.api.errors import StatusError, is_not_found
from control_plane.api.meta import Object, ObjectKey, is_deleting, key_of, metadata, name_of, set_condition
from control_plane.api.resources import NAMESPACES, PODS, GroupVersionResource
from control_plane.client import identity
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer, drop_managed_fields
from control_plane.client.rest import Unavailable
from control_plane.controller_manager import discovery
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)

_CONDITIONS = {
    "NamespaceDeletionDiscoveryFailure": ("ResourcesDiscovered", "All resources successfully discovered"),
    "NamespaceDeletionGroupVersionParsingFailure": (
        "ParsedGroupVersions",
        "All legacy kube types successfully parsed",
    ),
    "NamespaceDeletionContentFailure": (
        "ContentDeleted",
        "All content successfully deleted, may be waiting on finalization",
    ),
    "NamespaceContentRemaining": ("ContentRemoved", "All content successfully removed"),
    "NamespaceFinalizersRemaining": ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
}
#: The seconds in which requests that were admitted before the deletion may still create objects. They cover
#: slow webhooks, and API servers that have not seen the deletion yet.
_GRACE_SECONDS = 5.0
_RETRY = 1.0
#: Each check lists all resources, so the pause doubles up to this while nothing changes.
_MAX_RETRY = 8.0
_PARALLEL = 8


def namespaced_resources() -> tuple[GroupVersionResource, ...]:
    """Every stored namespaced resource that can be listed and deleted, each by one of its versions."""
    resources: dict[str, GroupVersionResource] = {}
    for item in scheme.RESOURCES:
        if item.namespaced and "list" in item.verbs and "delete" in item.verbs:
            resources.setdefault(
                item.storage_prefix,
                GroupVersionResource(item.group, item.version, item.resource, item.kind, True),
            )
    return tuple(resources.values())


def _is_unsupported_error(error: Exception) -> bool:
    """Returns whether the server does not support the resource or the verb."""
    return isinstance(error, StatusError) and error.code in (404, 405)


class _Remaining(msgspec.Struct):
    """What is left in the namespace: counts by resource and by finalizer, and failures."""

    counts: dict[str, int]
    finalizers: dict[str, int]
    failures: list[str]
    grace: float
    undiscovered: str = ""


class NamespaceController:
    """Empties terminating namespaces and reports the progress in their conditions."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._builtin_resources = namespaced_resources()
        self._controller: Controller[str] = Controller(
            "namespace-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-namespace-syncs"),
            clock=context.clock,
        )
        self._retry_delays: identity.Records[float] = identity.Records()
        self._grace_deadlines: identity.Records[float] = identity.Records()
        self._namespace_informer: Informer[v1.Namespace] = context.informers.informer(NAMESPACES)
        self._namespace_informer.add_handler(
            on_add=self._on_namespace_change,
            on_update=lambda _, new: self._on_namespace_change(new),
            on_delete=lambda namespace: self._controller.enqueue(name_of(namespace)),
        )

    async def run(self) -> None:
        await self._namespace_informer.wait_for_sync()
        await self._controller.run()

    def _on_namespace_change(self, namespace: v1.Namespace) -> None:
        if is_deleting(namespace):
            self._controller.enqueue(name_of(namespace))

    async def reconcile(self, name: str) -> float | None:
        try:
            namespace: v1.Namespace = await self._client.get(NAMESPACES, name)
        except StatusError as error:
            if is_not_found(error):
                self._retry_delays.forget(ObjectKey("", name))
                self._grace_deadlines.forget(ObjectKey("", name))
                return None
            raise
        if not is_deleting(namespace) or not (namespace.get("spec") or {}).get("finalizers"):
            return None
        now = self._clock.monotonic()
        deadline = self._grace_deadlines.setdefault(namespace, now + _GRACE_SECONDS)
        if now < deadline:
            # The existing pods can already stop. The rest has to outlive a pod that is still being admitted.
            await self._delete_resource_content(PODS, namespace, _Remaining({}, {}, [], 0.0))
            return deadline - self._clock.monotonic()
        remaining_content = await self._delete_content(namespace)
        old_status = namespace.get("status")
        namespace = await self._update_deletion_conditions(namespace, remaining_content)
        if remaining_content.failures or remaining_content.counts or remaining_content.undiscovered:
            if remaining_content.grace:
                return remaining_content.grace / 2 + _RETRY
            return self._next_retry_delay(namespace, has_progressed=namespace.get("status") != old_status)
        await self._remove_namespace_finalizer(namespace)
        return None

    def _next_retry_delay(self, namespace: v1.Namespace, *, has_progressed: bool) -> float:
        if has_progressed:
            self._retry_delays.forget(key_of(namespace))
            return _RETRY
        delay = self._retry_delays.get(namespace) or _RETRY
        self._retry_delays.put(namespace, min(2 * delay, _MAX_RETRY))
        return delay

    async def _delete_content(self, namespace: v1.Namespace) -> _Remaining:
        remaining_content = _Remaining({}, {}, [], 0.0)
        # Delete pods first, so that their Secrets, policies and ServiceAccounts outlive them.
        await self._delete_resource_content(PODS, namespace, remaining_content)
        if remaining_content.counts:
            return remaining_content
        limit = asyncio.Semaphore(_PARALLEL)
        custom_resources = await self._discover_custom_resources(remaining_content)

        async def delete_resource(resource: GroupVersionResource) -> None:
            async with limit:
                await self._delete_resource_content(resource, namespace, remaining_content)

        async with asyncio.TaskGroup() as group:
            for resource in (*self._builtin_resources, *custom_resources):
                if resource != PODS:
                    group.create_task(delete_resource(resource))
        return remaining_content

    async def _discover_custom_resources(self, remaining_content: _Remaining) -> list[GroupVersionResource]:
        """Discovers the namespaced resources that are not built in."""
        try:
            discovery_result = await discovery.discover_resources(self._client)
        except (StatusError, Unavailable) as error:
            remaining_content.undiscovered = f"Discovery failed for some groups, 1 failing: {error}"
            return []
        if discovery_result.failures:
            message = ", ".join(
                f"{group}: {problem}" for group, problem in sorted(discovery_result.failures.items())
            )
            remaining_content.undiscovered = (
                f"Discovery failed for some groups, {len(discovery_result.failures)} failing: unable to "
                f"retrieve the complete list of server APIs: {message}"
            )
        return [
            resource
            for resource, verbs in discovery_result.resources.items()
            if resource.namespaced and {"list", "delete"} <= verbs
        ]

    async def _delete_resource_content(
        self, resource: GroupVersionResource, namespace: v1.Namespace, remaining_content: _Remaining
    ) -> None:
        name = name_of(namespace)
        resource_name = f"{resource.resource}.{resource.group}"
        try:
            items = await self._list_metadata(resource, name)
            if items:
                # Someone may have forced the deletion, and these belong to a new namespace.
                await identity.reread(self._client, NAMESPACES, namespace)
                await self._delete_collection(resource, name, items)
                items = await self._list_metadata(resource, name)
        except (StatusError, Unavailable) as error:
            if _is_unsupported_error(error):
                return
            remaining_content.failures.append(str(error))
            return
        if not items:
            return
        remaining_content.counts[resource_name] = len(items)
        for item in items:
            for finalizer in metadata(item).get("finalizers") or ():
                remaining_content.finalizers[finalizer] = remaining_content.finalizers.get(finalizer, 0) + 1
            if resource == PODS:
                grace = float(metadata(item).get("deletionGracePeriodSeconds") or 0)
                remaining_content.grace = max(remaining_content.grace, min(grace, 2.0))

    async def _list_metadata(self, resource: GroupVersionResource, name: str) -> list[Object]:
        """Lists only metadata, because many large namespaces can be deleted at once."""
        result = await self._client.list(resource, name, metadata_only=True)
        return [drop_managed_fields(item) for item in result.items]

    async def _delete_collection(
        self, resource: GroupVersionResource, name: str, items: list[Object]
    ) -> None:
        """Deletes a collection, or each item if an aggregated API does not support that."""
        try:
            await self._client.delete_collection(resource, name, propagation_policy="Background")
        except StatusError as error:
            if not _is_unsupported_error(error):
                raise
            for item in items:
                try:
                    await self._client.delete(resource, name_of(item), name, propagation_policy="Background")
                except StatusError as problem:
                    if not _is_unsupported_error(problem):
                        raise

    async def _update_deletion_conditions(
        self, namespace: v1.Namespace, remaining_content: _Remaining
    ) -> v1.Namespace:
        """Writes the deletion conditions that ``kubectl describe namespace`` shows."""
        problems: dict[str, tuple[str, str]] = {}
        if remaining_content.undiscovered:
            problems["NamespaceDeletionDiscoveryFailure"] = "DiscoveryFailed", remaining_content.undiscovered
        if remaining_content.failures:
            causes = ", ".join(sorted(remaining_content.failures))
            text = (
                f"Failed to delete all resource types, {len(remaining_content.failures)} remaining: {causes}"
            )
            problems["NamespaceDeletionContentFailure"] = "ContentDeletionFailed", text
        if remaining_content.counts:
            parts = [
                f"{resource_name} has {count} resource instances"
                for resource_name, count in sorted(remaining_content.counts.items())
            ]
            text = "Some resources are remaining: " + ", ".join(parts)
            problems["NamespaceContentRemaining"] = "SomeResourcesRemain", text
        if remaining_content.finalizers:
            parts = [
                f"{name} in {count} resource instances"
                for name, count in sorted(remaining_content.finalizers.items())
            ]
            text = "Some content in the namespace has finalizers remaining: " + ", ".join(parts)
            problems["NamespaceFinalizersRemaining"] = "SomeFinalizersRemain", text
        now = self._clock.now()
        old_conditions = conditions = list((namespace.get("status") or {}).get("conditions") or ())
        for condition_type, ok_state in _CONDITIONS.items():
            reason, message = problems.get(condition_type, ok_state)
            status = "True" if condition_type in problems else "False"
            new_condition: v1.NamespaceCondition = {
                "type": condition_type,
                "status": status,
                "reason": reason,
                "message": message,
            }
            conditions = set_condition(conditions, new_condition, now)
        if conditions == old_conditions:
            return namespace
        new_status: v1.NamespaceStatus = {
            **(namespace.get("status") or {}),
            "conditions": conditions,
            "phase": "Terminating",
        }
        return await self._client.update_status(NAMESPACES, {**namespace, "status": new_status})

    async def _remove_namespace_finalizer(self, namespace: v1.Namespace) -> None:
        finalizers = (namespace.get("spec") or {}).get("finalizers") or []
        remaining_finalizers = [item for item in finalizers if item != "kubernetes"]
        if remaining_finalizers == finalizers:
            return
        body: v1.Namespace = {
            **namespace,
            "spec": {**(namespace.get("spec") or {}), "finalizers": remaining_finalizers},
        }
        try:
            await self._client.update(NAMESPACES, body, subresource="finalize")
        except StatusError as error:
            if not is_not_found(error):
                raise
