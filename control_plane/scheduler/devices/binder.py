"""Keeps the device caches current and writes allocations to a pod's ResourceClaims.

Source: k8s.io/kubernetes/pkg/scheduler/framework/plugins/dynamicresources (Reserve, PreBind, PostFilter).
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from weakref import WeakValueDictionary

from control_plane.api import resource_claims
from control_plane.api.errors import StatusError, is_conflict, is_not_found
from control_plane.api.meta import (
    Object,
    annotations_of,
    controller_of,
    format_time,
    is_deleting,
    key_of,
    metadata,
    name_of,
    namespace_of,
    uid_of,
    with_metadata,
)
from control_plane.api.resource_claims import EXTENDED_ANNOTATION, FINALIZER
from control_plane.api.resources import (
    DEVICE_CLASSES,
    DEVICE_TAINT_RULES,
    PODS,
    RESOURCE_CLAIMS,
    RESOURCE_SLICES,
)
from control_plane.client import identity
from control_plane.client.informer import SharedInformerFactory
from control_plane.client.rest import STRATEGIC, Client, Unavailable
from control_plane.lib.clock import Clock
from control_plane.scheduler.devices.claims import PLUGIN, DevicePlan, Devices, check_binding_conditions
from control_plane.scheduler.devices.slices import Slices
from control_plane.scheduler.node_table import NodeTable
from control_plane.scheduler.plugin_arguments import DynamicResourcesArgs
from control_plane.scheduler.pod_info import PodInfo

log = logging.getLogger(__name__)

_BY_POD = "extended-resources-of"
#: Attempts to update a ResourceClaim, which its driver may be updating too.
_MAX_ATTEMPTS = 5
RESOURCES = (RESOURCE_CLAIMS, RESOURCE_SLICES, DEVICE_CLASSES, DEVICE_TAINT_RULES)


def _index_by_owner_pod(claim: Object) -> list[str]:
    """Indexes a ResourceClaim for extended resources by the UID of its pod."""
    owner = controller_of(claim) if EXTENDED_ANNOTATION in annotations_of(claim) else None
    return [owner["uid"]] if owner is not None else []


def _allocation_identity(allocation: Object) -> tuple[object, ...]:
    """Returns an allocation's nodes and devices, which the API server stores unchanged."""
    results = (allocation.get("devices") or {}).get("results") or ()
    fields = ("request", "driver", "pool", "device", "shareID")
    return allocation.get("nodeSelector"), [[result.get(field) for field in fields] for result in results]


class DevicesNotBound(Exception):
    """The pod's devices could not be bound, so it must be scheduled again."""


def _require_allocation(claim: Object) -> None:
    """Raises DevicesNotBound if the claim was deallocated, as it can be when another pod stops using it."""
    if resource_claims.allocation_of(claim) is None:
        raise DevicesNotBound(f"claim {key_of(claim)} got deallocated elsewhere in the meantime")


