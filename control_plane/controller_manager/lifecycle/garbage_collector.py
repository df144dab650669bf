"""Deletes objects whose owners are gone, and implements foreground and orphan deletion.

Metadata-only informers feed a graph of all objects by UID. An owner that is missing from the graph is looked
up on the API server first, because one resource's informer can lag behind another's.

Source: k8s.io/kubernetes/pkg/controller/garbagecollector (garbagecollector.go, graph_builder.go).
"""

import asyncio
import functools
import logging
from collections.abc import Callable

from control_plane.api import memo, v1
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import Object, ObjectKey, key_of, metadata, name_of, uid_of
from control_plane.api.resources import LEASES, GroupVersionResource
from control_plane.client import paused_namespaces
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer, is_unserved, wait_for_listable
from control_plane.client.rest import MERGE, STRATEGIC, Unavailable
from control_plane.controller_manager import discovery
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.lifecycle.garbage_graph import (
    FOREGROUND,
    IGNORED,
    ORPHAN,
    Node,
    built_in_owner_resource,
    collected_resources,
    metadata_only,
    names_kind,
)
from control_plane.controller_manager.node.lifecycle import LEASE_NAMESPACE
from control_plane.controller_manager.pod_adoption import remove_owner_patch

log = logging.getLogger(__name__)

#: Namespace and field selector of each informer of a resource.
_ALL = (("", ""),)
_LEASES = ((LEASE_NAMESPACE, ""), ("", f"metadata.namespace!={LEASE_NAMESPACE}"))
_CRD_RESOURCE = ("apiextensions.k8s.io", "customresourcedefinitions")
#: In seconds: the discovery interval, the delay after a CRD changes, and the timeout for the initial sync of
#: custom resources.
_DISCOVERY_INTERVAL = 30.0
_DISCOVERY_DELAY = 0.5
_SYNC_TIMEOUT = 30.0
_MAX_ABSENT_OWNERS = 5000


def _crd_name(resource: GroupVersionResource) -> str:
    return f"{resource.resource}.{resource.group}"


def _call_with_new_object(on_object: Callable[[Object], None], _: Object, new: Object) -> None:
    on_object(new)