class DeviceBinder:
    """Reserves, binds and releases the devices of scheduled pods.

    ``devices`` is the state that filters read. ``move`` requeues the pods that the given plugins rejected.
    """

    def __init__(
        self,
        client: Client,
        informers: SharedInformerFactory,
        clock: Clock,
        move: Callable[[frozenset[str]], None],
    ) -> None:
        self._client, self._clock = client, clock
        self._requeue_callback = move
        self._claim_changed_event = asyncio.Event()
        #: The number of pods that rely on each unwritten allocation, by claim UID.
        self._reservation_counts: Counter[str] = Counter()
        #: Pods that share a claim update it in turn, because a gang's pods would all conflict.
        self._locks_by_claim: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.informers = tuple(informers.informer(resource) for resource in RESOURCES)
        self._claim_informer, slices, classes, rules = self.informers
        self._claim_informer.add_index(_BY_POD, _index_by_owner_pod)
        self.devices = Devices(
            claim=self._claim_informer.lister.get,
            device_class=classes.lister.get,
            classes=classes.lister.list,
            left_over=lambda uid: self._claim_informer.lister.by_index(_BY_POD, uid),
            slices=Slices(slices.lister.list, rules.lister.list),
            now=clock.now,
        )
        self._claim_informer.add_handler(
            on_add=self._on_claim,
            on_update=self._on_claim_updated,
            on_delete=lambda claim: self._on_claim(claim, deleted=True),
        )
        slices.on_change(lambda _: self._on_slice_or_taint_rule())
        rules.on_change(lambda _: self._on_slice_or_taint_rule(rules=True))
        classes.on_change(lambda _: self._on_device_class())

    def _requeue_pods(self) -> None:
        self._requeue_callback(frozenset({PLUGIN}))

    def _on_device_class(self) -> None:
        """Requeues pods, because a DeviceClass may provide an extended resource that nodes lack."""
        self.devices.on_device_classes_changed()
        self._requeue_callback(frozenset({PLUGIN, "NodeResourcesFit"}))

    def _on_claim_updated(self, old: Object, new: Object) -> None:
        if old.get("status") != new.get("status"):
            self._on_claim(new)

    def _on_claim(self, claim: Object, *, deleted: bool = False) -> None:
        allocation = None if deleted else resource_claims.allocation_of(claim)
        if allocation is not None or deleted or uid_of(claim) not in self.devices.in_flight_allocations:
            self.devices.allocated_devices.put(uid_of(claim), allocation)
        self.wake_pending_bindings()
        self._requeue_pods()

    def _on_slice_or_taint_rule(self, *, rules: bool = False) -> None:
        self.devices.slices.invalidate(rules=rules)
        self._requeue_pods()

    def wake_pending_bindings(self) -> None:
        """Wakes pending bindings so that they notice a deleted pod or a changed claim."""
        self._claim_changed_event.set()

    # --- reservation and binding

    def reserve(self, plan: DevicePlan) -> None:
        """Reserves the planned devices in memory so that no other pod gets them."""
        for claim, allocation in plan.claims:
            if allocation is not None:
                self._reservation_counts[uid_of(claim)] += 1
                self.devices.in_flight_allocations.add(uid_of(claim))
                if plan.group:
                    self.devices.in_flight_group_allocations[uid_of(claim)] = plan.group, allocation
                self.devices.allocated_devices.put(uid_of(claim), allocation)

    def release(self, plan: DevicePlan) -> None:
        """Drops the in-memory reservation and keeps only the allocations that were written."""
        for claim, allocation in plan.claims:
            uid = uid_of(claim)
            if allocation is None:
                continue
            self._reservation_counts[uid] -= 1
            if self._reservation_counts[uid] <= 0:
                del self._reservation_counts[uid]
                self.devices.in_flight_allocations.discard(uid)
                self.devices.in_flight_group_allocations.pop(uid, None)
                self.devices.allocated_devices.put(
                    uid, resource_claims.allocation_of(self._cached_claim(claim) or {})
                )

    def _cached_claim(self, claim: Object) -> Object | None:
        """Returns the latest known version of a claim, or None if it was deleted or replaced."""
        cached_claim = self._claim_informer.lister.get_by_key(key_of(claim))
        return cached_claim if cached_claim is not None and uid_of(cached_claim) == uid_of(claim) else None

    async def bind(
        self, plan: DevicePlan, info: PodInfo, still_wanted: Callable[[], bool], timeout: float
    ) -> None:
        """Writes the allocations and reservations, then waits until the devices are ready.

        Raises: DevicesNotBound, StatusError, Unavailable.
        """
        reserved_claims = []
        for claim, allocation in plan.claims:
            if plan.mappings and not name_of(claim):
                claim = await self._create_extended_resource_claim(claim, plan, info)
            reserved_claims.append(claim)
            async with self._locks_by_claim.setdefault(uid_of(claim), asyncio.Lock()):
                await self._reserve_claim_with_retries(info, self._cached_claim(claim) or claim, allocation)
        try:
            async with asyncio.timeout(timeout):
                while not all([self._is_claim_ready(claim) for claim in self._claims_of(info)]):
                    if not still_wanted():
                        raise DevicesNotBound("the pod does not exist any more")
                    self._claim_changed_event.clear()
                    await self._claim_changed_event.wait()
        except TimeoutError as error:
            raise DevicesNotBound("device binding timeout") from error
        for claim in reserved_claims:
            if self._cached_claim(claim) is None:
                raise DevicesNotBound(f"claim {key_of(claim)} got deleted in the meantime")

    async def _create_extended_resource_claim(self, claim: Object, plan: DevicePlan, info: PodInfo) -> Object:
        """Creates the ResourceClaim for extended resources and records it in the pod's status."""
        meta = {key: value for key, value in metadata(claim).items() if key != "uid"}
        created_claim = await self._client.create(RESOURCE_CLAIMS, {**claim, "metadata": meta})
        self._claim_informer.cache_own_write(created_claim)
        claim_status = {"resourceClaimName": name_of(created_claim), "requestMappings": list(plan.mappings)}
        patch = {"metadata": {"uid": info.uid}, "status": {"extendedResourceClaimStatus": claim_status}}
        await self._client.patch(
            PODS, info.name, patch, info.namespace, patch_type=STRATEGIC, subresource="status"
        )
        return created_claim

    def _claims_of(self, info: PodInfo) -> list[Object]:
        return [*self.devices.claims_of(info), *self._claim_informer.lister.by_index(_BY_POD, info.uid)]

    def _is_claim_ready(self, claim: Object) -> bool:
        _require_allocation(claim)
        state = check_binding_conditions(claim)
        if state:
            raise DevicesNotBound(state)
        return state is not None

    async def _reserve_claim_with_retries(
        self, info: PodInfo, claim: Object, allocation: Object | None
    ) -> None:
        for attempt in range(_MAX_ATTEMPTS):
            if attempt:
                claim = await identity.reread(self._client, RESOURCE_CLAIMS, claim)
            if is_deleting(claim):
                raise DevicesNotBound(f"claim {key_of(claim)} got deleted in the meantime")
            if allocation is None:
                _require_allocation(claim)
            elif (stored_allocation := resource_claims.allocation_of(claim)) is not None:
                if _allocation_identity(stored_allocation) != _allocation_identity(allocation):
                    raise DevicesNotBound(f"claim {key_of(claim)} got allocated elsewhere in the meantime")
                allocation = None  # Another pod of the PodGroup has written it.
            try:
                self._claim_informer.cache_own_write(await self._write_reservation(info, claim, allocation))
                return
            except StatusError as error:
                if not is_conflict(error) or attempt == _MAX_ATTEMPTS - 1:
                    raise

    async def _write_reservation(self, info: PodInfo, claim: Object, allocation: Object | None) -> Object:
        """Reserves a ResourceClaim for the pod, adding the allocation and finalizer if needed.

        Raises: StatusError, Unavailable.
        """
        status = dict(claim.get("status") or {})
        if allocation is not None:
            finalizers = metadata(claim).get("finalizers") or []
            if FINALIZER not in finalizers:
                updated_claim = with_metadata(claim, finalizers=[*finalizers, FINALIZER])
                claim = await self._client.update(RESOURCE_CLAIMS, updated_claim)
            status["allocation"] = {**allocation, "allocationTimestamp": format_time(self._clock.now())}
        status["reservedFor"] = [
            *(status.get("reservedFor") or ()),
            resource_claims.consumer_reference(info.pod),
        ]
        return await self._client.update_status(RESOURCE_CLAIMS, {**claim, "status": status})

    # --- cleanup after a failure

    async def unreserve(self, plan: DevicePlan, info: PodInfo) -> None:
        """Removes the pod's reservations after a failed binding.

        Claims keep their devices for the next attempt. The claim for extended resources depends on the node,
        so it is deleted.
        """
        if plan.mappings:
            try:
                await self._delete_extended_resource_claims(info)
            except (StatusError, Unavailable) as error:
                log.warning(
                    "cannot clean up a ResourceClaim of pod %s/%s: %s", info.namespace, info.name, error
                )
        for claim, _ in plan.claims:
            current_claim = self._claim_informer.lister.get_by_key(key_of(claim))
            if current_claim is None or not resource_claims.is_reserved_for(info.pod, current_claim):
                continue
            entry = {"$patch": "delete", "uid": info.uid}
            patch = {"metadata": {"uid": uid_of(claim)}, "status": {"reservedFor": [entry]}}
            try:
                await self._client.patch(
                    RESOURCE_CLAIMS,
                    name_of(claim),
                    patch,
                    namespace_of(claim),
                    patch_type=STRATEGIC,
                    subresource="status",
                )
            except (StatusError, Unavailable) as error:
                log.warning("ResourceClaim %s stays reserved for pod %s: %s", key_of(claim), info.name, error)

    async def _delete_extended_resource_claims(self, info: PodInfo) -> None:
        """Deletes the ResourceClaims that were created for the pod's extended resources.

        Raises: StatusError, Unavailable.
        """
        for claim in self._claim_informer.lister.by_index(_BY_POD, info.uid):
            name, namespace = name_of(claim), namespace_of(claim)
            try:
                await self._client.delete(RESOURCE_CLAIMS, name, namespace, uid=uid_of(claim))
                patch = {
                    "metadata": {"uid": uid_of(claim), "$deleteFromPrimitiveList/finalizers": [FINALIZER]}
                }
                await self._client.patch(RESOURCE_CLAIMS, name, patch, namespace, patch_type=STRATEGIC)
            except StatusError as error:
                if not is_not_found(error):
                    raise

    async def deallocate_unused_claim(
        self, info: PodInfo, table: NodeTable, args: DynamicResourcesArgs
    ) -> None:
        """Deallocates an unused claim that keeps the pod off nodes, so that it can get other devices.

        Raises: StatusError, Unavailable.
        """
        if self.devices.dra_extended_resources(info):
            await self._delete_extended_resource_claims(info)
        claim = self.devices.find_claim_to_deallocate(info, table, args)
        if claim is None:
            return
        status = {
            key: value
            for key, value in claim["status"].items()
            if key not in ("allocation", "reservedFor", "devices")
        }
        await self._client.update_status(RESOURCE_CLAIMS, {**claim, "status": status})