class GarbageCollector:
    """Maintains the ownership graph and reconciles objects by UID.

    It must be built after all other controllers so that it shares their informers.
    """

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._graph: dict[str, Node] = {}
        self._dependents_of: dict[str, set[str]] = {}
        #: The namespace, UID, group, kind and name of owners that are known to be absent.
        self._absent_owners: memo.Memo[tuple[str, ...], None] = memo.Memo(_MAX_ABSENT_OWNERS)
        #: The dependent and owner UIDs of cross-namespace references that were already reported.
        self._reported_owners: set[tuple[str, str]] = set()
        self._recorder = context.recorder("garbage-collector-controller")
        self._controller: Controller[str] = Controller(
            "garbage-collector-controller",
            self.reconcile,
            workers=context.worker_count("concurrent-gc-syncs"),
            clock=context.clock,
        )
        self._is_running = False
        self._clock = context.clock
        self._informers = []
        self._crd_changed_event = asyncio.Event()
        #: The informer task of each resource that is not built in.
        self._custom_informer_tasks: dict[GroupVersionResource, asyncio.Task[None]] = {}
        #: Kinds that are no longer served stay, because their objects may still be named as owners.
        self._custom_resource_by_kind: dict[tuple[str, str], GroupVersionResource] = {}
        #: The names of the existing CRDs and of the deleted ones.
        self._crd_names: set[str] = set()
        for resource in collected_resources():
            # Node Leases change constantly, so share the node lifecycle controller's informer for them.
            parts = _LEASES if resource == LEASES else _ALL
            for namespace, fields in parts:
                informer = context.informers.informer(
                    resource, namespace=namespace, field_selector=fields, transform=metadata_only
                )
                self._add_graph_handlers(informer)
                self._informers.append(informer)
            if (resource.group, resource.resource) == _CRD_RESOURCE:
                self._crd_informer = informer
                informer.on_change(self._on_crd_change)

    def _on_crd_change(self, crd: Object) -> None:
        self._crd_names.add(name_of(crd))
        self._crd_changed_event.set()

    def _add_graph_handlers(self, informer: Informer) -> None:
        on_object = functools.partial(self._on_object, informer.resource)
        informer.add_handler(
            on_add=on_object,
            on_update=functools.partial(_call_with_new_object, on_object),
            on_delete=lambda obj: self._on_object_deleted(uid_of(obj)),
        )
        informer.on_progress(functools.partial(self._on_progress, informer.resource))

    def _on_progress(self, resource: GroupVersionResource, key: ObjectKey | None) -> None:
        if key is None:  # A list has finished.
            self._recheck_unseen_owners(resource)

    def _recheck_unseen_owners(self, resource: GroupVersionResource) -> None:
        """An owner that came and went while its resource was not watched causes no event."""
        if not self._is_running:
            return
        for uid in self._dependents_of.keys() - self._graph.keys():
            for dependent in self._dependents(uid):
                if any(
                    owner["uid"] == uid and names_kind(owner, resource.kind) for owner in dependent.owners
                ):
                    self._enqueue(dependent.uid)

    async def run(self) -> None:
        await wait_for_listable(self._informers, self._clock)
        async with asyncio.TaskGroup() as group:
            started_informers = await self._sync_resource_informers(group)
            try:
                async with asyncio.timeout(_SYNC_TIMEOUT):
                    for informer in started_informers:
                        await informer.wait_for_sync()
            except TimeoutError:
                log.warning("custom resources cannot be listed yet, collecting without them")
            group.create_task(self._run_discovery_loop(group), name="garbage-collector-discovery")
            await self._run_gc_workers()

    async def _run_discovery_loop(self, group: asyncio.TaskGroup) -> None:
        while True:
            try:
                async with asyncio.timeout(_DISCOVERY_INTERVAL):
                    await self._crd_changed_event.wait()
                # Coalesce consecutive CRD updates (NamesAccepted, then Established) into one discovery.
                await self._clock.sleep(_DISCOVERY_DELAY)
            except TimeoutError:
                log.debug("looking up what is served")
            self._crd_changed_event.clear()
            await self._sync_resource_informers(group)

    async def _sync_resource_informers(self, group: asyncio.TaskGroup) -> list[Informer]:
        """Starts and stops informers to match the served resources, and returns the new ones."""
        try:
            discovery_result = await discovery.discover_resources(self._client)
        except (StatusError, Unavailable) as error:
            log.warning("unable to discover the served resources: %s", error)
            return []
        desired_resources = {
            resource
            for resource, verbs in discovery_result.resources.items()
            if {"list", "watch", "delete"} <= verbs and (resource.group, resource.resource) not in IGNORED
        }
        failed_groups = {name.partition("/")[0] for name in discovery_result.failures}
        for resource in [
            resource for resource in self._custom_informer_tasks if resource not in desired_resources
        ]:
            if resource.group in failed_groups:
                continue
            self._custom_informer_tasks.pop(resource).cancel()
            self._forget_resource(resource)
        started_informers = []
        new_resources = desired_resources - self._custom_informer_tasks.keys()
        for resource in sorted(new_resources, key=_crd_name):
            informer = Informer(self._client, resource, transform=metadata_only, clock=self._clock)
            self._add_graph_handlers(informer)
            if self._crd_informer.lister.get(_crd_name(resource)) is None:
                self._crd_names.discard(_crd_name(resource))  # An aggregated API has replaced the CRD.
            name = f"informer-{resource.resource}.{resource.group}"
            self._custom_informer_tasks[resource] = group.create_task(informer.run(), name=name)
            self._custom_resource_by_kind[resource.group, resource.kind] = resource
            self._custom_resource_by_kind[resource.group, resource.kind.lower()] = resource
            started_informers.append(informer)
        if started_informers:
            # Owners of a kind that was unknown until now can be looked up.
            for owner in self._dependents_of.keys() - self._graph.keys():
                for dependent in self._dependents_of[owner]:
                    self._enqueue(dependent)
        return started_informers

    def _forget_resource(self, resource: GroupVersionResource) -> None:
        """Drops a resource's objects from the graph. They may still exist in another version."""
        self._recheck_unseen_owners(resource)
        for uid in [uid for uid, node in self._graph.items() if node.resource == resource]:
            self._remove_node(uid)

    async def _run_gc_workers(self) -> None:
        # Start only after the caches have synced, or owners that are not listed yet would appear absent.
        for uid, node in self._graph.items():
            if node.owners or node.is_deleting_dependents or node.is_orphaning_dependents:
                self._controller.enqueue(uid)
        self._is_running = True
        await self._controller.run()

    def _enqueue(self, uid: str) -> None:
        if self._is_running:
            self._controller.enqueue(uid)

    # --- the graph

    def _on_object(self, resource: GroupVersionResource, obj: Object) -> None:
        meta = metadata(obj)
        uid = uid_of(obj)
        node = self._graph.get(uid)
        old_owners = {owner["uid"] for owner in node.owners} if node is not None else set()
        owners = list(meta.get("ownerReferences") or ())
        new_owners = {owner["uid"] for owner in owners}
        previous_state = (
            (node.owners, node.deleting, node.finalizers) if node is not None else ([], False, ())
        )
        node = Node(
            uid,
            resource,
            key_of(obj),
            owners,
            bool(meta.get("deletionTimestamp")),
            tuple(meta.get("finalizers") or ()),
        )
        self._graph[uid] = node
        self._absent_owners.pop((node.key.namespace, uid, *node.identity), None)
        for removed_owner in old_owners - new_owners:
            self._dependents_of.get(removed_owner, set()).discard(uid)
            if not self._dependents_of.get(removed_owner):
                self._dependents_of.pop(removed_owner, None)
            self._enqueue(removed_owner)
        for added_owner in new_owners - old_owners:
            self._dependents_of.setdefault(added_owner, set()).add(uid)
        if previous_state != (owners, node.deleting, node.finalizers):
            if owners or node.is_deleting_dependents or node.is_orphaning_dependents:
                self._enqueue(uid)
            for owner in new_owners:
                parent = self._graph.get(owner)
                if parent is not None and parent.deleting:
                    self._enqueue(owner)

    def _on_object_deleted(self, uid: str) -> None:
        if (node := self._graph.get(uid)) is not None:
            self._record_absent_owner((node.key.namespace, uid, *node.identity))
        self._remove_node(uid)

    def _remove_node(self, uid: str) -> None:
        node = self._graph.pop(uid, None)
        for dependent in self._dependents_of.get(uid, ()):
            self._enqueue(dependent)
        if not self._dependents_of.get(uid):
            self._dependents_of.pop(uid, None)
        if node is not None:
            for owner in node.owners:
                siblings = self._dependents_of.get(owner["uid"])
                if siblings is not None:
                    siblings.discard(uid)
                    if not siblings and owner["uid"] not in self._graph:
                        del self._dependents_of[owner["uid"]]
                parent = self._graph.get(owner["uid"])
                if parent is not None and parent.is_deleting_dependents:
                    self._enqueue(parent.uid)

    def _record_absent_owner(self, owner: tuple[str, ...]) -> None:
        self._absent_owners.store(owner, None)

    def _dependents(self, uid: str) -> list[Node]:
        return [node for item in self._dependents_of.get(uid, ()) if (node := self._graph.get(item))]

    # --- decisions

    async def reconcile(self, uid: str) -> float | None:
        node = self._graph.get(uid)
        if node is None:
            return None
        if (node.is_orphaning_dependents or node.is_deleting_dependents) and paused_namespaces.may_hide(
            node.key.namespace
        ):
            return None  # Dependents that are missing from the graph would be deleted instead of orphaned.
        if node.is_orphaning_dependents:
            await self._orphan_dependents(node)
            return None
        if node.is_deleting_dependents:
            await self._delete_dependents(node)
            return None
        if node.deleting or not node.owners:
            return None
        solid_owners, dangling_owners, waiting_owners = await self._classify_owner_references(node)
        if solid_owners:
            if dangling_owners or waiting_owners:
                await self._patch_owners(
                    node, {owner["uid"]: None for owner in (*dangling_owners, *waiting_owners)}
                )
            return None
        if waiting_owners and (dependents := self._dependents(uid)):
            # The owner is waiting for this object, whose own dependents must be deleted first.
            if any(item.is_deleting_dependents for item in dependents):
                # This is probably an ownership cycle, whose members would wait for each other forever.
                unblock_patch = {"blockOwnerDeletion": False}
                await self._patch_owners(node, {owner["uid"]: unblock_patch for owner in node.owners})
            await self._delete_object(node, "Foreground")
        else:
            policy = "Orphan" if ORPHAN in node.finalizers else "Background"
            if FOREGROUND in node.finalizers:
                policy = "Foreground"
            await self._delete_object(node, policy)
        return None

    async def _classify_owner_references(
        self, node: Node
    ) -> tuple[list[v1.OwnerReference], list[v1.OwnerReference], list[v1.OwnerReference]]:
        """Splits the owners into existing, absent, and waiting for this object in a foreground deletion."""
        solid_owners: list[v1.OwnerReference] = []
        dangling_owners: list[v1.OwnerReference] = []
        waiting_owners: list[v1.OwnerReference] = []
        for owner in node.owners:
            owner_node = self._graph.get(owner["uid"])
            if owner_node is not None and owner_node.key.namespace not in ("", node.key.namespace):
                self._report_invalid_namespace(node, owner)
                owner_node = None
            if owner_node is None or not owner_node.matches_owner_reference(owner):
                (dangling_owners if await self._is_owner_absent(owner, node) else solid_owners).append(owner)
            elif owner_node.is_deleting_dependents:
                waiting_owners.append(owner)
            else:
                solid_owners.append(owner)
        return solid_owners, dangling_owners, waiting_owners

    def _report_invalid_namespace(self, node: Node, owner: v1.OwnerReference) -> None:
        """Records one Event for an owner in another namespace, which is treated as absent."""
        if (node.uid, owner["uid"]) in self._reported_owners:
            return
        if len(self._reported_owners) >= _MAX_ABSENT_OWNERS:
            self._reported_owners.clear()
        self._reported_owners.add((node.uid, owner["uid"]))
        namespace = node.key.namespace
        owner_text = f"{owner['apiVersion']}/{owner['kind']}, namespace: {namespace}, name: {owner['name']}"
        reference = {
            "kind": node.resource.kind,
            "apiVersion": node.resource.api_version,
            "metadata": {"name": node.key.name, "namespace": namespace, "uid": node.uid},
        }
        self._recorder.event(
            reference,
            "Warning",
            "OwnerRefInvalidNamespace",
            f'ownerRef [{owner_text}, uid: {owner["uid"]}] does not exist in namespace "{namespace}"',
        )

    async def _is_owner_absent(self, owner: v1.OwnerReference, node: Node) -> bool:
        """Checks on the API server whether an owner is gone. An unknown kind counts as present.

        Raises: StatusError, also for a name that no object can have. As upstream, that keeps the dependent.
        """
        group, _, version = str(owner["apiVersion"]).rpartition("/")
        kind = str(owner["kind"])
        owner_resource = built_in_owner_resource(group, version, kind) or self._custom_resource_by_kind.get(
            (group, kind)
        )
        if owner_resource is None:
            return False
        kind = owner_resource.kind
        resource = GroupVersionResource(
            group, owner_resource.version, owner_resource.resource, kind, owner_resource.namespaced
        )
        if owner_resource.namespaced and not node.key.namespace:
            log.warning("%s %s: owner %s is namespaced: ignored", node.resource.kind, node.key, owner["name"])
            return False
        namespace = node.key.namespace if owner_resource.namespaced else ""
        identity = (namespace, owner["uid"], group, kind, owner["name"])
        if identity in self._absent_owners:
            return True
        is_from_crd = _crd_name(resource) in self._crd_names
        is_custom = isinstance(owner_resource, GroupVersionResource)
        if is_custom and not is_from_crd and resource not in self._custom_informer_tasks:
            return False  # An aggregated API that is no longer registered may still have the owner.
        try:
            live_owner = await self._client.get(resource, str(owner["name"]), namespace)
        except StatusError as error:
            # An owner that this API server does not serve may still be stored, so the lookup is retried.
            if is_not_found(error) and not is_unserved(error, resource):
                if (
                    is_custom
                    and "name" not in error.details
                    and await self._may_have_moved(resource, version)
                ):
                    raise
                self._record_absent_owner(identity)
                return True
            raise
        return uid_of(live_owner) != str(owner["uid"])

    async def _may_have_moved(self, resource: GroupVersionResource, owner_version: str) -> bool:
        """Whether a 404 that names no object may only mean that the path has changed since discovery."""
        group, kind = resource.group, resource.kind
        if _crd_name(resource) not in self._crd_names:
            return kind not in await discovery.discover_kinds(self._client, group, resource.version)
        # Another CRD or an aggregated API may have taken over the kind.
        return await self._has_crd(resource) or kind in await discovery.discover_kinds(
            self._client, group, owner_version
        )

    async def _has_crd(self, resource: GroupVersionResource) -> bool:
        try:
            await self._client.get(self._crd_informer.resource, _crd_name(resource))
        except StatusError as error:
            if is_not_found(error):
                return False
            raise
        return True

    # --- actions

    async def _delete_object(self, node: Node, policy: str) -> None:
        log.debug("deleting %s %s (%s)", node.resource.kind, node.key, policy)
        try:
            try:
                await self._delete_if_unchanged(node, policy, check_version=True)
            except StatusError as error:
                if not is_conflict(error):
                    raise
                # An object that is updated all the time would never be deleted.
                await self._delete_if_unchanged(node, policy, check_version=False)
        except StatusError as error:
            if not is_not_found(error):
                raise

    async def _delete_if_unchanged(self, node: Node, policy: str, *, check_version: bool) -> None:
        """Deletes the object if the API server confirms its UID and owners."""
        live_obj = await self._client.get(node.resource, node.key.name, node.key.namespace)
        owners = {owner["uid"] for owner in metadata(live_obj).get("ownerReferences") or ()}
        if uid_of(live_obj) == node.uid and owners == {owner["uid"] for owner in node.owners}:
            await self._client.delete(
                node.resource,
                node.key.name,
                node.key.namespace,
                propagation_policy=policy,
                uid=node.uid,
                resource_version=str(metadata(live_obj).get("resourceVersion") or "")
                if check_version
                else "",
            )

    async def _patch_owners(self, node: Node, changes: dict[str, Object | None]) -> None:
        """Updates owner references by UID, or removes those that map to None.

        Other references are left as they are on the server, because the graph may be stale.
        """
        meta: Object = {"uid": node.uid}
        try:
            if node.resource in self._custom_informer_tasks:
                live_metadata = metadata(
                    await self._client.get(node.resource, node.key.name, node.key.namespace)
                )
                remaining_owners = [
                    {**owner, **(changes.get(owner["uid"]) or {})}
                    for owner in live_metadata.get("ownerReferences") or ()
                    if changes.get(owner["uid"], {}) is not None
                ]
                meta |= {
                    "resourceVersion": live_metadata.get("resourceVersion"),
                    "ownerReferences": remaining_owners or None,
                }
            else:
                meta["ownerReferences"] = [
                    remove_owner_patch(uid) if change is None else {"uid": uid, **change}
                    for uid, change in changes.items()
                ]
            await self._client.patch(
                node.resource,
                node.key.name,
                {"metadata": meta},
                node.key.namespace,
                patch_type=MERGE if node.resource in self._custom_informer_tasks else STRATEGIC,
            )
        except StatusError as error:
            if not is_not_found(error):
                raise

    async def _delete_dependents(self, node: Node) -> None:
        """Enqueues the dependents, and removes the foreground deletion finalizer once none is blocking."""
        dependents = self._dependents(node.uid)
        blocking_dependents = [
            item
            for item in dependents
            if any(owner["uid"] == node.uid and owner.get("blockOwnerDeletion") for owner in item.owners)
        ]
        if not blocking_dependents:
            await self._remove_finalizer(node, FOREGROUND)
            for item in dependents:
                self._enqueue(item.uid)
            return
        for item in dependents:
            if not item.deleting:
                self._enqueue(item.uid)

    async def _orphan_dependents(self, node: Node) -> None:
        unlisted_dependents = await self._unlisted_dependents(node)
        dependents = (*self._dependents(node.uid), *unlisted_dependents)
        patches = (self._patch_owners(item, {node.uid: None}) for item in dependents)
        for result in await asyncio.gather(*patches, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
        await self._remove_finalizer(node, ORPHAN)

    async def _unlisted_dependents(self, node: Node) -> list[Node]:
        """Lists the dependents that the graph lacks, which would later be deleted instead of orphaned.

        Raises: StatusError if the owner's namespace has an unreadable object. Unavailable.
        """
        return [
            Node(uid_of(obj), resource, key_of(obj), [])
            for resource in {informer.resource for informer in self._informers if not informer.has_synced}
            if resource.namespaced or not node.key.namespace
            for obj in (await self._client.list(resource, node.key.namespace, metadata_only=True)).items
            if uid_of(obj) not in self._dependents_of.get(node.uid, ())
            and any(owner["uid"] == node.uid for owner in metadata(obj).get("ownerReferences") or ())
        ]

    async def _remove_finalizer(self, node: Node, finalizer: str) -> None:
        try:
            live_obj = await self._client.get(node.resource, node.key.name, node.key.namespace)
            if uid_of(live_obj) != node.uid:
                return
            remaining_finalizers = [
                item for item in metadata(live_obj).get("finalizers") or () if item != finalizer
            ]
            patch = {
                "metadata": {
                    "resourceVersion": metadata(live_obj).get("resourceVersion"),
                    "finalizers": remaining_finalizers or None,
                }
            }
            await self._client.patch(node.resource, node.key.name, patch, node.key.namespace)
        except StatusError as error:
            if not is_not_found(error):
                raise
